//! The keys that a hub watches in the store.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use client::pb::WatchResponse;
use tokio::time::Instant;

use super::{
    Event, Topic,
    log::{Batch, Entry},
};
use crate::storage::{Storage, Watcher};

/// The size of a hub's buffer, and of each segment of its history.
const BUFFER_BYTES: usize = 8 << 20;

#[derive(Debug)]
pub struct Source {
    pub(super) storage: Storage,
    pub(super) prefix: Arc<str>,
    has_nodes: bool,
    is_progress_reliable: Arc<AtomicBool>,
    pub(super) buffer_bytes: usize,
}

impl Source {
    /// `has_nodes` says whether events are indexed by `spec.nodeName`.
    pub fn new(storage: Storage, prefix: Arc<str>, has_nodes: bool, is_progress_reliable: Arc<AtomicBool>) -> Source {
        Source { storage, prefix, has_nodes, is_progress_reliable, buffer_bytes: BUFFER_BYTES }
    }

    pub(super) fn is_progress_reliable(&self) -> bool {
        self.is_progress_reliable.load(Ordering::Relaxed)
    }

    /// Requests a progress notification, if the store's are reliable.
    ///
    /// Old etcd versions send the notification ahead of pending events, and to every watch on the connection, whose
    /// readers would then skip those events. With such a store, no watch may request progress.
    pub(super) fn request_progress(&self, watcher: &mut Watcher) {
        if self.is_progress_reliable() {
            watcher.request_progress();
        }
    }

    pub(super) fn batch(&self, response: WatchResponse) -> Batch {
        let received = Instant::now();
        let entries = response.events.into_iter().map(|event| {
            let event = Arc::new(Event::from(event));
            Entry { revision: event.revision, topics: Topic::of(&event, &self.prefix, self.has_nodes), received, event }
        });
        let entries: Vec<Entry> = entries.collect();
        // The header revision proves progress only in a response without events.
        let header = response.header.map_or(0, |header| header.revision);
        Batch { revision: entries.last().map_or(header, |last| last.revision), entries }
    }
}
