//! The entries of one resource at the index's revision, and at the revisions shortly before it.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    sync::Arc,
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    cache::Cached,
    terms::{Signature, Terms},
};

/// The memory of an entry and of its place in the map, without its texts.
const ENTRY_BYTES: usize = 288;
const LABELS_BYTES: usize = 80;
/// So many changes can be undone, for the later pages of a list.
const UNDO_MAX: usize = 1024;

/// One revision of one object.
pub struct Entry {
    pub key: Arc<[u8]>,
    pub revision: i64,
    pub value_bytes: usize,
    labels: Option<Arc<Labels>>,
    pub fields: Option<Box<str>>,
    pub cached: Cached,
    _memory: OwnedSemaphorePermit,
}

impl Entry {
    pub fn labels(&self) -> Option<&str> {
        self.labels.as_ref().map(|labels| &*labels.text)
    }
}

struct Labels {
    text: Box<str>,
    _memory: OwnedSemaphorePermit,
}

/// What a scan reads is inline, so that it does not touch the entries that it skips.
struct Slot {
    signature: Signature,
    revision: i64,
    entry: Arc<Entry>,
}

/// An object for [`State::put`].
pub struct Parsed {
    pub value_bytes: usize,
    pub terms: Terms,
    pub cached: Cached,
}

/// The memory for entries is used up.
#[derive(Debug)]
pub struct Full;

struct Undo {
    revision: i64,
    key: Arc<[u8]>,
    before: Option<Slot>,
}

pub struct State {
    /// All changes up to this revision have been applied.
    pub revision: i64,
    /// `undo` has all changes after this revision.
    floor: i64,
    slots: BTreeMap<Arc<[u8]>, Slot>,
    undo: VecDeque<Undo>,
    /// A permit for each byte.
    memory: Arc<Semaphore>,
    /// The memory that labels leave free. An entry can do without them, so they must not make the index [`Full`].
    spare_bytes: usize,
}

/// The keys from `start` up to, but without, `end`.
#[derive(Clone, Copy)]
pub struct Range<'k> {
    pub start: &'k [u8],
    pub end: &'k [u8],
}

impl<'k> Range<'k> {
    fn bounds(self) -> (Bound<&'k [u8]>, Bound<&'k [u8]>) {
        (Bound::Included(self.start), Bound::Excluded(self.end))
    }
}

/// The result of a scan.
pub struct Candidates {
    pub entries: Vec<Arc<Entry>>,
    /// The number of keys in the range after the last entry.
    pub later_keys: usize,
    pub revision: i64,
}

impl State {
    /// The objects at `revision` are yet to be [put](Self::put).
    pub fn new(revision: i64, memory: Arc<Semaphore>) -> State {
        let spare_bytes = memory.available_permits() / 2;
        State { revision, floor: revision, slots: BTreeMap::new(), undo: VecDeque::new(), memory, spare_bytes }
    }

    /// Sets or deletes a key. After an error the state is incomplete, and must be dropped.
    pub fn put(&mut self, key: &[u8], revision: i64, object: Option<Parsed>) -> Result<(), Full> {
        let key = self.slots.get_key_value(key).map_or_else(|| key.into(), |(known, _)| known.clone());
        let before = match object {
            Some(object) => {
                let slot = self.slot(key.clone(), revision, object)?;
                self.slots.insert(key.clone(), slot)
            }
            None => self.slots.remove(&key),
        };
        if revision > self.floor {
            if self.undo.len() == UNDO_MAX {
                self.floor = self.undo.pop_front().map_or(self.floor, |oldest| oldest.revision);
            }
            self.undo.push_back(Undo { revision, key, before });
        }
        Ok(())
    }

    fn slot(&self, key: Arc<[u8]>, revision: i64, object: Parsed) -> Result<Slot, Full> {
        let Parsed { value_bytes, terms: Terms { labels, fields, signature }, cached } = object;
        let labels = labels.and_then(|text| self.shared_labels(&key, &text));
        let _memory = self.reserve(ENTRY_BYTES + key.len() + fields.as_ref().map_or(0, String::len))?;
        let fields = fields.as_deref().map(Box::from);
        Ok(Slot {
            signature,
            revision,
            entry: Arc::new(Entry { key, revision, value_bytes, labels, fields, cached, _memory }),
        })
    }

    /// The pods of a workload have adjacent keys and the same labels, and most updates leave the labels alone.
    fn shared_labels(&self, key: &[u8], text: &str) -> Option<Arc<Labels>> {
        let before = self.slots.range::<[u8], _>((Bound::Unbounded, Bound::Excluded(key))).next_back();
        let from = self.slots.range::<[u8], _>((Bound::Included(key), Bound::Unbounded)).next();
        let mut near = from.into_iter().chain(before).filter_map(|(_, slot)| slot.entry.labels.as_ref());
        if let Some(labels) = near.find(|labels| *labels.text == *text) {
            return Some(labels.clone());
        }
        let bytes = LABELS_BYTES + text.len();
        if self.memory.available_permits() < self.spare_bytes + bytes {
            return None;
        }
        Some(Arc::new(Labels { _memory: self.reserve(bytes).ok()?, text: text.into() }))
    }

    fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Full> {
        let bytes = u32::try_from(bytes).map_err(|_| Full)?;
        self.memory.clone().try_acquire_many_owned(bytes).map_err(|_| Full)
    }

    /// Forgets the earlier revisions.
    pub fn compact(&mut self) {
        self.floor = self.undo.back().map_or(self.floor, |newest| newest.revision);
        self.undo = VecDeque::new();
    }

    /// The current entries of a range.
    pub fn entries(&self, range: Range<'_>) -> impl Iterator<Item = &Entry> {
        self.slots.range::<[u8], _>(range.bounds()).map(|(_, slot)| &*slot.entry)
    }

    /// The first `limit` entries whose signature contains `required`, in key order. `None` if `revision` is not known.
    pub fn scan(&self, range: Range<'_>, revision: i64, required: Signature, limit: usize) -> Option<Candidates> {
        if !(self.floor..=self.revision).contains(&revision) {
            return None;
        }
        // The oldest change of a key is inserted last.
        let mut replaced = BTreeMap::new();
        for undo in self.undo.iter().rev().take_while(|undo| undo.revision > revision) {
            replaced.insert(&*undo.key, undo.before.as_ref());
        }
        let replaced = replaced.range::<[u8], _>(range.bounds()).filter_map(|(_, slot)| *slot);
        let mut replaced = replaced.peekable();
        let mut found = Candidates { entries: Vec::new(), later_keys: 0, revision };
        let mut visit = |slot: &Slot| {
            found.later_keys += 1;
            if found.entries.len() < limit && slot.signature.contains(required) {
                found.entries.push(slot.entry.clone());
                found.later_keys = 0;
            }
        };
        for (key, slot) in self.slots.range::<[u8], _>(range.bounds()).filter(|(_, slot)| slot.revision <= revision) {
            while let Some(earlier) = replaced.next_if(|old| old.entry.key < *key) {
                visit(earlier);
            }
            visit(slot);
        }
        replaced.for_each(visit);
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng, rngs::StdRng};

    use super::*;

    const ALL: Range<'static> = Range { start: b"", end: b"z" };

    fn object(labels: &str) -> Parsed {
        let terms = Terms { labels: Some(labels.to_owned()), fields: None, signature: Signature::default() };
        Parsed { value_bytes: 0, terms, cached: Cached::default() }
    }

    #[test]
    fn a_scan_shows_an_earlier_revision_exactly_or_not_at_all() {
        let mut rng = StdRng::seed_from_u64(1);
        let memory = Arc::new(Semaphore::new(1 << 20));
        let mut state = State::new(0, memory.clone());
        let mut history = vec![BTreeMap::new()];
        let mut known = 0;
        let mut unknown = 0;
        for revision in 1..2000 {
            let mut objects = history[history.len() - 1].clone();
            let first = rng.random_range(0..20_u8);
            for key in first..first + rng.random_range(0..4) {
                let exists = rng.random_bool(0.6);
                state.put(&[key], revision, exists.then(|| object(""))).unwrap();
                objects.remove(&key);
                objects.extend(exists.then_some((key, revision)));
            }
            state.revision = revision;
            history.push(objects);
            if revision == 1500 {
                state.compact();
            }
            let at = rng.random_range(0..=revision);
            let start = rng.random_range(0..9);
            let limit = rng.random_range(1..15);
            let Some(found) = state.scan(Range { start: &[start], end: &[18] }, at, Signature::default(), limit) else {
                unknown += 1;
                continue;
            };
            let expected: Vec<_> = history[at as usize].range(start..18).map(|(key, at)| (*key, *at)).collect();
            let entries: Vec<_> = found.entries.iter().map(|entry| (entry.key[0], entry.revision)).collect();
            assert_eq!(entries, expected[..limit.min(expected.len())]);
            assert_eq!(entries.len() + found.later_keys, expected.len());
            known += 1;
        }
        assert!(known > 500 && unknown > 100, "{known} {unknown}");
        assert!(state.scan(ALL, 2000, Signature::default(), 1).is_none());
        drop(state);
        assert_eq!(memory.available_permits(), 1 << 20);
    }

    #[test]
    fn entries_end_at_the_memory_limit_and_neighbors_share_their_labels() {
        let fitting = |labels: &dyn Fn(u8) -> String| {
            let mut state = State::new(1, Arc::new(Semaphore::new(20_000)));
            (0..=u8::MAX).take_while(|key| state.put(&[*key], 1, Some(object(&labels(*key)))).is_ok()).count()
        };
        // The labels of seven entries fit into the first half.
        assert_eq!(fitting(&|key| format!("{key:1000}")), (20_000 - 7 * (LABELS_BYTES + 1000)) / (ENTRY_BYTES + 1));
        assert_eq!(fitting(&|_| "a".repeat(1000)), (20_000 - LABELS_BYTES - 1000) / (ENTRY_BYTES + 1));
    }
}
