//! Checks the key pair of a TLS Secret. A bad pair causes only a warning.

use base64::{Engine, engine::general_purpose::STANDARD};
use rustls::pki_types::PrivateKeyDer;
use schema::{Object, ObjectExt};
use x509_parser::{parse_x509_certificate, pem::Pem, prelude::FromDer, x509::SubjectPublicKeyInfo};

/// Why a certificate and a key are not a pair. The messages are those of Go's `tls.X509KeyPair`.
#[derive(Debug, thiserror::Error)]
enum KeyPairError {
    #[error("tls: failed to find any PEM data in certificate input")]
    NoCertificate,
    #[error(
        "tls: failed to find certificate PEM data in certificate input, \
         but did find a private key; PEM inputs may have been switched"
    )]
    Switched,
    #[error("tls: failed to find \"CERTIFICATE\" PEM block in certificate input \
         after skipping PEM blocks of the following types: [{}]", .0.join(" "))]
    OtherCertificateBlocks(Vec<String>),
    #[error("tls: failed to find any PEM data in key input")]
    NoKey,
    #[error(
        "tls: found a certificate rather than a key \
         in the PEM for the private key"
    )]
    CertificateAsKey,
    #[error("tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input \
         after skipping PEM blocks of the following types: [{}]", .0.join(" "))]
    OtherKeyBlocks(Vec<String>),
    #[error("x509: malformed certificate")]
    MalformedCertificate,
    #[error("tls: failed to parse private key")]
    MalformedKey,
    #[error("tls: private key type does not match public key type")]
    KeyTypeMismatch,
    #[error("tls: private key does not match public key")]
    KeyMismatch,
}

/// Returns the warning for an unusable key pair.
pub fn warning(secret: &Object) -> Option<String> {
    if secret.text("/type") != "kubernetes.io/tls" {
        return None;
    }
    let data = |key: &str| STANDARD.decode(secret["data"][key].as_str().unwrap_or_default()).unwrap_or_default();
    check(&data("tls.crt"), &data("tls.key")).err().map(|error| error.to_string())
}

fn is_key(label: &str) -> bool {
    label == "PRIVATE KEY" || label.ends_with(" PRIVATE KEY")
}

/// Returns the first PEM block with a wanted label, or else the labels of all blocks.
fn find(text: &[u8], wanted: fn(&str) -> bool) -> Result<Vec<u8>, Vec<String>> {
    let mut others = Vec::new();
    for block in Pem::iter_from_buffer(text).flatten() {
        if wanted(&block.label) {
            return Ok(block.contents);
        }
        others.push(block.label);
    }
    Err(others)
}

fn check(certificate: &[u8], key: &[u8]) -> Result<(), KeyPairError> {
    let certificate = find(certificate, |label| label == "CERTIFICATE").map_err(|others| match others.as_slice() {
        [] => KeyPairError::NoCertificate,
        [one] if one.ends_with("PRIVATE KEY") => KeyPairError::Switched,
        _ => KeyPairError::OtherCertificateBlocks(others),
    })?;
    let key = find(key, is_key).map_err(|others| match others.as_slice() {
        [] => KeyPairError::NoKey,
        [one] if one == "CERTIFICATE" => KeyPairError::CertificateAsKey,
        _ => KeyPairError::OtherKeyBlocks(others),
    })?;
    let (_, certificate) = parse_x509_certificate(&certificate).map_err(|_| KeyPairError::MalformedCertificate)?;
    let key = PrivateKeyDer::try_from(key).map_err(|_| KeyPairError::MalformedKey)?;
    // A key type that this server does not support may still be valid.
    let Ok(key) = trust::signing_key(key) else { return Ok(()) };
    let Some(public) = key.public_key() else { return Ok(()) };
    let certified = certificate.public_key();
    let is_same_kind = SubjectPublicKeyInfo::from_der(&public)
        .is_ok_and(|(_, public)| public.algorithm.algorithm == certified.algorithm.algorithm);
    if !is_same_kind {
        return Err(KeyPairError::KeyTypeMismatch);
    }
    if certified.raw != public.as_ref() {
        return Err(KeyPairError::KeyMismatch);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, PKCS_ED25519};

    use super::*;

    #[test]
    fn keys_must_belong_to_their_certificates() {
        let pair = KeyPair::generate().unwrap();
        let certificate = CertificateParams::default().self_signed(&pair).unwrap().pem();
        let key = pair.serialize_pem();
        let message = |certificate: &str, key: &str| {
            check(certificate.as_bytes(), key.as_bytes()).err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!(message(&certificate, &key), "");
        assert_eq!(
            message(&certificate, &KeyPair::generate().unwrap().serialize_pem()),
            "tls: private key does not match public key"
        );
        assert_eq!(
            message(&certificate, &KeyPair::generate_for(&PKCS_ED25519).unwrap().serialize_pem()),
            "tls: private key type does not match public key type"
        );
        assert!(message(&key, &certificate).ends_with("PEM inputs may have been switched"));
        assert_eq!(message("a", "b"), "tls: failed to find any PEM data in certificate input");
        assert_eq!(
            message(&certificate, &certificate),
            "tls: found a certificate rather than a key in the PEM for the private key"
        );
        assert_eq!(
            message(&certificate, "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"),
            "tls: failed to parse private key"
        );
    }
}
