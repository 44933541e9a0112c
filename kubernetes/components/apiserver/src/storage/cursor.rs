//! A cursor that reads a prefix page by page at one revision.

use std::sync::Arc;

use bytes::Bytes;

use super::{At, KEYS_PER_TXN, PAGE, Packed, Packer, Page, Storage, Stored, after, next_key};
use crate::{
    api::Status,
    budget::{self, PAGE_BYTES},
};

/// etcd limits pages only by key count, so after the first page the count adapts to the size of the values.
const FIRST_KEYS: usize = 500;
/// A page this small is still in the CPU cache when it is sent.
const UNPACKED_BYTES: usize = 256 << 10;

#[derive(Clone)]
enum Source {
    Prefix(String),
    Single(String),
    Keys(std::vec::IntoIter<Bytes>),
    Packed { packer: Packer, all: Arc<[Arc<Packed>]>, next: usize },
}

#[derive(Clone)]
pub struct Cursor {
    storage: Storage,
    source: Source,
    start: Bytes,
    at: At,
    keys: usize,
    /// The number of keys not yet read; `None` before the first page.
    remaining: Option<i64>,
}

impl Cursor {
    fn new(storage: Storage, source: Source, at: At) -> Cursor {
        Cursor { storage, source, start: Bytes::new(), at, keys: FIRST_KEYS, remaining: None }
    }

    pub fn below(storage: Storage, prefix: String, at: At) -> Cursor {
        Cursor::new(storage, Source::Prefix(prefix), at)
    }

    pub fn single(storage: Storage, key: String, at: At) -> Cursor {
        Cursor::new(storage, Source::Single(key), at)
    }

    /// Reads the given keys, which must be sorted.
    pub fn chosen(storage: Storage, keys: Vec<Bytes>, revision: i64) -> Cursor {
        Cursor::new(storage, Source::Keys(keys.into_iter()), At::Exactly(revision))
    }

    /// Reads cached objects, which must be sorted by key. It does not access the store.
    pub fn packed(storage: Storage, packer: Packer, all: Vec<Arc<Packed>>, revision: i64) -> Cursor {
        Cursor::new(storage, Source::Packed { packer, all: all.into(), next: 0 }, At::Exactly(revision))
    }

    /// Resumes at `start`. `remaining` is the number of keys from there on, if an earlier page reported it.
    pub fn starting_at(self, start: Bytes, remaining: Option<i64>) -> Cursor {
        Cursor { start, remaining: remaining.filter(|remaining| *remaining > 0), ..self }
    }

    /// Shortens the first page, if the objects are known to be large.
    pub(crate) fn with_first_page(self, keys: Option<usize>) -> Cursor {
        Cursor { keys: keys.map_or(self.keys, |keys| keys.min(self.keys)), ..self }
    }

    /// The revision of all pages. It may be 0 before the first page.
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
        let revision = self.revision();
        let Page { items, revision: read_at, remaining } = match &mut self.source {
            Source::Single(key) => {
                let (found, revision) = self.storage.get(key, self.at).await?;
                Page { items: Vec::from_iter(found), revision, remaining: 0 }
            }
            Source::Keys(chosen) => {
                let some: Vec<Bytes> = chosen.take(keys.min(KEYS_PER_TXN)).collect();
                let items = self.storage.get_all(&some, revision, false).await?;
                Page { items, revision, remaining: chosen.len() as i64 }
            }
            Source::Packed { packer, all, next } => {
                // Nothing else in this branch awaits, and a selector may scan every object.
                tokio::task::yield_now().await;
                let mut items = Vec::new();
                let mut bytes = 0;
                while let Some(packed) = all.get(*next).filter(|_| items.len() < keys && bytes < UNPACKED_BYTES) {
                    let item = packer.unpack(packed);
                    (*next, bytes) = (*next + 1, bytes + item.value.len());
                    items.push(item);
                }
                Page { items, revision, remaining: (all.len() - *next) as i64 }
            }
            Source::Prefix(prefix) => {
                let prefix = prefix.clone();
                self.page(&prefix, self.keys.min(keys)).await?
            }
        };
        if revision == 0 {
            self.at = At::Exactly(read_at);
        }
        self.remaining = Some(remaining);
        if !items.is_empty() {
            let bytes: usize = items.iter().map(|item| item.key.len() + item.value.len()).sum();
            self.keys = (PAGE_BYTES * items.len()).div_ceil(bytes).min(PAGE as usize);
        }
        Ok(items)
    }

    /// Reads a page from the store. An empty page is not necessarily the last.
    async fn page(&mut self, prefix: &str, keys: usize) -> Result<Page, Status> {
        let storage = &self.storage;
        let start = self.start.clone();
        // The last pages extend to the end of the prefix, so that the store determines where the list ends.
        let known = self.remaining.filter(|remaining| *remaining > keys as i64);
        let end = known.and_then(|_| storage.landmarks.lock().ahead(prefix, &start));
        let before = end.clone().unwrap_or_else(|| after(prefix).into());
        // A conversion webhook may be slow, or list something itself, so other lists do not queue behind it.
        let permit = budget::page_read(if storage.conversion.is_some() { prefix } else { "" }).await;
        let mut page = storage.page(before, prefix, &start, keys, self.at).await?;
        if permit.is_some() {
            trim(&mut page);
        }
        if let Some(last) = page.items.last() {
            self.start = next_key(&last.key);
        }
        if let Some((known, end)) = known.zip(end) {
            if page.remaining == 0 {
                self.start = end;
            }
            page.remaining = known - page.items.len() as i64;
        }
        if page.remaining > 0 && keys == self.keys {
            storage.landmarks.lock().note(prefix.as_bytes().max(&start), &self.start);
        }
        Ok(page)
    }
}

/// Cuts a page that is far larger than what a request is charged for it. The rest is read again.
fn trim(page: &mut Page) {
    let mut kept = 0;
    let mut bytes = 0;
    for item in &page.items {
        kept += usize::from(bytes < PAGE_BYTES);
        bytes += item.value.len();
    }
    if bytes > 2 * PAGE_BYTES {
        page.remaining += (page.items.len() - kept) as i64;
        // The objects share the buffer of the store's response.
        page.items = page.items[..kept].iter().map(Stored::detached).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_cut_from_an_oversized_page_remains_to_be_read() {
        let item = Stored::new(Bytes::from_static(b"key"), Bytes::from(vec![0; PAGE_BYTES / 2]), 1);
        for (count, expected) in [(0, (0, 5)), (4, (4, 5)), (16, (2, 19))] {
            let mut page = Page { items: vec![item.clone(); count], revision: 1, remaining: 5 };
            trim(&mut page);
            assert_eq!((page.items.len(), page.remaining), expected);
        }
    }
}
