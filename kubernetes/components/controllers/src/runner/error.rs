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
        // A rejection by flow control has no reason. If it asks for the usual second, it needs the growing backoff.
        error.retry_after().filter(|delay| !error.reason().is_empty() || *delay > Duration::from_secs(1))
    }

    /// Keeps the error that is worth reporting: the first one that a stale cache does not explain.
    pub fn keep_in(self, kept: &mut Option<Self>) {
        if kept.as_ref().is_none_or(|kept| kept.is_stale() && !self.is_stale()) {
            *kept = Some(self);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_that_was_held_back_is_tried_again_when_the_server_asks() {
        let delay = |seconds: u64| {
            let error = Arc::new(Error::from_status(429, json!({"details": {"retryAfterSeconds": seconds}})));
            SyncError::Write { resource: "pods".into(), key: Key::new("a", "b"), error, is_stale: false }.retry_after()
        };
        assert_eq!([delay(1), delay(9)], [None, Some(Duration::from_secs(9))]);
    }
}
