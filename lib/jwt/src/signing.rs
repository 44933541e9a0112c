//! Makes the signatures of RFC 7518, 3.

use std::sync::Arc;

use ring::{hmac, signature::Ed25519KeyPair};
use rustls::{SignatureScheme, sign};

use crate::KeyError;

pub type RsaSign = fn(&rsa::PrivateKey, &[u8]) -> rsa::Result<Vec<u8>>;

/// A private key with the algorithm that it signs with.
pub enum SigningKey {
    Secret(hmac::Key),
    /// A key of [`trust::signing_key`].
    Tls(Arc<dyn sign::SigningKey>, SignatureScheme),
    /// Slower than `Tls`, but for keys of any size.
    Rsa(Box<rsa::PrivateKey>, RsaSign),
    Ed25519(Box<Ed25519KeyPair>),
}

impl SigningKey {
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, KeyError> {
        Ok(match self {
            Self::Secret(key) => hmac::sign(key, message).as_ref().to_vec(),
            Self::Tls(key, scheme) => {
                let signer = key.choose_scheme(&[*scheme]).ok_or(KeyError::UnsupportedScheme)?;
                to_jws(*scheme, signer.sign(message)?).map_err(|_| KeyError::SignatureEncoding)?
            }
            Self::Rsa(key, sign) => sign(key, message)?,
            Self::Ed25519(key) => key.sign(message).as_ref().to_vec(),
        })
    }
}

/// TLS encodes an ECDSA signature in DER, and JWS as two numbers of a fixed width.
fn to_jws(scheme: SignatureScheme, signature: Vec<u8>) -> Result<Vec<u8>, p256::ecdsa::Error> {
    Ok(match scheme {
        SignatureScheme::ECDSA_NISTP256_SHA256 => p256::ecdsa::Signature::from_der(&signature)?.to_vec(),
        SignatureScheme::ECDSA_NISTP384_SHA384 => p384::ecdsa::Signature::from_der(&signature)?.to_vec(),
        SignatureScheme::ECDSA_NISTP521_SHA512 => p521::ecdsa::Signature::from_der(&signature)?.to_vec(),
        _ => signature,
    })
}
