//! The types of keys that both TLS and tokens have, and the verification of their signatures (RFC 7518, 3).

use p521::ecdsa::{Signature, VerifyingKey, signature::Verifier as _};
use ring::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use rustls::SignatureScheme;

use crate::Token;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyType {
    Rsa,
    P256,
    P384,
    P521,
}

impl KeyType {
    /// The JWS algorithm that such a key signs with.
    pub fn algorithm(self) -> &'static str {
        match self {
            Self::Rsa => "RS256",
            Self::P256 => "ES256",
            Self::P384 => "ES384",
            Self::P521 => "ES512",
        }
    }

    /// [`Self::algorithm`] as TLS names it.
    pub fn scheme(self) -> SignatureScheme {
        match self {
            Self::Rsa => SignatureScheme::RSA_PKCS1_SHA256,
            Self::P256 => SignatureScheme::ECDSA_NISTP256_SHA256,
            Self::P384 => SignatureScheme::ECDSA_NISTP384_SHA384,
            Self::P521 => SignatureScheme::ECDSA_NISTP521_SHA512,
        }
    }

    /// `key` is a DER `RSAPublicKey` or an uncompressed point. False also if the token's algorithm does not fit the type.
    pub fn verifies(self, key: &[u8], token: &Token<'_>) -> bool {
        let message = token.signed.as_bytes();
        let algorithm: &dyn VerificationAlgorithm = match (self, token.algorithm.as_str()) {
            (Self::Rsa, "RS256") => &signature::RSA_PKCS1_2048_8192_SHA256,
            (Self::Rsa, "RS384") => &signature::RSA_PKCS1_2048_8192_SHA384,
            (Self::Rsa, "RS512") => &signature::RSA_PKCS1_2048_8192_SHA512,
            (Self::Rsa, "PS256") => &signature::RSA_PSS_2048_8192_SHA256,
            (Self::Rsa, "PS384") => &signature::RSA_PSS_2048_8192_SHA384,
            (Self::Rsa, "PS512") => &signature::RSA_PSS_2048_8192_SHA512,
            (Self::P256, "ES256") => &signature::ECDSA_P256_SHA256_FIXED,
            (Self::P384, "ES384") => &signature::ECDSA_P384_SHA384_FIXED,
            // `ring` lacks this curve.
            (Self::P521, "ES512") => {
                let both = VerifyingKey::from_sec1_bytes(key).ok().zip(Signature::from_slice(&token.signature).ok());
                return both.is_some_and(|(key, signature)| key.verify(message, &signature).is_ok());
            }
            _ => return false,
        };
        UnparsedPublicKey::new(algorithm, key).verify(message, &token.signature).is_ok()
    }
}
