//! Servers that are asked by reviews: whose a token is, who may do what. What they have said is kept for a while.

use std::{
    collections::HashMap,
    hash::Hash,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::{
    View,
    remote::{Peer, Remote},
};

const KNOWN_MAX: usize = 8192;

/// `Question` is what answers are found by.
pub struct Reviewer<Question, Answer> {
    remote: Remote,
    /// `authentication.k8s.io/v1`
    api_version: String,
    kind: &'static str,
    known: Mutex<HashMap<Question, (Answer, Instant)>>,
}

impl<Question: Eq + Hash, Answer: Clone> Reviewer<Question, Answer> {
    /// `what` is the kind of webhook in messages. `view` must live elsewhere for as long as this one is used.
    pub fn new(
        peer: &Peer,
        view: &Arc<dyn View>,
        (what, group, version): (&str, &str, &str),
        kind: &'static str,
    ) -> Result<Self, String> {
        if !["v1", "v1beta1"].contains(&version) {
            return Err(format!(
                "unsupported webhook {what} version {version:?}, supported versions are \"v1\", \"v1beta1\""
            ));
        }
        Ok(Self::at(Remote::new(peer, view)?, format!("{group}/{version}"), kind))
    }

    pub fn at(remote: Remote, api_version: String, kind: &'static str) -> Self {
        Self { remote, api_version, kind, known: Mutex::default() }
    }

    pub fn is_beta(&self) -> bool {
        self.api_version.ends_with("beta1")
    }

    pub async fn ask(&self, spec: Value, status: Value, timeout: Duration) -> Result<Value, String> {
        let review = json!({
            "apiVersion": self.api_version, "kind": self.kind, "metadata": {"creationTimestamp": null},
            "spec": spec, "status": status,
        });
        self.remote.post_patiently(&review, timeout).await
    }

    pub fn known(&self, question: &Question) -> Option<Answer> {
        let known = self.known.lock();
        known.get(question).filter(|(_, until)| Instant::now() < *until).map(|(answer, _)| answer.clone())
    }

    pub fn remember(&self, question: Question, answer: Answer, lifetime: Duration) {
        if lifetime.is_zero() {
            return;
        }
        let now = Instant::now();
        let mut known = self.known.lock();
        if known.len() >= KNOWN_MAX {
            known.retain(|_, (_, until)| now < *until);
            if known.len() >= KNOWN_MAX {
                known.clear();
            }
        }
        known.insert(question, (answer, now + lifetime));
    }
}
