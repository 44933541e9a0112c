//! The keys that a running server uses. A rotation replaces them generation by generation.

use std::{path::Path, sync::Arc};

use host::files;
use tokio::sync::watch;

use crate::{
    certificates::Keys,
    key_files::{OTHER_TOKEN_KEY, State},
};

/// One generation of a server's keys.
pub struct KeyGeneration {
    pub keys: Keys,
    pub state: State,
    /// A key (PEM) that verifies service account tokens during a rotation.
    pub other_token_key: Option<String>,
}

/// A server's keys, as they change.
pub type Credentials = watch::Receiver<Arc<KeyGeneration>>;

impl KeyGeneration {
    pub fn open(pki: &Path) -> anyhow::Result<Self> {
        let other_token_key = files::read_if_exists(&pki.join(OTHER_TOKEN_KEY))?;
        Ok(Self { keys: Keys::open(pki)?, state: State::read(pki)?, other_token_key })
    }
}
