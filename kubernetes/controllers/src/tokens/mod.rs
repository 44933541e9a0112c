//! Tokens: those that nodes join with, and those in Secrets of service accounts.

mod cleaner;
mod jwt;
mod legacy;
mod secrets;
mod signer;

pub use cleaner::TokenCleaner;
pub use jwt::KeyError;
pub use legacy::LegacyTokens;
pub use secrets::TokenSecrets;
pub use signer::BootstrapSigner;

use base64::{Engine, prelude::BASE64_STANDARD};
use schema::{Object, ObjectExt};

/// The type of Secrets that hold a token to join with.
const BOOTSTRAP: &str = "bootstrap.kubernetes.io/token";

/// A field of a Secret, as text.
fn field(secret: &Object, name: &str) -> Option<String> {
    let encoded = secret["data"][name].as_str()?;
    String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()
}

/// When a token to join with ends, if ever.
fn expiration(secret: &Object) -> Option<time::OffsetDateTime> {
    schema::time::parse(&field(secret, "expiration")?)
}

fn is_bootstrap_token(secret: &Object) -> bool {
    secret["type"] == BOOTSTRAP && secret.namespace() == "kube-system"
}
