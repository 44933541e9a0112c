//! How much of the store is live data, and how much is history that a compaction would free.
//!
//! The files' size tells neither: it depends on compression, and on when RocksDB last merged tables. These figures count
//! keys and values, so `live` is equal on all members. They are kept in memory, and only on request.

use std::collections::{HashMap, VecDeque};

use proto::{
    Revision,
    mvccpb::{KeyValue, event::EventType},
};

use crate::{
    db::DATA,
    error::StorageError,
    event::Change,
    keys,
    store::{State, Store},
};

/// About what the records of a version take beside its key and value.
const RECORD_BYTES: u64 = 128;
/// Small versions are added up to this size, so that the ledger stays short.
const HISTORY_STEP_BYTES: u64 = 64 << 10;

/// Sizes in bytes, before compression.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// The current versions of all keys.
    pub live: u64,
    /// The superseded versions and tombstones that are not compacted yet.
    pub history: u64,
    /// The history that was compacted since the count began.
    pub compacted: u64,
}

#[derive(Default)]
pub(crate) struct Ledger {
    usage: Usage,
    /// The size of each current version.
    sizes: HashMap<Revision, u64>,
    /// Revisions in order, each with the bytes that a compaction there frees beyond one at the revision before.
    history: VecDeque<(i64, u64)>,
}

impl Ledger {
    /// Reads every version.
    pub fn read(state: &State) -> Result<Ledger, StorageError> {
        let (db, mut ledger, mut history) = (&state.db, Ledger::default(), Vec::new());
        let mut newer: Option<(Vec<u8>, Revision)> = None;
        let mut cursor = db.scan(DATA, b"", None);
        while let Some((at, value)) = cursor.item()? {
            let (key, revision) =
                keys::parse_data_key(at).ok_or_else(|| db.damaged(DATA, at, "the key is not a version's"))?;
            // The versions of a key come newest first.
            let superseded = newer.filter(|(other, _)| *other == key).map(|(_, revision)| revision.main);
            match (db.decode_version(at, value, &key)?, superseded) {
                (Some(kv), None) => ledger.add_live(revision, size(&kv)),
                (Some(kv), Some(superseded)) => history.push((superseded, size(&kv))),
                (None, _) => history.push((revision.main, RECORD_BYTES + key.len() as u64)),
            }
            newer = Some((key, revision));
            cursor.next();
        }
        history.retain(|(revision, _)| *revision > state.compacted);
        history.sort_unstable();
        history.into_iter().for_each(|(revision, bytes)| ledger.add_history(revision, bytes));
        Ok(ledger)
    }

    pub fn follow(&mut self, change: &Change) {
        for event in &change.events {
            if let Some(bytes) = event.prev.and_then(|prev| self.sizes.remove(&prev)) {
                self.usage.live -= bytes;
                self.add_history(event.revision.main, bytes);
            }
            match event.kind {
                EventType::Put => self.add_live(event.revision, size(&event.kv)),
                EventType::Delete => self.add_history(event.revision.main, size(&event.kv)),
            }
        }
        while let Some(&(_, bytes)) = self.history.front().filter(|(revision, _)| *revision <= change.compacted) {
            self.history.pop_front();
            self.usage.history -= bytes;
            self.usage.compacted += bytes;
        }
    }

    fn add_live(&mut self, revision: Revision, bytes: u64) {
        self.sizes.insert(revision, bytes);
        self.usage.live += bytes;
    }

    fn add_history(&mut self, revision: i64, bytes: u64) {
        match self.history.back_mut() {
            Some(last) if last.1 + bytes < HISTORY_STEP_BYTES => *last = (revision, last.1 + bytes),
            _ => self.history.push_back((revision, bytes)),
        }
        self.usage.history += bytes;
    }
}

fn size(kv: &KeyValue) -> u64 {
    RECORD_BYTES + (kv.key.len() + kv.value.len()) as u64
}

impl Store {
    /// Keeps [`Store::usage`] from now on. It reads the whole store, and nothing is applied meanwhile.
    pub fn track_usage(&self) -> Result<(), StorageError> {
        let state = self.inner.state.lock();
        let ledger = Ledger::read(&state)?;
        *self.inner.ledger.lock() = Some(ledger);
        Ok(())
    }

    /// None without [`Store::track_usage`].
    pub fn usage(&self) -> Option<Usage> {
        self.inner.ledger.lock().as_ref().map(|ledger| ledger.usage)
    }

    /// The revision to compact at, so that at most `bytes` of history are left. None if there is no more than that.
    pub fn revision_leaving(&self, bytes: u64) -> Option<i64> {
        let ledger = self.inner.ledger.lock();
        let mut newer = 0;
        let found = ledger.as_ref()?.history.iter().rev().find(|(_, step)| {
            newer += step;
            newer > bytes
        });
        found.map(|(revision, _)| *revision)
    }
}
