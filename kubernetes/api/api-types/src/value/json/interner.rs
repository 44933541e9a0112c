//! Finds strings and subtrees that were decoded before, so that equal ones exist once in memory.

use std::{
    any::Any,
    collections::{HashMap, HashSet},
    hash::BuildHasher,
    sync::{Arc, Weak},
};

use arcstr::ArcStr;
use foldhash::fast::RandomState;

pub type Subtree = Arc<dyn Any + Send + Sync>;

/// Longer strings are rarely repeated outside a subtree that is shared anyway.
const STRING_BYTES_MAX: usize = 256;
/// The tables are swept whenever they have grown by half, and by at least this many entries. A new value thus stays
/// for several hundred objects, in which it can occur again.
const SWEEP_STEP_MIN: usize = 8192;

#[derive(Default)]
pub struct Interner {
    strings: HashSet<ArcStr, RandomState>,
    /// Keyed by the hash of the JSON text. The caller compares the values, so a collision only costs a copy.
    subtrees: HashMap<u64, Weak<dyn Any + Send + Sync>, RandomState>,
    sweep_at: usize,
}

impl Interner {
    pub fn string(&mut self, text: &str) -> ArcStr {
        if text.is_empty() || text.len() > STRING_BYTES_MAX {
            return text.into();
        }
        if let Some(known) = self.strings.get(text) {
            return known.clone();
        }
        let new = ArcStr::from(text);
        self.strings.insert(new.clone());
        new
    }

    /// `salt` tells apart values of different types with the same text.
    pub fn hash(&self, salt: std::any::TypeId, json: &[u8]) -> u64 {
        self.subtrees.hasher().hash_one((salt, json))
    }

    pub fn subtree(&self, hash: u64) -> Option<Subtree> {
        self.subtrees.get(&hash)?.upgrade()
    }

    pub fn insert(&mut self, hash: u64, subtree: Weak<dyn Any + Send + Sync>) {
        self.subtrees.insert(hash, subtree);
    }

    pub fn len(&self) -> usize {
        self.strings.len() + self.subtrees.len()
    }

    /// Drops the entries that are not shared. Most values, such as uids, never are, and their entries would take a sixth of
    /// a pod's memory. The cost is amortized over the insertions.
    pub fn sweep_if_due(&mut self) {
        if self.len() < self.sweep_at {
            return;
        }
        self.subtrees.retain(|_, subtree| subtree.strong_count() > 1);
        // The table holds one reference itself.
        self.strings.retain(|string| ArcStr::strong_count(string) > Some(2));
        self.subtrees.shrink_to(2 * self.subtrees.len() + SWEEP_STEP_MIN / 2);
        self.strings.shrink_to(2 * self.strings.len() + SWEEP_STEP_MIN / 2);
        self.sweep_at = self.len() + (self.len() / 2).max(SWEEP_STEP_MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_entries_accumulate() {
        let mut interner = Interner::default();
        let kept = [(); 2].map(|()| interner.string("kept"));
        let mut unique = Vec::new();
        for number in 0..30_000_u64 {
            let subtree: Subtree = Arc::new(interner.string(&number.to_string()));
            interner.insert(number, Arc::downgrade(&subtree));
            unique.push(subtree);
            interner.sweep_if_due();
        }
        assert!(interner.len() < 2 * SWEEP_STEP_MIN);
        assert!(ArcStr::ptr_eq(&kept[0], &interner.string("kept")));
    }
}
