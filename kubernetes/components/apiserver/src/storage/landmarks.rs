//! The keys at which pages of earlier lists ended, used as range ends for later lists.
//!
//! etcd scans the whole range of a request to count it, whatever the limit. A list whose pages all extend to the end of
//! the prefix therefore takes quadratic time. Any key is a correct range end; these are about a page apart.

use std::{collections::BTreeSet, ops::Bound};

use bytes::Bytes;

/// This is enough for ten million objects.
const LANDMARKS_MAX: usize = 20_000;

#[derive(Debug, Default)]
pub struct Landmarks(BTreeSet<Bytes>);

impl Landmarks {
    /// A key under `prefix` that is two or three pages after `start`.
    pub fn ahead(&self, prefix: &str, start: &[u8]) -> Option<Bytes> {
        self.after(start).nth(2).filter(|key| key.starts_with(prefix.as_bytes())).cloned()
    }

    /// Records that the range from `start` to `end` holds at most one page.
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
