//! TLS settings from PEM, accepting the certificates and keys that Go's clients accept.

use std::sync::Arc;

use rustls::{
    ClientConfig,
    sign::{CertifiedKey, SingleCertAndKey},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use trust::ServerVerifier;

/// The trusted certificate authorities and the client's own identity, in PEM.
#[derive(Clone, Default)]
pub struct Trust {
    /// Without it, the system's root certificates are used.
    pub authorities: Option<Vec<u8>>,
    /// Certificate chain and key.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
}

/// Why TLS settings are unusable. Errors of the key parsers are dropped because they may quote the key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("insecure-skip-tls-verify cannot be combined with certificate-authority")]
    SkipVerifyWithAuthority,
    #[error("certificate-authority holds no valid PEM certificate")]
    InvalidAuthority,
    #[error("client-certificate holds no valid PEM certificate")]
    InvalidCertificate,
    #[error("client-key is encrypted; remove its passphrase with `openssl pkey`")]
    EncryptedKey,
    #[error("client-key holds no valid PEM private key")]
    InvalidKey,
    #[error(
        "client-key is damaged or not supported; use RSA with 2048 to 8192 bits, ECDSA P-256, P-384 or P-521, or Ed25519"
    )]
    UnsupportedKey,
    #[error("client-key does not belong to client-certificate")]
    KeyMismatch,
}

pub(crate) fn config(trust: &Trust, skip_verify: bool) -> Result<ClientConfig, TlsError> {
    let verifier = match (&trust.authorities, skip_verify) {
        (Some(_), true) => return Err(TlsError::SkipVerifyWithAuthority),
        (None, true) => ServerVerifier::any_certificate(),
        (Some(pem), false) => ServerVerifier::new(CertificateDer::pem_slice_iter(pem).flatten().collect()),
        (None, false) => ServerVerifier::new(trust::system_roots()),
    };
    if trust.authorities.is_some() && verifier.trusts_nobody() {
        return Err(TlsError::InvalidAuthority);
    }
    let builder = verifier.into_client();
    let Some((chain, key)) = &trust.identity else { return Ok(builder.with_no_client_auth()) };
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity(chain, key)?))))
}

fn identity(chain: &[u8], key: &[u8]) -> Result<CertifiedKey, TlsError> {
    let chain = CertificateDer::pem_slice_iter(chain).collect::<Result<Vec<_>, _>>().unwrap_or_default();
    if chain.is_empty() {
        return Err(TlsError::InvalidCertificate);
    }
    let text = String::from_utf8_lossy(key);
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(TlsError::EncryptedKey);
    }
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| TlsError::InvalidKey)?;
    trust::certified_key(chain, key).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => TlsError::KeyMismatch,
        rustls::Error::InvalidCertificate(_) => TlsError::InvalidCertificate,
        _ => TlsError::UnsupportedKey,
    })
}
