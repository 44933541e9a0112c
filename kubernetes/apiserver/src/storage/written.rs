//! What this server has updated last. An object that was updated is likely to be updated again, which then needs no read.
//!
//! It is a guess: another server may have written since. The transaction's comparison decides.

use std::collections::HashMap;

use bytes::Bytes;

use super::Stored;

/// Of each of the two generations.
const BYTES_MAX: usize = 2 << 20;

#[derive(Debug, Default)]
pub struct LastWritten {
    newer: HashMap<Bytes, Stored>,
    older: HashMap<Bytes, Stored>,
    /// Put into `newer`, whether it is still there or not.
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
