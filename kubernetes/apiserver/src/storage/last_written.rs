//! A cache of this server's latest updates. An updated object is often updated again, which then needs no read.
//!
//! An entry may be stale because another server has written since. The transaction's revision check detects that.

use std::collections::HashMap;

use bytes::Bytes;

use super::Stored;

/// The size limit of each of the two generations.
const BYTES_MAX: usize = 2 << 20;

#[derive(Debug, Default)]
pub struct LastWritten {
    newer: HashMap<Bytes, Stored>,
    older: HashMap<Bytes, Stored>,
    /// The bytes inserted into `newer`, including entries removed since.
    bytes: usize,
}

impl LastWritten {
    pub fn insert(&mut self, stored: Stored) {
        if self.bytes > BYTES_MAX {
            (self.older, self.bytes) = (std::mem::take(&mut self.newer), 0);
        }
        self.bytes += stored.value.len();
        self.newer.insert(stored.key.clone(), stored);
    }

    pub fn take(&mut self, key: &[u8]) -> Option<Stored> {
        self.newer.remove(key).or(self.older.remove(key))
    }
}
