//! A store watch that decrypts and converts values in the same way as reads.

use std::{fmt, sync::Arc};

use client::{
    mvccpb::{Event, KeyValue, event::EventType},
    pb::WatchResponse,
};
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::{Storage, Stored, expired, failure};
use crate::api::Status;

type Decoding = BoxFuture<'static, Result<Vec<Stored>, Status>>;

pub struct Watcher {
    storage: Arc<Storage>,
    inner: client::Watcher,
    /// A response that is not yet decrypted. It is kept here so that `next` is cancel safe.
    found: Option<WatchResponse>,
    /// The values of `found`. A conversion webhook or KMS plugin may take longer than any one call of `next` waits, so
    /// the next call must continue this work. The mutex only keeps the watcher `Sync`.
    decoding: Mutex<Option<Decoding>>,
}

impl fmt::Debug for Watcher {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Watcher").field("inner", &self.inner).finish_non_exhaustive()
    }
}

impl Watcher {
    pub fn new(storage: Storage, inner: client::Watcher) -> Watcher {
        Watcher { storage: Arc::new(storage), inner, found: None, decoding: Mutex::new(None) }
    }

    pub fn request_progress(&mut self) {
        self.inner.request_progress();
    }

    /// Receives the next response. This method is cancel safe.
    pub async fn next(&mut self) -> Result<WatchResponse, Status> {
        if self.found.is_none() {
            self.found = Some(self.inner.next().await.map_err(failure)?);
        }
        let events = self.found.as_ref().map(|response| response.events.as_slice()).unwrap_or_default();
        if events.iter().any(lacks_previous_value) {
            return Err(expired());
        }
        let decoding = self.decoding.get_mut();
        let decoded = decoding.get_or_insert_with(|| decode(self.storage.clone(), events)).await;
        *decoding = None;
        let mut decoded = decoded?.into_iter();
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

/// Decrypts and converts the new and previous values of `events`, in their order.
fn decode(storage: Arc<Storage>, events: &[Event]) -> Decoding {
    let values = events.iter().flat_map(|event| [&event.kv, &event.prev_kv]).flatten();
    let values: Vec<KeyValue> = values.filter(|kv| !kv.value.is_empty()).cloned().collect();
    Box::pin(async move { storage.decode_all(values).await })
}

/// The store leaves out the previous value of an event at the compacted revision. Without it a delete cannot be
/// reported, and an update looks like a create.
fn lacks_previous_value(event: &Event) -> bool {
    let is_create =
        event.r#type() == EventType::Put && event.kv.as_ref().is_some_and(|kv| kv.create_revision == kv.mod_revision);
    !is_create && event.prev_kv.is_none()
}
