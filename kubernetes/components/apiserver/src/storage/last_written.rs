//! A cache of this server's latest updates. An updated object is often updated again, which then needs no read.
//!
//! An entry may be stale because another server has written since. The transaction's revision check detects that.

use std::{collections::HashMap, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;

use super::Stored;

/// The size limit of each of the two generations of large values.
const BYTES_MAX: usize = 5 << 20;
/// The same for small values. With 15,000 nodes, a generation lasts until the next renewal of their Leases.
const SMALL_GENERATION_BYTES_MAX: usize = 16 << 20;
/// The memory of an entry in addition to its key and value.
const ENTRY_BYTES: usize = size_of::<(Bytes, Stored)>();
/// The age limit of a generation, which keeps the cache of a quiet cluster small.
pub const AGE_MAX: Duration = Duration::from_secs(15);
/// Values up to this size, such as Leases, are kept apart, so that a burst of pod updates does not evict them.
const SMALL_BYTES: usize = 1024;

#[derive(Debug, Default)]
pub struct LastWritten {
    small: Generations<SMALL_GENERATION_BYTES_MAX>,
    large: Generations<BYTES_MAX>,
}

impl LastWritten {
    pub fn insert(&mut self, stored: Stored) {
        if stored.value.len() <= SMALL_BYTES { self.small.insert(stored) } else { self.large.insert(stored) }
    }

    pub fn take(&mut self, key: &[u8]) -> Option<Stored> {
        [self.small.take(key), self.large.take(key)].into_iter().flatten().max_by_key(|stored| stored.revision)
    }

    /// Ages the entries also if nothing is inserted.
    pub fn expire(&mut self) {
        self.small.rotate_if_due();
        self.large.rotate_if_due();
    }
}

#[derive(Debug, Default)]
struct Generations<const LIMIT: usize> {
    newer: HashMap<Bytes, Stored>,
    older: HashMap<Bytes, Stored>,
    /// The bytes inserted into `newer`, including entries removed since.
    bytes: usize,
    /// When `newer` was started.
    began: Option<Instant>,
}

impl<const LIMIT: usize> Generations<LIMIT> {
    fn insert(&mut self, stored: Stored) {
        self.rotate_if_due();
        self.bytes += ENTRY_BYTES + stored.key.len() + stored.value.len();
        self.newer.insert(stored.key.clone(), stored);
    }

    fn rotate_if_due(&mut self) {
        let now = Instant::now();
        if self.bytes > LIMIT || self.began.is_none_or(|began| now > began + AGE_MAX) {
            (self.older, self.bytes, self.began) = (std::mem::take(&mut self.newer), 0, Some(now));
        }
    }

    fn take(&mut self, key: &[u8]) -> Option<Stored> {
        self.newer.remove(key).or(self.older.remove(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_large_values_does_not_evict_a_small_one() {
        let stored = |key: String, bytes: usize| Stored::new(key.into(), vec![0; bytes].into(), 1);
        let mut cache = LastWritten::default();
        cache.insert(stored("lease".into(), 700));
        (0..3 * BYTES_MAX / 4096).for_each(|number| cache.insert(stored(format!("pod-{number}"), 4096)));
        assert!(cache.take(b"pod-0").is_none() && cache.take(b"lease").is_some());
    }

    #[test]
    fn the_leases_of_ten_thousand_nodes_last_until_their_next_renewal() {
        let key = |node: usize| format!("/registry/leases/kube-node-lease/node-{node}");
        let mut cache = LastWritten::default();
        for round in 0..3 {
            for node in 0..10_000 {
                assert_eq!(cache.take(key(node).as_bytes()).is_some(), round > 0);
                cache.insert(Stored::new(key(node).into(), vec![0; 900].into(), 1));
            }
        }
    }

    #[test]
    fn tiny_values_count_with_their_keys() {
        let mut cache = LastWritten::default();
        let key = |number: usize| format!("{number:01000}");
        (0..3 * SMALL_GENERATION_BYTES_MAX / 1000)
            .for_each(|number| cache.insert(Stored::new(key(number).into(), "{}".into(), 1)));
        assert!(cache.take(key(0).as_bytes()).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn entries_expire_without_further_writes() {
        let mut cache = LastWritten::default();
        cache.insert(Stored::new("pod".into(), vec![0; 4096].into(), 1));
        for kept in [1, 0] {
            tokio::time::advance(AGE_MAX + Duration::from_secs(1)).await;
            cache.expire();
            assert_eq!(cache.large.newer.len() + cache.large.older.len(), kept);
        }
    }
}
