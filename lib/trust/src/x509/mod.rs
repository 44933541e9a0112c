//! Certificate verification with the verdicts of Go's `crypto/x509`, as `crypto/tls` calls it.
//!
//! [`certificate`] parses. [`path`] searches for a chain from a peer's certificate to a trusted one, and checks dates,
//! CA flags, path lengths and usages. A complete chain must also pass [`name_constraints`], [`policies`] and
//! [`revocation`]. [`host`] matches the server's name, and [`signature`] hands signatures to the libraries.
//!
//! Invariant: a trusted certificate passes the same checks as any other, apart from its own signature.
//!
//! `tests/go` generates chains with Go's verdicts, and `tests/verdicts.rs` compares ours with them.

pub mod certificate;
mod der;
mod extensions;
pub mod host;
mod mailbox;
mod name_constraints;
pub mod path;
mod policies;
pub mod public_key;
pub mod revocation;
mod signature;
mod uri;

use std::{fmt, sync::Arc};

use rustls::{CertificateError, Error, OtherError};

/// A refusal for which rustls has no variant, or none that says which certificate of the chain is at fault.
pub fn refusal(reason: String) -> Error {
    CertificateError::Other(OtherError(Arc::new(Reason(reason)))).into()
}

struct Reason(String);

impl std::error::Error for Reason {}

impl fmt::Display for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// rustls prints the error in this form.
impl fmt::Debug for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// Text from a certificate for a message: quoted, escaped and of bounded length, because a stranger may have chosen it.
fn quoted(text: &[u8]) -> String {
    const LENGTH_MAX: usize = 253;
    format!("{:?}", String::from_utf8_lossy(&text[..text.len().min(LENGTH_MAX)]))
}
