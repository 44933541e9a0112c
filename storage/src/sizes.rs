//! The size of each version in `data`, and their sum, which the quota and a snapshot's length need.
//!
//! The files' size cannot tell it: they hold compacted versions until RocksDB merges them. So the versions are counted
//! once, after the store is opened and before a compaction removes any, and writes keep the count current. A version is
//! added before it is written and subtracted after it is deleted, so the sum is never too low.

use std::{collections::BTreeMap, ops::Add, sync::OnceLock, time::Duration};

use parking_lot::Mutex;
use proto::Revision;

use crate::error::StorageError;

/// Versions in one allocation. A single vector would hold up writes while it grows or shrinks.
const CHUNK_VERSIONS: usize = 1024;
/// How often a thread that waits for another's count checks whether to go on.
const WAIT_STEP: Duration = Duration::from_millis(10);

/// Upper bounds of what [`Export::each_encoded_version`](crate::Export::each_encoded_version) visits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VersionsSize {
    /// With tombstones.
    pub count: u64,
    /// Of all encoded versions. It is a few bytes too high for each, and one more for each zero byte in a key.
    pub bytes: u64,
}

impl Add for VersionsSize {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        VersionsSize { count: self.count + other.count, bytes: self.bytes + other.bytes }
    }
}

/// A version and its size, in 16 bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct VersionSize {
    main: i64,
    sub: u32,
    bytes: u32,
}

impl VersionSize {
    pub fn new(at: Revision, bytes: usize) -> Self {
        VersionSize { main: at.main, sub: at.sub as u32, bytes: bytes as u32 }
    }

    fn at(&self) -> Revision {
        Revision::new(self.main, self.sub.into())
    }
}

/// What was written, less what was removed, since the store was opened.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Growth {
    count: i64,
    bytes: i64,
}

impl Growth {
    pub fn added_to(self, VersionsSize { count, bytes }: VersionsSize) -> VersionsSize {
        VersionsSize { count: count.saturating_add_signed(self.count), bytes: bytes.saturating_add_signed(self.bytes) }
    }
}

#[derive(Default)]
pub(crate) struct Sizes {
    table: Mutex<Table>,
    counting: Mutex<()>,
    /// The versions that the store had when it was opened.
    initial: OnceLock<Result<VersionsSize, StorageError>>,
}

#[derive(Default)]
struct Table {
    /// In order of revisions. A chunk's key is not above its first version.
    chunks: BTreeMap<Revision, Vec<VersionSize>>,
    growth: Growth,
}

impl Sizes {
    /// Notes versions that are about to be written, which are newer than all others.
    pub fn add(&self, mut versions: Vec<VersionSize>) {
        versions.sort_unstable();
        let Table { chunks, growth } = &mut *self.table.lock();
        for version in versions {
            growth.count += 1;
            growth.bytes += i64::from(version.bytes);
            match chunks.last_entry().filter(|last| last.get().len() < CHUNK_VERSIONS) {
                Some(last) => last.into_mut().push(version),
                None => drop(chunks.insert(version.at(), vec![version])),
            }
        }
    }

    /// Notes that versions were deleted. Some may be gone already, since a compaction repeats steps after a crash.
    pub fn remove(&self, versions: &[Revision]) {
        let Table { chunks, growth } = &mut *self.table.lock();
        for at in versions {
            let Some((&first, chunk)) = chunks.range_mut(..=at).next_back() else { continue };
            let Ok(position) = chunk.binary_search_by_key(at, VersionSize::at) else { continue };
            growth.count -= 1;
            growth.bytes -= i64::from(chunk.remove(position).bytes);
            if chunk.is_empty() {
                chunks.remove(&first);
            } else if chunk.len() <= chunk.capacity() / 4 {
                chunk.shrink_to_fit();
            }
        }
    }

    /// The size of a version, once it is counted.
    pub fn of(&self, at: Revision) -> Option<u64> {
        let table = self.table.lock();
        let (_, chunk) = table.chunks.range(..=at).next_back()?;
        Some(chunk[chunk.binary_search_by_key(&at, VersionSize::at).ok()?].bytes.into())
    }

    /// Calls `snapshot`, and returns with its result a growth that covers the state that it has seen.
    pub fn growth_at<T>(&self, snapshot: impl FnOnce() -> T) -> (T, Growth) {
        let table = self.table.lock();
        (snapshot(), table.growth)
    }

    /// The sum of the versions that are counted so far. None if the count has failed.
    pub fn sum(&self) -> Option<VersionsSize> {
        let initial = self.initial.get().cloned().transpose().ok()?.unwrap_or_default();
        Some(self.table.lock().growth.added_to(initial))
    }

    /// The versions that the store had when it was opened. The first caller counts them with `scan`, which returns all
    /// that `data` holds, or None once `goes_on` is false.
    pub fn initial(
        &self,
        goes_on: &dyn Fn() -> bool,
        scan: impl FnOnce() -> Result<Option<Vec<VersionSize>>, StorageError>,
    ) -> Result<Option<VersionsSize>, StorageError> {
        while self.initial.get().is_none() && goes_on() {
            let Some(_turn) = self.counting.try_lock_for(WAIT_STEP) else { continue };
            if self.initial.get().is_none()
                && let Some(scanned) = scan().transpose()
            {
                self.initial.get_or_init(|| scanned.map(|versions| self.add_initial(versions)));
            }
            break;
        }
        self.initial.get().cloned().transpose()
    }

    fn add_initial(&self, mut versions: Vec<VersionSize>) -> VersionsSize {
        let first_written = self.table.lock().chunks.keys().next().copied();
        versions.retain(|version| first_written.is_none_or(|first| version.at() < first));
        versions.sort_unstable();
        let mut chunks = versions.chunks(CHUNK_VERSIONS).map(|chunk| (chunk[0].at(), chunk.to_vec())).collect();
        self.table.lock().chunks.append(&mut chunks);
        VersionsSize { count: versions.len() as u64, bytes: versions.iter().map(|size| u64::from(size.bytes)).sum() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn versions(revisions: std::ops::Range<i64>) -> Vec<VersionSize> {
        revisions.rev().map(|main| VersionSize::new(Revision::new(main, 0), 10)).collect()
    }

    #[test]
    fn versions_written_during_the_count_are_counted_once() {
        let sizes = Sizes::default();
        sizes.add(versions(3000..3010));
        assert_eq!(sizes.initial(&|| true, || Ok(None)).unwrap(), None);
        let scan = || {
            sizes.add(versions(3010..5000));
            Ok(Some(versions(0..4000)))
        };
        assert_eq!(sizes.initial(&|| true, scan).unwrap().unwrap().count, 3000);
        assert_eq!(sizes.sum(), Some(VersionsSize { count: 5000, bytes: 50_000 }));
        let removed: Vec<Revision> = versions(1..5000).iter().map(VersionSize::at).collect();
        sizes.remove(&removed);
        sizes.remove(&removed);
        assert_eq!(sizes.sum(), Some(VersionsSize { count: 1, bytes: 10 }));
        assert_eq!(sizes.table.lock().chunks.values().map(Vec::capacity).sum::<usize>(), 1);
    }
}
