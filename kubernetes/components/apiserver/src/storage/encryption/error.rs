//! The errors of encryption at rest. Their messages are upstream's.

use std::sync::Arc;

use crate::{api::aggregate, config_file::FileError, transport::grpc_socket::CallError};

/// Why a value cannot be encrypted or decrypted.
#[derive(Debug, thiserror::Error)]
pub enum CryptoError {
    #[error("the provider has no valid keys")]
    NoKeys,
    #[error("identity transformer tried to read encrypted data")]
    NotPlain,
    #[error("no matching key was found for the provided {0} transformer")]
    NoMatchingKey(&'static str),
    #[error("no matching prefix found")]
    NoMatchingPrefix,
    #[error("{0}")]
    Cipher(&'static str),
    #[error("crypto/aes: invalid key size {0}")]
    KeySize(usize),
    #[error("invalid seed length {0} used for key generation")]
    SeedLength(usize),
    #[error("unknown encryptedDEKSourceType: {0}")]
    SourceType(i32),
    #[error("got unexpected nil transformer")]
    NoSeed,
    #[error("EDEK with keyID {key_id:?} expired {seconds}s ago")]
    SeedExpired { key_id: String, seconds: u64 },
    #[error(transparent)]
    Envelope(#[from] prost::DecodeError),
    #[error("encrypted data is empty")]
    Empty,
    #[error("failed to decrypt DEK, error: {0}")]
    DecryptDek(#[source] CallError),
    #[error("{}", aggregate(.0))]
    Several(Vec<CryptoError>),
}

impl CryptoError {
    /// The errors of all keys or providers that were tried, or `if_none` if none was.
    pub(super) fn of_attempts(errors: Vec<CryptoError>, if_none: CryptoError) -> CryptoError {
        if errors.is_empty() { if_none } else { CryptoError::Several(errors) }
    }
}

/// Why a KMS plugin failed its status probe.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("failed to perform status section of the healthz check for KMS Provider {plugin}, error: {source}")]
    Status { plugin: String, source: CallError },
    #[error("kmsv2 Provider {plugin} is not healthy, error: {source}")]
    Unhealthy { plugin: String, source: Unhealthy },
}

/// What is wrong with a KMS plugin that responds.
#[derive(Debug, thiserror::Error)]
pub enum Unhealthy {
    #[error("got unexpected healthz status: {0}")]
    Healthz(String),
    #[error("expected KMSv2 API version v2, got {0}")]
    Version(String),
    #[error("got invalid KMSv2 KeyID hash \"\": keyID is empty")]
    NoKeyId,
    #[error("failed to encrypt DEK, error: {0}")]
    EncryptDek(#[source] CallError),
    #[error("failed to rotate DEK: the key is {reported:?}, but {used:?} was used")]
    OtherKey { reported: String, used: String },
}

/// Why an `EncryptionConfiguration` cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("error while parsing file: {0}")]
    Parse(#[from] FileError),
    #[error("error while building transformers: resource {resource:?} is masked by earlier rule {rule:?}")]
    Masked { resource: String, rule: String },
    #[error("error while building transformers: {KMS_V1_DISABLED}")]
    KmsV1,
    #[error("{}", aggregate(.0))]
    Unhealthy(Vec<Arc<ProbeError>>),
}

const KMS_V1_DISABLED: &str =
    "KMSv1 is deprecated and will only receive security updates going forward. Use KMSv2 instead.";
