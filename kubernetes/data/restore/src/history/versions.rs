//! Merges what the store and each series know of a key into one list of versions.
//!
//! No log has the change that a restore makes, or a write between two series. Both show as a difference between the end
//! of one record and the beginning of the next:
//!
//! ```text
//! revision   10       20       30      1000000040
//! records    ├─ put a ─ put b ─ delete ┤  ├ has a ─ put c ┤
//! versions      a       b       deleted     a (restored)  c
//! ```

use std::{collections::BTreeMap, ops::RangeInclusive};

use bytes::Bytes;
use offline::backup::Time;

#[derive(Debug)]
pub struct Version {
    pub revision: i64,
    /// None unless the backups' log has the write.
    pub time: Option<Time>,
    /// As stored. None if the key is gone.
    pub value: Option<Bytes>,
    /// Whether a restore made this version: it brought back an earlier value, or went back to before the key existed.
    pub is_restored: bool,
    /// Whether a record begins with this version, so that nothing is known of the write itself.
    pub is_initial: bool,
    /// The last revision that can be read and has this version.
    pub known_until: i64,
}

/// What one source knows of a key, in a range of revisions without a gap.
pub struct Record {
    /// The id of the store's cluster, which a restore changes.
    pub store: u64,
    pub revisions: RangeInclusive<i64>,
    /// The time of the first revision.
    pub began: Option<Time>,
    /// The key's value at the first revision, and the revision that wrote it.
    pub initial: Option<(i64, Bytes)>,
    pub writes: Vec<Version>,
}

impl Version {
    pub fn written(revision: i64, time: Option<Time>, value: Option<Bytes>) -> Self {
        Self { revision, time, value, is_restored: false, is_initial: false, known_until: revision }
    }

    /// Whether other versions may have been written between `before` and this one, in revisions that no record has.
    pub(crate) fn follows_gap(&self, before: &Self) -> bool {
        !self.is_restored && before.known_until + 1 < self.revision
    }
}

/// Returns the versions, oldest first.
pub fn merge(mut records: Vec<Record>) -> Vec<Version> {
    records.sort_by_key(|record| *record.revisions.start());
    let ranges: Vec<_> = records.iter().map(|record| record.revisions.clone()).collect();
    let mut merged = BTreeMap::<i64, Version>::new();
    // The highest revision of the records so far, and its store.
    let mut reached: Option<(i64, u64)> = None;
    for Record { store, revisions, began, initial, writes } in records {
        let first = *revisions.start();
        let known = merged.range(..=first).next_back().and_then(|(_, version)| version.value.as_ref());
        if known != initial.as_ref().map(|(_, value)| value) {
            let version = match initial {
                Some((written, value)) if reached.is_none_or(|(last, _)| written > last) => {
                    Version { is_initial: true, ..Version::written(written, None, Some(value)) }
                }
                None if reached.is_some_and(|(_, former)| former == store) => Version::written(first, None, None),
                initial => {
                    Version { is_restored: true, ..Version::written(first, began, initial.map(|(_, value)| value)) }
                }
            };
            merged.insert(version.revision, version);
        }
        for write in writes {
            let time = write.time;
            let version = merged.entry(write.revision).or_insert(write);
            version.time = version.time.or(time);
        }
        reached = reached.max(Some((*revisions.end(), store)));
    }
    let mut versions: Vec<Version> = merged.into_values().collect();
    let mut next = i64::MAX;
    for version in versions.iter_mut().rev() {
        let earlier = ranges.iter().filter(|range| *range.start() < next);
        version.known_until = earlier.map(|range| (next - 1).min(*range.end())).fold(version.revision, i64::max);
        next = version.revision;
    }
    versions
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    /// The key's value and the revision that wrote it, at each revision that a record covers.
    type States = BTreeMap<i64, Option<(i64, Bytes)>>;

    /// A store that writes, restarts with or without a gap in its backups, and is restored.
    fn generate(rng: &mut StdRng) -> (Vec<Record>, States) {
        let mut records = Vec::new();
        let mut states = States::new();
        let mut store = 1;
        let mut revision = 1;
        let mut state = None::<(i64, Bytes)>;
        for _ in 0..rng.random_range(1..8) {
            if !states.is_empty() && rng.random_bool(0.3) {
                state = states.values().nth(rng.random_range(0..states.len())).unwrap().clone();
                (store, revision) = (store + 1, revision + 1000);
            }
            let mut step = |rng: &mut StdRng, state: &mut Option<(i64, Bytes)>| {
                revision += 1;
                let has_changed = match rng.random_range(0..3) {
                    0 => state.take().is_some(),
                    1 => {
                        *state = Some((revision, revision.to_string().into()));
                        true
                    }
                    _ => false,
                };
                (revision, has_changed)
            };
            let mut first = step(rng, &mut state).0;
            while rng.random_bool(0.3) {
                first = step(rng, &mut state).0;
            }
            let initial = state.clone();
            let mut last = first;
            let mut writes = Vec::new();
            states.insert(first, state.clone());
            while rng.random_bool(0.7) {
                let has_changed;
                (last, has_changed) = step(rng, &mut state);
                writes.extend(has_changed.then(|| Version::written(last, None, state.clone().map(|(_, value)| value))));
                states.insert(last, state.clone());
            }
            records.insert(0, Record { store, revisions: first..=last, began: None, initial, writes });
        }
        (records, states)
    }

    #[test]
    fn the_versions_give_the_value_of_every_covered_revision() {
        for seed in 0..2000 {
            let (records, states) = generate(&mut StdRng::seed_from_u64(seed));
            let versions = merge(records);
            for (revision, state) in &states {
                let current = versions.iter().rfind(|version| version.revision <= *revision);
                let value = state.as_ref().map(|(_, value)| value);
                assert_eq!(current.and_then(|version| version.value.as_ref()), value, "seed {seed} at {revision}");
                assert!(current.is_none_or(|version| version.known_until >= *revision), "seed {seed} at {revision}");
            }
            for version in &versions {
                let state = states.get(&version.known_until).map(|state| state.as_ref().map(|(_, value)| value));
                assert_eq!(state, Some(version.value.as_ref()), "seed {seed}: {version:?}");
            }
        }
    }

    #[test]
    fn a_deletion_between_two_records_may_hide_later_versions() {
        let follows_gap = |store: u64, revisions: RangeInclusive<i64>, writes: Vec<Version>| {
            let put = vec![Version::written(5, None, Some("a".into()))];
            let before = Record { store: 1, revisions: 1..=10, began: None, initial: None, writes: put };
            let initial = (!writes.is_empty()).then(|| (5, "a".into()));
            let versions = merge(vec![before, Record { store, revisions, began: None, initial, writes }]);
            versions[1].follows_gap(&versions[0])
        };
        assert!(follows_gap(1, 20..=30, Vec::new()));
        assert!(!follows_gap(1, 20..=30, vec![Version::written(21, None, None)]));
        assert!(!follows_gap(2, 20..=30, Vec::new()), "a restore has removed the key");
    }

    #[test]
    fn only_another_store_means_that_a_restore_removed_the_key() {
        let last = |store: u64| {
            let writes = vec![Version::written(5, None, Some("a".into()))];
            let before = Record { store: 1, revisions: 1..=10, began: None, initial: None, writes };
            let after = Record { store, revisions: 20..=30, began: None, initial: None, writes: Vec::new() };
            merge(vec![before, after]).pop().map(|version| (version.value, version.is_restored))
        };
        assert_eq!([last(1), last(2)], [Some((None, false)), Some((None, true))]);
    }
}
