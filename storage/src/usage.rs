//! How much of the store is live data, and how much is history that a compaction would free.
//!
//! The files' size tells neither: it depends on compression, and on when RocksDB last merged tables. These figures count
//! keys and values, so `live` is equal on all members. They are kept in memory, and only on request.

use std::collections::VecDeque;

use proto::{KeyRange, Revision, mvccpb::event::EventType};

use crate::{
    error::StorageError,
    event::Change,
    record::Kind,
    sizes::Sizes,
    store::{State, Store},
};

/// About what the records of a version take beside the encoded version.
const RECORD_BYTES: u64 = 112;
/// Small versions are added up to this size, so that the ledger stays short.
const HISTORY_STEP_BYTES: u64 = 64 << 10;

/// Sizes in bytes, before compression.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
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
    /// Revisions in order, each with the bytes that a compaction there frees beyond one at the revision before.
    history: VecDeque<(i64, u64)>,
}

impl Ledger {
    /// Waits until the versions are counted.
    pub fn read(state: &State) -> Result<Ledger, StorageError> {
        let db = &state.db;
        let mut ledger = Ledger::default();
        db.count_versions(&|| true)?;
        let all = KeyRange::all();
        ledger.usage.live = state.index.range(&all).map(|(_, entry)| size(&db.sizes, entry.mod_revision)).sum();
        db.each_event(state.compacted + 1, i64::MAX, |at, event| {
            for obsolete in event.prev.into_iter().chain((event.kind == Kind::Delete).then_some(at)) {
                ledger.add_history(at.main, size(&db.sizes, obsolete));
            }
            Ok(true)
        })?;
        Ok(ledger)
    }

    pub fn follow(&mut self, change: &Change, sizes: &Sizes) {
        for event in &change.events {
            if let Some(bytes) = event.prev.map(|prev| size(sizes, prev)) {
                self.usage.live -= bytes;
                self.add_history(event.revision.main, bytes);
            }
            match event.kind {
                EventType::Put => self.usage.live += size(sizes, event.revision),
                EventType::Delete => self.add_history(event.revision.main, size(sizes, event.revision)),
            }
        }
        while let Some(&(_, bytes)) = self.history.front().filter(|(revision, _)| *revision <= change.compacted) {
            self.history.pop_front();
            self.usage.history -= bytes;
            self.usage.compacted += bytes;
        }
    }

    fn add_history(&mut self, revision: i64, bytes: u64) {
        match self.history.back_mut() {
            Some(last) if last.1 + bytes < HISTORY_STEP_BYTES => *last = (revision, last.1 + bytes),
            _ => self.history.push_back((revision, bytes)),
        }
        self.usage.history += bytes;
    }
}

/// 0 for a version that an imported store names but never had.
fn size(sizes: &Sizes, version: Revision) -> u64 {
    sizes.of(version).map_or(0, |bytes| RECORD_BYTES + bytes)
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
