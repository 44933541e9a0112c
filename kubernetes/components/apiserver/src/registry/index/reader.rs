//! Reads the objects that the index has selected, from the cache or the store.

use std::sync::Arc;

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::{cache::Detail, distrust, follow::Index, state::Entry};
use crate::{
    api::Status,
    budget,
    registry::{
        list::{Content, Listed},
        selection::SelectionPredicate,
    },
    storage::{KEYS_PER_TXN, Storage, Stored},
};

/// A page this small is still in the CPU cache when it is sent.
const UNPACKED_BYTES_MAX: usize = 256 << 10;

/// An entry that matches, or that may match.
pub struct Selected {
    pub entry: Arc<Entry>,
    pub is_certain: bool,
}

#[derive(Clone)]
pub struct Reader {
    pub(super) index: Arc<Index>,
    pub(super) storage: Storage,
    pub(super) distrusted: CancellationToken,
    pub(super) selected: Arc<[Selected]>,
    /// How many of `selected` have been read.
    pub(super) read: usize,
    /// The number of keys after the last selected one. With a selector, only whether there are any is exact.
    pub(super) later_keys: usize,
    pub(super) revision: i64,
    pub(super) detail: Detail,
    pub(super) fills_cache: bool,
}

impl Reader {
    pub fn revision(&self) -> i64 {
        self.revision
    }

    pub fn is_over(&self) -> bool {
        self.read == self.selected.len()
    }

    /// The number of keys after the last page. With a selector, only whether there are any is exact.
    pub fn remaining(&self) -> i64 {
        (self.selected.len() - self.read + self.later_keys) as i64
    }

    /// The next page. An item is `None` if it does not match after all.
    pub async fn next(&mut self, selection: &SelectionPredicate) -> Result<Vec<Option<Listed>>, Status> {
        // A page from the cache awaits nothing else.
        tokio::task::yield_now().await;
        let mut cached = Vec::new();
        let mut missing = Vec::new();
        let mut unpacked_bytes = 0;
        let mut missing_bytes = 0;
        let unread = &self.selected[self.read..];
        for Selected { entry, is_certain } in unread {
            if unpacked_bytes >= UNPACKED_BYTES_MAX
                || missing_bytes >= budget::PAGE_BYTES
                || missing.len() == KEYS_PER_TXN
            {
                break;
            }
            let item = is_certain.then(|| self.cached(entry)).flatten();
            match &item {
                Some(item) => unpacked_bytes += item.bytes(),
                None => {
                    missing_bytes += entry.value_bytes;
                    missing.push(&**entry);
                }
            }
            cached.push(item);
        }
        let mut fetched = self.fetch(&missing).await?.into_iter();
        if self.fills_cache {
            budget::offload_for(missing_bytes).await;
        }
        // The objects share the buffer of the store's response, and a list counts only those that it returns.
        let may_drop_some = unread[..cached.len()].iter().any(|selected| !selected.is_certain);
        let items = unread.iter().zip(cached).map(|(Selected { entry, is_certain }, cached)| {
            cached.or_else(|| {
                let stored = fetched.next().filter(|stored| *is_certain || selection.matches_stored(stored))?;
                Some(self.listed(entry, if may_drop_some { stored.detached() } else { stored }))
            })
        });
        let items: Vec<Option<Listed>> = items.collect();
        self.read += items.len();
        Ok(items)
    }

    fn cached(&self, entry: &Entry) -> Option<Listed> {
        let content = match self.detail {
            Detail::Whole => {
                entry.cached.whole().map(|Stored { value, protobuf, .. }| Content::Whole { value, protobuf })
            }
            Detail::Summary => entry.cached.summary().map(Content::Summary),
        }?;
        let key = Bytes::copy_from_slice(&entry.key);
        Some(Listed { key, revision: entry.revision, content })
    }

    /// Returns one object for each entry.
    async fn fetch(&self, entries: &[&Entry]) -> Result<Vec<Stored>, Status> {
        if entries.is_empty() {
            return Ok(Vec::new());
        }
        let keys: Vec<Bytes> = entries.iter().map(|entry| Bytes::copy_from_slice(&entry.key)).collect();
        // Every member has the same values at a revision, so the leader is needed only if this one has not reached it.
        let found = match self.storage.get_all(&keys, self.revision, true).await {
            Err(_) => self.storage.get_all(&keys, self.revision, false).await?,
            found => found?,
        };
        if !found.iter().map(|stored| stored.revision).eq(entries.iter().map(|entry| entry.revision)) {
            distrust(&self.distrusted);
            return Err(Status::internal("the store's history has changed during the list"));
        }
        Ok(found)
    }

    fn listed(&self, entry: &Entry, mut stored: Stored) -> Listed {
        let cache = &self.index.cache;
        if !self.fills_cache || !cache.has_room() {
            return stored.into();
        }
        if self.detail == Detail::Whole {
            let mut protobuf = Vec::new();
            self.index.resource.transcode_item(&stored, &mut protobuf);
            stored.protobuf = protobuf.into();
            cache.keep_whole(&entry.cached, &stored);
        } else if let Some(summary) = cache.summarizer.summarize(&stored.value, usize::MAX) {
            cache.keep_summary(&entry.cached, &summary);
            let key = Bytes::copy_from_slice(&entry.key);
            return Listed { key, content: Content::Summary(summary), ..stored.into() };
        }
        stored.into()
    }
}
