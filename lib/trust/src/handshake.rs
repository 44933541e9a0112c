//! The signature with which a peer proves that it has its certificate's key.

use rustls::{
    CertificateError, DigitallySignedStruct, Error, PeerMisbehaved,
    client::danger::HandshakeSignatureValid,
    crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, SubjectPublicKeyInfoDer},
};

use crate::x509::{certificate::key_info, public_key::PublicKey, refusal};

/// As rustls's function of this name, which reads no certificates of version 1. It logs a refusal.
///
/// # Errors
/// Where the certificate's key has not signed the message.
pub fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    verify_with_key(certificate, |key| {
        let key = webpki::RawPublicKeyEntity::try_from(key).map_err(|_| CertificateError::BadEncoding)?;
        let of_scheme = algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let (_, possible) = of_scheme.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
        let is_signed =
            possible.iter().any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok());
        if is_signed { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
    })
}

/// See [`verify_tls12_signature`].
///
/// # Errors
/// Where the certificate's key has not signed the message.
pub fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    verify_with_key(certificate, |key| verify_tls13_signature_with_raw_key(message, key, signed, algorithms))
}

fn verify_with_key(
    certificate: &CertificateDer<'_>,
    verify: impl FnOnce(&SubjectPublicKeyInfoDer<'_>) -> Result<HandshakeSignatureValid, Error>,
) -> Result<HandshakeSignatureValid, Error> {
    let verified = key_info(certificate).ok_or(CertificateError::BadEncoding.into()).and_then(|key| {
        verify(&key.into()).map_err(|error| match PublicKey::parse(key) {
            Some(PublicKey::Weak(key)) => refusal(format!("the certificate has {key}, which is too weak")),
            _ => error,
        })
    });
    verified.inspect_err(|error| tracing::warn!(%error, "refused the signature of a TLS handshake"))
}
