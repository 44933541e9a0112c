//! Keys at which pages of earlier lists ended.
//!
//! etcd walks the whole range of a request to count it, whatever the limit. So a list whose pages all ask up to the end
//! of their prefix takes quadratic time. Any key is a correct place to stop; these are about a page apart.

use std::{collections::BTreeSet, ops::Bound};

use bytes::Bytes;

/// For ten million objects.
const LANDMARKS_MAX: usize = 20_000;

#[derive(Debug, Default)]
pub struct Landmarks(BTreeSet<Bytes>);

impl Landmarks {
    /// A key below `prefix` that is two or three pages after `start`.
    pub fn ahead(&self, prefix: &str, start: &[u8]) -> Option<Bytes> {
        self.after(start).nth(2).filter(|key| key.starts_with(prefix.as_bytes())).cloned()
    }

    /// There is one page, at most, from `start` to `end`.
    pub fn note(&mut self, start: &[u8], end: &Bytes) {
        let within: Vec<Bytes> = self.after(start).take_while(|key| *key < end).cloned().collect();
        for key in &within {
            self.0.remove(key);
        }
        if self.0.len() >= LANDMARKS_MAX {
            self.0.clear();
        }
        self.0.insert(end.clone());
    }

    fn after(&self, start: &[u8]) -> impl Iterator<Item = &Bytes> {
        self.0.range::<[u8], _>((Bound::Excluded(start), Bound::Unbounded))
    }
}
