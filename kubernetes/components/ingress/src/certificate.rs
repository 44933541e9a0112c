//! Certificates and keys in PEM.

use std::ops::Range;

use api_types::core::Secret;
use rustls::{
    InconsistentKeys,
    client::verify_server_name,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _},
    server::ParsedCertificate,
    sign::CertifiedKey,
};

use crate::config::Pem;

/// ingress-nginx calls a certificate about to expire for as many seconds before its end.
const LAST_DAYS: i64 = 10 * 24 * 3600;

/// The content of a Secret, checked once: loading an RSA key takes milliseconds.
pub struct Checked {
    pub pem: Pem,
    /// The first certificate, or the error of [`Pem::load`].
    pub leaf: Result<CertificateDer<'static>, &'static str>,
    /// The leaf's, in seconds since the Unix epoch. It is empty without one.
    pub validity: Range<i64>,
}

impl Checked {
    pub fn new(secret: &Secret) -> Self {
        let field = |name| secret.data.get(name).map_or(&[][..], |bytes| bytes);
        let pem = Pem::new(field("tls.crt"), field("tls.key"));
        let leaf = pem.load().map(|mut loaded| loaded.cert.swap_remove(0));
        let validity = leaf.as_ref().ok().and_then(validity).unwrap_or_default();
        Self { pem, leaf, validity }
    }

    pub fn covers(&self, host: &str) -> bool {
        self.leaf.as_ref().is_ok_and(|leaf| covers(leaf, host))
    }

    pub fn is_current(&self) -> bool {
        self.validity.contains(&now())
    }

    pub(crate) fn is_valid_for(&self, host: &str) -> bool {
        self.is_current() && self.covers(host)
    }

    pub(crate) fn is_running_out(&self) -> bool {
        now() >= self.runs_out_at()
    }

    /// A short-lived certificate gets a sixth of its life, since its owner renews it when a third is left.
    fn runs_out_at(&self) -> i64 {
        self.validity.end - LAST_DAYS.min((self.validity.end - self.validity.start) / 6)
    }

    /// The first time after `time` at which the certificate becomes valid, begins to run out or expires.
    pub(crate) fn next_change(&self, time: i64) -> Option<i64> {
        [self.validity.start, self.runs_out_at(), self.validity.end].into_iter().find(|change| *change > time)
    }
}

impl Pem {
    fn new(chain: &[u8], key: &[u8]) -> Self {
        // PEM is ASCII, so this also reads a file with a byte order mark or in UTF-16.
        let text = |bytes: &[u8]| bytes.iter().filter(|byte| (1..128).contains(*byte)).map(|it| *it as char).collect();
        Self { chain: text(chain), key: text(key) }
    }

    /// The error is the end of a sentence about the Secret. It never quotes the key.
    pub fn load(&self) -> Result<CertifiedKey, &'static str> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(self.chain.as_bytes()).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or("has no PEM certificate in tls.crt")?;
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes())
            .map_err(|_| "has no unencrypted PEM private key in tls.key")?;
        trust::certified_key(chain, key).map_err(|error| match error {
            rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
                "has a key that does not belong to its first certificate"
            }
            rustls::Error::InvalidCertificate(_) => "has a certificate that is not valid X.509",
            _ => "has a key that is not RSA (2048 to 8192 bits), ECDSA (P-256, P-384, P-521) or Ed25519",
        })
    }
}

/// Whether the certificate is valid for a host, or for all hosts of a wildcard.
pub fn covers(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let Ok(name) = ServerName::try_from(host.replace('*', "any-label")) else { return false };
    ParsedCertificate::try_from(certificate).and_then(|parsed| verify_server_name(&parsed, &name)).is_ok()
}

fn validity(certificate: &CertificateDer<'_>) -> Option<Range<i64>> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(parsed.validity().not_before.timestamp()..parsed.validity().not_after.timestamp())
}

/// Seconds since the Unix epoch.
pub fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

pub fn self_signed(host: &str) -> Result<Pem, rcgen::Error> {
    let generated = rcgen::generate_simple_self_signed([host.to_owned()])?;
    Ok(Pem { chain: generated.cert.pem(), key: generated.signing_key.serialize_pem() })
}
