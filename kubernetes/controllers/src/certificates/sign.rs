//! Signs approved requests with the cluster's authority (`certificates/signer/signer.go`).

use std::time::Duration;

use api_client::{Key, resource::CERTIFICATE_SIGNING_REQUESTS};
use base64::{Engine, prelude::BASE64_STANDARD};
use pki::{Issuer, Request, Template};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::request::{CLIENT, LEGACY, NODE_CLIENT, NODE_SERVING, checked, usages};
use crate::{Controller, Plan, Planned, Stop, View, Watch, Write};

const SHORTEST: Duration = Duration::from_secs(600);
/// Clocks differ.
const BACKDATED: Duration = Duration::from_secs(300);
/// From this validity on, the backdated time counts as part of it.
const LONG: Duration = Duration::from_secs(8 * 3600);

pub struct Signer {
    issuer: Issuer,
    longest: Duration,
}

impl Signer {
    /// The authority's certificate and key as PEM, and the longest validity that it grants.
    pub fn new(certificate: &str, key: &str, longest: Duration) -> Result<Self, pki::Error> {
        Ok(Self { issuer: Issuer::new(certificate, key)?, longest })
    }

    fn sign(&self, object: &Object, request: &Request, now: OffsetDateTime) -> Result<String, pki::Error> {
        let left = Duration::try_from(self.issuer.not_after() - now);
        let left = left.map_err(|_| pki::Error::IssuerExpired(self.issuer.not_after()))?;
        let seconds = object.int("/spec/expirationSeconds").and_then(|seconds| u64::try_from(seconds).ok());
        let lasts = seconds.map_or(self.longest, Duration::from_secs).max(SHORTEST).min(self.longest);
        let lasts = if lasts < LONG { lasts } else { lasts - BACKDATED };
        self.issuer.issue(&Template {
            subject: &request.subject,
            alt_names: &request.alt_names,
            public_key: request.verified_key()?,
            usages: &usages(object),
            not_before: now - BACKDATED,
            not_after: now + lasts.min(left),
        })
    }
}

impl Controller for Signer {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each(&CERTIFICATE_SIGNING_REQUESTS)]
    }

    fn plan(&self, key: &Key, view: &dyn View, now: OffsetDateTime) -> Planned {
        let Some(object) = view.get(&CERTIFICATE_SIGNING_REQUESTS, "", &key.name) else { return Ok(Plan::none()) };
        let is_due = object.is_condition_true("Approved")
            && !object.is_condition_true("Denied")
            && !object.is_condition_true("Failed")
            && object.text("/status/certificate").is_empty()
            && [CLIENT, NODE_CLIENT, NODE_SERVING, LEGACY].contains(&object.text("/spec/signerName"));
        if !is_due {
            return Ok(Plan::none());
        }
        let mut next = (*object).clone();
        match checked(&object) {
            Ok(request) => {
                let signed = self.sign(&object, &request, now);
                let signed = signed.map_err(|error| Stop::Retry(format!("error auto signing csr: {error}")))?;
                next["status"]["certificate"] = BASE64_STANDARD.encode(signed).into();
            }
            Err(objection) => {
                let time = schema::time::format(now);
                let mut conditions = object.items("/status/conditions").to_vec();
                conditions.push(json!({
                    "type": "Failed",
                    "status": "True",
                    "reason": "SignerValidationFailure",
                    "message": objection,
                    "lastUpdateTime": time,
                    "lastTransitionTime": time,
                }));
                next["status"]["conditions"] = Value::from(conditions);
            }
        }
        Ok(Write::update_status(&CERTIFICATE_SIGNING_REQUESTS, next).into())
    }
}
