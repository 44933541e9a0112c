//! All that stands below a prefix at one revision, a page at a time.

use bytes::Bytes;

use super::{At, Storage, Stored, next_key};
use crate::Status;

/// The store counts keys, not bytes: after the first page their number follows the size of the values.
const FIRST_KEYS: usize = 500;
const PAGE_BYTES: usize = 2 << 20;

pub struct Cursor {
    storage: Storage,
    /// A whole key where only one can be meant.
    prefix: String,
    is_single: bool,
    start: Bytes,
    at: At,
    keys: usize,
    /// How many follow in the store; not known before the first page.
    remaining: Option<i64>,
}

impl Cursor {
    pub fn below(storage: Storage, prefix: String, at: At) -> Cursor {
        Cursor { storage, prefix, is_single: false, start: Bytes::new(), at, keys: FIRST_KEYS, remaining: None }
    }

    pub fn single(storage: Storage, key: String, at: At) -> Cursor {
        Cursor { is_single: true, ..Cursor::below(storage, key, at) }
    }

    pub fn starting_at(self, start: Bytes) -> Cursor {
        Cursor { start, ..self }
    }

    /// Of all pages, once the first is read.
    pub fn revision(&self) -> i64 {
        if let At::Exactly(revision) = self.at { revision } else { 0 }
    }

    pub fn remaining(&self) -> i64 {
        self.remaining.unwrap_or(0)
    }

    pub fn is_over(&self) -> bool {
        self.remaining == Some(0)
    }

    pub async fn next(&mut self) -> Result<Vec<Stored>, Status> {
        self.at_most(usize::MAX).await
    }

    pub async fn at_most(&mut self, keys: usize) -> Result<Vec<Stored>, Status> {
        let (items, revision, remaining) = if self.is_single {
            let (found, newest) = self.storage.get(&self.prefix, self.at).await?;
            (Vec::from_iter(found), newest, 0)
        } else {
            let page = self.storage.list(&self.prefix, &self.start, self.keys.min(keys), self.at).await?;
            (page.items, page.revision, page.remaining)
        };
        if self.revision() == 0 {
            self.at = At::Exactly(revision);
        }
        self.remaining = Some(remaining);
        if let Some(last) = items.last() {
            let bytes: usize = items.iter().map(|item| item.key.len() + item.value.len()).sum();
            self.start = next_key(&last.key);
            self.keys = (PAGE_BYTES * items.len()).div_ceil(bytes);
        }
        Ok(items)
    }
}
