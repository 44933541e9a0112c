//! Why the sync of a key failed.

use std::{borrow::Cow, sync::Arc, time::Duration};

use api_client::{BoxError, Error, Key};

#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    #[error(transparent)]
    Plan(BoxError),
    #[error("{0} cannot be decoded")]
    Unreadable(String),
    #[error("the sync panicked")]
    Panic,
    #[error("the plan needs too many rounds of live reads")]
    TooManyReads,
    #[error("cannot check whether the last write was stored: {0}")]
    Expectations(#[source] Error),
    #[error("{resource} {key}: {error}")]
    Write {
        resource: Cow<'static, str>,
        key: Key,
        #[source]
        error: Arc<Error>,
        /// The write was based on a stale cache, which is routine.
        is_stale: bool,
    },
}

impl SyncError {
    pub fn is_stale(&self) -> bool {
        matches!(self, Self::Write { is_stale: true, .. })
    }

    /// The delay that the API server requested.
    pub fn retry_after(&self) -> Option<Duration> {
        let Self::Write { error, .. } = self else { return None };
        // A rejection by flow control has no reason. It always asks for one second, and needs the growing backoff.
        error.retry_after().filter(|_| !error.reason().is_empty())
    }

    /// Keeps the error that is worth reporting: the first one that a stale cache does not explain.
    pub fn keep_in(self, kept: &mut Option<Self>) {
        if kept.as_ref().is_none_or(|kept| kept.is_stale() && !self.is_stale()) {
            *kept = Some(self);
        }
    }
}
