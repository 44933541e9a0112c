//! Why keys are refused.

use x509_parser::{
    error::{PEMError, X509Error},
    nom,
};

/// Why a key cannot be parsed, or cannot sign a token.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("a key cannot be read: {0}")]
    Pem(#[from] PEMError),
    #[error(transparent)]
    Der(#[from] nom::Err<X509Error>),
    #[error(transparent)]
    PublicKey(#[from] X509Error),
    #[error(transparent)]
    PrivateKey(#[from] rustls::Error),
    #[error("unknown public key type, must be RSA or ECDSA with P-256, P-384 or P-521")]
    UnsupportedType,
    #[error("data does not contain any valid RSA or ECDSA keys")]
    NoKeys,
    #[error("data does not contain a valid RSA or ECDSA private key")]
    NoPrivateKey,
    #[error("the key has no public part")]
    NoPublicKey,
    #[error("the key cannot sign tokens")]
    UnsupportedScheme,
    #[error("the signature has an unknown form")]
    SignatureEncoding,
    #[error(transparent)]
    Rsa(#[from] rsa::Error),
}

/// Why an algorithm and its keys make no [`crate::Method`].
#[derive(Debug, thiserror::Error)]
pub enum MethodError {
    #[error("the algorithm is unknown")]
    UnknownAlgorithm,
    #[error("no key is given")]
    MissingKey,
    #[error("the public key does not belong to the private key")]
    KeyMismatch,
    #[error("the private key: {0}")]
    PrivateKey(String),
    #[error("the public key: {0}")]
    PublicKey(String),
}
