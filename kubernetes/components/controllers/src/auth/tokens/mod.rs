//! The controllers for tokens in Secrets: bootstrap tokens, and long-lived service account tokens.
//!
//! Their informers select Secrets by type, so the data of other Secrets is never cached.

mod bootstrap_cleaner;
mod bootstrap_signer;
mod legacy_cleaner;
mod secret;
mod signing_key;
mod token_controller;

pub use bootstrap_cleaner::TokenCleaner;
pub use bootstrap_signer::BootstrapSigner;
pub use legacy_cleaner::LegacyTokenCleaner;
pub use signing_key::KeyError;
pub use token_controller::TokenSecrets;
