//! A store watch that decrypts and converts values in the same way as reads.

use client::{
    mvccpb::{Event, KeyValue, event::EventType},
    pb::WatchResponse,
};

use super::{Storage, expired, failure};
use crate::api::Status;

#[derive(Debug)]
pub struct Watcher {
    storage: Storage,
    inner: client::Watcher,
    /// A response that is not yet decrypted. It is kept here so that `next` is cancel safe.
    found: Option<WatchResponse>,
}

impl Watcher {
    pub fn new(storage: Storage, inner: client::Watcher) -> Watcher {
        Watcher { storage, inner, found: None }
    }

    pub fn request_progress(&mut self) {
        self.inner.request_progress();
    }

    /// Receives the next response. This method is cancel safe.
    pub async fn next(&mut self) -> Result<WatchResponse, Status> {
        if self.found.is_none() {
            self.found = Some(self.inner.next().await.map_err(failure)?);
        }
        let found = self.found.iter().flat_map(|response| &response.events);
        if found.clone().any(lacks_previous_value) {
            return Err(expired());
        }
        let values: Vec<KeyValue> = found
            .flat_map(|event| [&event.kv, &event.prev_kv])
            .flatten()
            .filter(|kv| !kv.value.is_empty())
            .cloned()
            .collect();
        let mut decoded = self.storage.decode_all(values).await?.into_iter();
        let mut response = self.found.take().unwrap_or_default();
        for event in &mut response.events {
            for kv in [&mut event.kv, &mut event.prev_kv].into_iter().flatten().filter(|kv| !kv.value.is_empty()) {
                if let Some(stored) = decoded.next() {
                    kv.value = stored.value;
                }
            }
        }
        Ok(response)
    }
}

/// The store leaves out the previous value of an event at the compacted revision. Without it a delete cannot be
/// reported, and an update looks like a create.
fn lacks_previous_value(event: &Event) -> bool {
    let is_create =
        event.r#type() == EventType::Put && event.kv.as_ref().is_some_and(|kv| kv.create_revision == kv.mod_revision);
    !is_create && event.prev_kv.is_none()
}
