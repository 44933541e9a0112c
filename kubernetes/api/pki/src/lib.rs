//! Certificate requests and the certificates that are issued for them.
//!
//! Validation, admission, the approvers and the signer all read a request with [`Request::from_pem`]. [`Issuer::issue`]
//! takes the parsed fields and never the request's bytes, so a certificate can only hold what the checks saw. Input that
//! two parsers could read differently is refused.

mod issuer;
mod key;
pub mod pem;
pub mod pod_key;
mod request;
mod subject;

pub use issuer::{Issuer, Template};
pub use key::with_sec1_key;
pub use request::{AltNames, Request};
pub use subject::Subject;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("PEM block type must be CERTIFICATE REQUEST")]
    NotARequest,
    #[error("must contain exactly one PEM block")]
    SeveralBlocks,
    #[error("malformed {part}: {cause}")]
    Malformed { part: &'static str, cause: String },
    #[error("signature verification error")]
    BadSignature,
    #[error(
        "unsupported key or signature algorithm: use RSA with 2048 bits or more, ECDSA with P-256 or P-384, or Ed25519"
    )]
    UnsupportedAlgorithm,
    #[error("unrecognized usage {0:?}")]
    UnknownUsage(String),
    #[error("the certificate authority's key does not belong to its certificate")]
    KeyMismatch,
    #[error("the certificate authority expired at {0}")]
    IssuerExpired(time::OffsetDateTime),
    #[error("signing failed: {0}")]
    Signing(String),
}

impl Error {
    fn malformed(part: &'static str, cause: impl std::fmt::Display) -> Self {
        Self::Malformed { part, cause: cause.to_string() }
    }
}
