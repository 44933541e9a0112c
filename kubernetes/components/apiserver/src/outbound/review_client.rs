//! A client for TokenReview and SubjectAccessReview webhooks, with a response cache.

use std::{
    collections::HashMap,
    hash::Hash,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{WebhookError, webhook_client::WebhookClient};
use crate::{loopback::View, transport::Peer};

const CACHE_ENTRIES_MAX: usize = 8192;

/// A review webhook. Responses are cached by the first type parameter.
pub struct ReviewClient<Key, Response> {
    remote: WebhookClient,
    /// `authentication.k8s.io/v1`
    api_version: String,
    kind: &'static str,
    known: Mutex<HashMap<Key, (Response, Instant)>>,
}

impl<Key: Eq + Hash, Response: Clone> ReviewClient<Key, Response> {
    /// `what` names the webhook type in error messages. The caller must keep `view` alive.
    pub fn new(
        peer: &Peer,
        view: &Arc<dyn View>,
        (what, group, version): (&str, &str, &str),
        kind: &'static str,
    ) -> Result<Self, WebhookError> {
        if !["v1", "v1beta1"].contains(&version) {
            return Err(WebhookError::Version { webhook: what.to_owned(), version: version.to_owned() });
        }
        Ok(Self::at(WebhookClient::new(peer, view)?, format!("{group}/{version}"), kind))
    }

    pub fn at(remote: WebhookClient, api_version: String, kind: &'static str) -> Self {
        Self { remote, api_version, kind, known: Mutex::default() }
    }

    pub fn is_beta(&self) -> bool {
        self.api_version.ends_with("beta1")
    }

    pub async fn ask(&self, spec: Value, status: Value, timeout: Duration) -> Result<Value, WebhookError> {
        let review = json!({
            "apiVersion": self.api_version, "kind": self.kind, "metadata": {"creationTimestamp": null},
            "spec": spec, "status": status,
        });
        self.remote.post_with_retries(&review, timeout).await
    }

    pub fn known(&self, key: &Key) -> Option<Response> {
        let known = self.known.lock();
        known.get(key).filter(|(_, until)| Instant::now() < *until).map(|(response, _)| response.clone())
    }

    pub fn remember(&self, key: Key, response: Response, lifetime: Duration) {
        if lifetime.is_zero() {
            return;
        }
        let now = Instant::now();
        let mut known = self.known.lock();
        if known.len() >= CACHE_ENTRIES_MAX {
            known.retain(|_, (_, until)| now < *until);
            if known.len() >= CACHE_ENTRIES_MAX {
                known.clear();
            }
        }
        known.insert(key, (response, now + lifetime));
    }
}
