//! TLS and sockets as Go has them, for both products. [`provider`] has the algorithms, [`ServerVerifier`] and
//! [`ClientVerifier`] check certificates, and [`net`] dials and listens.
//!
//! Every chain is verified in one place, the module `x509`, with the verdicts of Go's `crypto/x509` and so of etcd and
//! Kubernetes. The exceptions are RSA keys below 2048 bits and P-224 keys, which are refused as too weak.
//!
//! A refusal in a handshake is logged with its reason. The methods named `verify` log nothing, for callers that have
//! more to say about the peer, or that may yet accept it.

mod algorithms;
mod authorities;
mod client;
mod handshake;
mod keys;
pub mod net;
mod roots;
mod server;
mod x509;

use std::sync::Arc;

use rustls::{
    CertificateError, Error, InconsistentKeys,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer},
    sign::{CertifiedKey, SigningKey, SingleCertAndKey},
};

pub use self::{
    authorities::{Authorities, Shown, Use},
    client::ClientVerifier,
    handshake::{verify_tls12_signature, verify_tls13_signature},
    roots::{system_roots, system_roots_for_members},
    server::ServerVerifier,
};

/// rustls's provider for `ring`, with P-521, ECDSA with SHA-512, and private RSA keys of up to 8192 bits added.
pub fn provider() -> CryptoProvider {
    CryptoProvider {
        signature_verification_algorithms: *algorithms::ALL,
        key_provider: &keys::Loader,
        ..rustls::crypto::ring::default_provider()
    }
}

/// Loads a private key of any type that [`provider`] has.
pub fn signing_key(key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
    provider().key_provider.load_private_key(key)
}

/// [`certified_key`] as the certificate resolver of a client or a server.
pub fn identity(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<SingleCertAndKey>, Error> {
    Ok(Arc::new(certified_key(chain, key)?.into()))
}

/// Like [`CertifiedKey::from_der`] with [`provider`], but it also takes a certificate of version 1.
///
/// # Errors
/// If the key or the first certificate cannot be parsed, or they do not belong together.
pub fn certified_key(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<CertifiedKey, Error> {
    let key = signing_key(key)?;
    let leaf = chain.first().ok_or(Error::NoCertificatesPresented)?;
    let (_, leaf) = x509_parser::parse_x509_certificate(leaf).map_err(|_| CertificateError::BadEncoding)?;
    if key.public_key().is_some_and(|public| public.as_ref() != leaf.public_key().raw) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Checks that a block of a CA bundle has the structure of a certificate, so that a damaged file can be refused.
///
/// # Errors
/// If it has not.
pub fn check_encoding(certificate: &CertificateDer<'_>) -> Result<(), Error> {
    x509::certificate::key_info(certificate).map(drop).ok_or(CertificateError::BadEncoding.into())
}

/// Verifies that a certificate is for a DNS name or an IP address. It does not verify the chain.
///
/// # Errors
/// If it is not, or cannot be parsed.
pub fn verify_host(certificate: &CertificateDer<'_>, host: &str) -> Result<(), Error> {
    x509::host::verify(&x509::certificate::Certificate::parse(certificate)?, host)
}
