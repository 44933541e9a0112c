//! Signs approved requests with the cluster's CA (`certificates/signer/signer.go`).

use std::time::Duration;

use api_client::Key;
use api_types::certificates::{CertificateSigningRequest, KeyUsage, RequestConditionType};
use pki::{Issuer, Request, Template};
use time::OffsetDateTime;

use super::request::{CLIENT, LEGACY, NODE_CLIENT, NODE_SERVING, validate, with_condition};
use crate::runner::{Controller, Plan, Planned, Stop, View, Watch, Write};

const DURATION_MIN: Duration = Duration::from_secs(600);
/// A certificate is valid from this long before it is signed, to allow for clock skew.
const BACKDATE: Duration = Duration::from_secs(300);
/// For a certificate that lasts at least this long, the backdated time counts as part of its duration.
const LONG_LIVED: Duration = Duration::from_secs(8 * 3600);

pub struct Signer {
    issuer: Issuer,
    duration_max: Duration,
}

#[derive(Debug, thiserror::Error)]
#[error("error auto signing csr: {0}")]
struct SigningError(#[source] pki::Error);

impl Signer {
    /// Takes the CA's certificate and key as PEM.
    pub fn new(certificate: &str, key: &str, duration_max: Duration) -> Result<Self, pki::Error> {
        Ok(Self { issuer: Issuer::new(certificate, key)?, duration_max })
    }

    fn sign(
        &self,
        csr: &CertificateSigningRequest,
        request: &Request,
        now: OffsetDateTime,
    ) -> Result<String, pki::Error> {
        let ca_remaining = Duration::try_from(self.issuer.not_after() - now);
        let ca_remaining = ca_remaining.map_err(|_| pki::Error::IssuerExpired(self.issuer.not_after()))?;
        let requested = csr.spec.expiration_seconds.and_then(|seconds| u64::try_from(seconds).ok());
        let duration =
            requested.map_or(self.duration_max, Duration::from_secs).max(DURATION_MIN).min(self.duration_max);
        let duration = if duration < LONG_LIVED { duration } else { duration - BACKDATE };
        self.issuer.issue(&Template {
            subject: &request.subject,
            alt_names: &request.alt_names,
            public_key: request.verified_key()?,
            usages: &csr.spec.usages.iter().map(KeyUsage::as_str).collect::<Vec<_>>(),
            not_before: now - BACKDATE,
            not_after: now + duration.min(ca_remaining),
        })
    }
}

impl Controller for Signer {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each::<CertificateSigningRequest>()]
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let csr = view.by_key::<CertificateSigningRequest>(key);
        let Some(csr) = csr.filter(|csr| needs_signing(csr)) else { return Ok(Plan::none()) };
        let next = match validate(&csr) {
            Ok(request) => {
                let certificate = self.sign(&csr, &request, now).map_err(|error| Stop::retry(SigningError(error)))?;
                let mut issued = (*csr).clone();
                issued.status.certificate = certificate.into_bytes().into();
                issued
            }
            Err(invalid) => {
                with_condition(&csr, RequestConditionType::Failed, "SignerValidationFailure", &invalid.to_string(), now)
            }
        };
        Ok(Write::update_status(next).into())
    }
}

fn needs_signing(csr: &CertificateSigningRequest) -> bool {
    let conditions = &csr.status.conditions;
    conditions.is_true(RequestConditionType::Approved)
        && !conditions.is_true(RequestConditionType::Denied)
        && !conditions.is_true(RequestConditionType::Failed)
        && csr.status.certificate.is_empty()
        && [CLIENT, NODE_CLIENT, NODE_SERVING, LEGACY].contains(&csr.spec.signer_name.as_str())
}
