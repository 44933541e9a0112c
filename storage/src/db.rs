//! One RocksDB with Pintle's column families. RocksDB's types end here and in the files beside.

mod events;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use parking_lot::Mutex;
use proto::{Revision, mvccpb::KeyValue};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType,
    DBRawIterator, FlushOptions, LiveFile, Options, ReadOptions, WaitForCompactOptions, WriteBatch, WriteOptions,
};

use crate::{
    error::StorageError,
    host, keys, planted, record,
    room::free_bytes,
    sizes::{Sizes, VersionSize, VersionsSize},
    table,
};

/// Column families, with what they hold. Their layout is in `docs/development/format.md`.
pub(crate) const DATA: &str = "data";
pub(crate) const EVENTS: &str = "events";
pub(crate) const LEASE: &str = "lease";
pub(crate) const AUTH: &str = "auth";
pub(crate) const MEMBER: &str = "member";
pub(crate) const ALARM: &str = "alarm";
pub(crate) const META: &str = "meta";
const COLUMN_FAMILIES: [&str; 7] = [DATA, EVENTS, LEASE, AUTH, MEMBER, ALARM, META];

/// What is written goes to a place of its own in a sorted list of this size. In one of 64 MiB most steps to that place
/// miss the processor's caches.
const WRITE_BUFFER_BYTES: usize = 16 << 20;
/// Tables that gather before they are merged with the level below, before writers are slowed down, and stopped.
const TABLES_TO_MERGE: i32 = 16;
const TABLES_TO_SLOW: i32 = 32;
const TABLES_TO_STOP: i32 = 48;
/// RocksDB's diagnostic log is rotated at this size. By default it grows until the next start, with every flush.
const INFO_LOG_BYTES: usize = 1 << 20;
/// The place of what was written last is where the search for the next one begins, for each first byte. `data` is
/// written in order within a batch, `events` always.
const INSERT_NEARBY: &str = "memtable_insert_with_hint_prefix_extractor=rocksdb.CappedPrefix.1";
/// Read at once by who reads a column family whole.
const SCAN_BYTES: usize = 2 << 20;
/// Rewritten between two looks at whether to go on.
const REWRITTEN_BYTES: usize = 256 << 20;
/// Left to the log and to what is written meanwhile.
const LEFT_FREE_BYTES: u64 = 64 << 20;
/// RocksDB takes memory for writes in such pieces, and counts them whole in the size that the quota is held against.
const ARENA_BLOCK_BYTES: usize = 64 << 10;
const OPEN_FILES_MAX: i32 = 4096;
const VERIFY_CACHE_BYTES: usize = 8 << 20;
/// How far a cursor steps before it seeks instead.
pub(crate) const STEPS_MAX: usize = 8;
/// The same within one step. A deleted version is two records: itself and its deletion marker.
pub(crate) const SKIPPED_RECORDS_MAX: u64 = 2 * STEPS_MAX as u64;

pub(crate) struct Db {
    raw: DB,
    /// Flushes go one at a time. Those that wait for RocksDB all begin at the same moment, each with a write buffer of its
    /// own, until none is left and writers are stopped.
    flushing: Mutex<()>,
    pub sizes: Sizes,
    /// Behind what is in it: RocksDB is closed first.
    folder: Folder,
}

/// Where a RocksDB is.
struct Folder {
    path: PathBuf,
    is_given_up: AtomicBool,
}

impl Folder {
    fn new(path: &Path) -> Folder {
        Folder { path: path.into(), is_given_up: AtomicBool::new(false) }
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if self.is_given_up.load(Ordering::Relaxed)
            && let Err(error) = fs::remove_dir_all(&self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "an old store stays until the next start");
        }
    }
}

impl Db {
    pub fn open(path: &Path, cache_bytes: usize) -> Result<Db, StorageError> {
        check_complete(path)?;
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        // All column families reach the disk at one point of the write order, so a crash never tears one from another.
        options.set_atomic_flush(!planted!(FamiliesFlushedApart));
        options.set_paranoid_checks(true);
        options.set_max_background_jobs(2);
        options.set_max_open_files(OPEN_FILES_MAX);
        options.set_bytes_per_sync(1 << 20);
        options.set_max_log_file_size(INFO_LOG_BYTES);
        options.set_keep_log_file_num(2);
        options.set_max_total_wal_size(1 << 20);
        if host::is_simulated() {
            // Members start all the time, with a handful of small tables: not with sixteen threads for each column
            // family, and a manifest of 4 MiB in memory.
            options.set_max_file_opening_threads(1);
            options.set_manifest_preallocation_size(4096);
        }
        let cache = Cache::new_lru_cache(cache_bytes);
        let family = |name| Ok(ColumnFamilyDescriptor::new(name, family_options(name, &cache)?));
        let families = COLUMN_FAMILIES.into_iter().map(family).collect::<Result<Vec<_>, _>>();
        let families = families.map_err(|e| StorageError::rocksdb(path, e))?;
        let raw = DB::open_cf_descriptors(&options, path, families).map_err(|e| refused(path, e))?;
        let db = Db { raw, flushing: Mutex::new(()), sizes: Sizes::default(), folder: Folder::new(path) };
        db.settle_in_simulation()?;
        Ok(db)
    }

    /// Opens for reading a checkpoint that nothing writes to.
    pub fn open_read_only(path: &Path) -> Result<Db, StorageError> {
        let raw = DB::open_cf_for_read_only(&Options::default(), path, COLUMN_FAMILIES, false)
            .map_err(|e| StorageError::rocksdb(path, e))?;
        Ok(Db { raw, flushing: Mutex::new(()), sizes: Sizes::default(), folder: Folder::new(path) })
    }

    /// See [`crate::verify_checkpoint`].
    pub fn verify(path: &Path, goes_on: &dyn Fn() -> bool) -> Result<(), StorageError> {
        let error = |error| StorageError::rocksdb(path, error);
        let mut options = Options::default();
        options.set_max_open_files(OPEN_FILES_MAX);
        options.set_max_file_opening_threads(1);
        let cache = Cache::new_lru_cache(VERIFY_CACHE_BYTES);
        // With the store's own options, so that the indexes and filters are read as a start reads them.
        let family = |name| Ok(ColumnFamilyDescriptor::new(name, family_options(name, &cache)?));
        let families = COLUMN_FAMILIES.into_iter().map(family).collect::<Result<Vec<_>, _>>().map_err(error)?;
        let raw = DB::open_cf_descriptors_read_only(&options, path, families, false).map_err(error)?;
        let db = Db { raw, flushing: Mutex::new(()), sizes: Sizes::default(), folder: Folder::new(path) };
        for family in COLUMN_FAMILIES {
            let mut cursor = db.scan(family, b"", None);
            while cursor.item()?.is_some() && goes_on() {
                cursor.next();
            }
        }
        Ok(())
    }

    pub fn path(&self) -> &Path {
        &self.folder.path
    }

    /// Removes its folder once it is closed, not earlier: RocksDB merges tables there, and writes down that it did.
    pub fn give_up(&self) {
        self.folder.is_given_up.store(true, Ordering::Relaxed);
    }

    pub fn raw(&self) -> &DB {
        &self.raw
    }

    pub fn cf(&self, name: &str) -> &ColumnFamily {
        self.raw.cf_handle(name).expect("every column family is created at open")
    }

    pub fn error(&self, error: rocksdb::Error) -> StorageError {
        StorageError::rocksdb(self.path(), error)
    }

    /// Damage in the record at `key` of a column family.
    pub fn damaged(&self, family: &str, key: &[u8], detail: impl std::fmt::Display) -> StorageError {
        let key = hex::encode(key);
        StorageError::damaged(self.path(), format!("column family {family}, key {key}: {detail}"))
    }

    pub fn get(&self, family: &str, key: &[u8]) -> Result<Option<rocksdb::DBPinnableSlice<'_>>, StorageError> {
        self.raw.get_pinned_cf(self.cf(family), key).map_err(|e| self.error(e))
    }

    /// The version of `key` written at `revision`; None when it is not there (any more).
    pub fn version(&self, key: &[u8], revision: Revision) -> Result<Option<KeyValue>, StorageError> {
        let at = keys::data_key(key, revision);
        match self.get(DATA, &at)? {
            Some(value) => self.decode_version(&at, &value, key),
            None => Ok(None),
        }
    }

    pub fn decode_version(&self, at: &[u8], value: &[u8], key: &[u8]) -> Result<Option<KeyValue>, StorageError> {
        record::decode_version(at, value, Bytes::copy_from_slice(key)).map_err(|e| self.damaged(DATA, at, e))
    }

    /// See [`record::open_version`].
    pub fn open_version<'a>(&self, at: &[u8], value: &'a [u8]) -> Result<Option<&'a [u8]>, StorageError> {
        record::open_version(at, value).map_err(|e| self.damaged(DATA, at, e))
    }

    /// Whether RocksDB makes writers wait, or stops them.
    pub fn writes_wait(&self) -> bool {
        let is_set = |name: &str| self.raw.property_int_value(name).is_ok_and(|value| value.is_some_and(|n| n > 0));
        is_set("rocksdb.is-write-stopped") || is_set("rocksdb.actual-delayed-write-rate")
    }

    /// Writes atomically. The Raft log is the durable log: RocksDB keeps none.
    pub fn write(&self, batch: WriteBatch) -> Result<(), StorageError> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.raw.write_opt(batch, &options).map_err(|e| self.error(e))
    }

    /// Brings everything written so far to the disk, all column families at one point of the write order.
    pub fn flush(&self) -> Result<(), StorageError> {
        let _alone = self.flushing.lock();
        let mut options = FlushOptions::default();
        options.set_wait(true);
        let families: Vec<&ColumnFamily> = COLUMN_FAMILIES.iter().map(|name| self.cf(name)).collect();
        self.raw.flush_cfs_opt(&families, &options).map_err(|e| self.error(e))?;
        self.settle_in_simulation()
    }

    /// Flushes, and links all tables into `dir`.
    pub fn checkpoint(&self, dir: &Path) -> Result<(), StorageError> {
        let _alone = self.flushing.lock();
        let checkpoint = rocksdb::checkpoint::Checkpoint::new(&self.raw).map_err(|e| self.error(e))?;
        checkpoint.create_checkpoint(dir).map_err(|e| self.error(e))
    }

    /// RocksDB merges tables in threads of its own, after an open and a flush. In a simulation that is waited for, so
    /// that which tables there are does not depend on how fast they are.
    fn settle_in_simulation(&self) -> Result<(), StorageError> {
        if host::is_simulated() {
            self.raw.wait_for_compact(&WaitForCompactOptions::default()).map_err(|e| self.error(e))?;
        }
        Ok(())
    }

    /// For a planted bug: removes all that a small column family holds.
    pub fn clear(&self, family: &'static str) -> Result<(), StorageError> {
        let mut batch = WriteBatch::default();
        self.all(family)?.iter().for_each(|(key, _)| batch.delete_cf(self.cf(family), key));
        self.write(batch)
    }

    /// For a planted bug: what [`Db::flush`] does, with time to crash in between, as larger stores take it.
    pub fn flush_apart(&self) -> Result<(), StorageError> {
        for name in COLUMN_FAMILIES {
            self.raw.flush_cf(self.cf(name)).map_err(|e| self.error(e))?;
            // A delay: the planted bug is that there is time in between.
            std::thread::sleep(std::time::Duration::from_millis(100));
        }
        Ok(())
    }

    /// A cursor over a column family as it is now.
    pub fn cursor(&self, family: &'static str) -> Cursor<'_> {
        self.cursor_at(family, None)
    }

    pub fn versions(&self) -> Versions<'_> {
        let mut options = ReadOptions::default();
        options.set_max_skippable_internal_keys(SKIPPED_RECORDS_MAX);
        Versions(self.cursor_with(DATA, options))
    }

    /// A cursor over a column family as it was at `point`.
    pub fn cursor_at<'a>(&'a self, family: &'static str, point: Option<&rocksdb::Snapshot<'a>>) -> Cursor<'a> {
        let mut options = ReadOptions::default();
        options.set_async_io(false);
        if let Some(point) = point {
            options.set_snapshot(point);
        }
        self.cursor_with(family, options)
    }

    /// A cursor at the first key of a piece of a column family that begins with `from` and ends before `to`, to read all
    /// of it once: in large steps, and the cache keeps what others read.
    pub fn scan(&self, family: &'static str, from: &[u8], to: Option<&[u8]>) -> Cursor<'_> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_readahead_size(SCAN_BYTES);
        if let Some(to) = to {
            options.set_iterate_upper_bound(to);
        }
        let mut cursor = self.cursor_with(family, options);
        cursor.seek(from);
        cursor
    }

    /// See [`Sizes::initial`].
    pub fn count_versions(&self, goes_on: &dyn Fn() -> bool) -> Result<Option<VersionsSize>, StorageError> {
        self.sizes.initial(goes_on, || {
            let (mut cursor, mut versions) = (self.scan(DATA, b"", None), Vec::new());
            while let Some((at, value)) = cursor.item()? {
                if !goes_on() {
                    return Ok(None);
                }
                let (_, revision) =
                    keys::parse_data_key(at).ok_or_else(|| self.damaged(DATA, at, "the key is not a version's"))?;
                versions.push(VersionSize::new(revision, record::encoded_bytes_max(at, value)));
                cursor.next();
            }
            Ok(Some(versions))
        })
    }

    /// Keys that divide a column family into pieces of about `bytes` in its files, in order.
    pub fn boundaries(&self, family: &str, bytes: usize) -> Result<Vec<Vec<u8>>, StorageError> {
        let mut files = self.raw.live_files().map_err(|e| self.error(e))?;
        files.retain(|file| file.column_family_name == family && file.level > 0);
        // Most of it stands in the lowest level, whose files do not overlap.
        let lowest = files.iter().map(|file| file.level).max();
        files.retain(|file| Some(file.level) == lowest);
        files.sort_by(|a, b| a.end_key.cmp(&b.end_key));
        let (mut boundaries, mut piece) = (Vec::new(), 0);
        for file in files {
            piece += file.size;
            if let Some(mut end) = file.end_key.filter(|_| piece >= bytes) {
                end.push(0);
                boundaries.push(end);
                piece = 0;
            }
        }
        Ok(boundaries)
    }

    /// The files that hold something of a piece of a column family.
    fn files(&self, family: &str, from: Option<&Vec<u8>>, to: Option<&Vec<u8>>) -> Result<Vec<LiveFile>, StorageError> {
        let mut files = self.raw.live_files().map_err(|e| self.error(e))?;
        files.retain(|file| {
            let is_before = from.is_some() && file.end_key.as_ref() < from;
            let is_behind = to.is_some_and(|to| file.start_key.as_ref() >= Some(to));
            file.column_family_name == family && !is_before && !is_behind
        });
        Ok(files)
    }

    fn cursor_with(&self, family: &'static str, options: ReadOptions) -> Cursor<'_> {
        Cursor { raw: self.raw.raw_iterator_cf_opt(self.cf(family), options), db: self }
    }

    /// Every key and value of a small column family.
    pub fn all(&self, family: &'static str) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        self.all_at(family, None)
    }

    /// The same as it was at `point`.
    pub fn all_at<'a>(
        &'a self,
        family: &'static str,
        point: Option<&rocksdb::Snapshot<'a>>,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        let mut all = Vec::new();
        let mut cursor = self.cursor_at(family, point);
        cursor.seek(b"");
        while let Some((key, value)) = cursor.item()? {
            all.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            cursor.next();
        }
        Ok(all)
    }

    /// Sum of an integer property over all column families.
    pub fn property(&self, name: &str) -> Result<u64, StorageError> {
        let mut sum = 0;
        for family in COLUMN_FAMILIES {
            let value = self.raw.property_int_value_cf(self.cf(family), name).map_err(|e| self.error(e))?;
            sum += value.unwrap_or(0);
        }
        Ok(sum)
    }

    /// An integer property that all column families share.
    pub fn shared_property(&self, name: &str) -> Result<u64, StorageError> {
        let value = self.raw.property_int_value_cf(self.cf(META), name).map_err(|e| self.error(e))?;
        Ok(value.unwrap_or(0))
    }

    /// What the disk still has.
    pub fn free_bytes(&self) -> Result<u64, StorageError> {
        fs::File::open(self.path()).and_then(|dir| free_bytes(&dir)).map_err(|e| StorageError::io(self.path(), e))
    }

    /// Rewrites the pieces that have deleted or replaced records, for as long as `goes_on` and there are `free` bytes.
    pub fn compact(
        &self,
        goes_on: impl Fn() -> bool,
        free: impl Fn() -> Result<u64, StorageError>,
    ) -> Result<Defragmented, StorageError> {
        // RocksDB tells nobody else that it has failed to rewrite a file.
        let failures = || self.raw.property_int_value("rocksdb.background-errors").map_err(|e| self.error(e));
        let before = failures()?;
        for family in COLUMN_FAMILIES {
            let boundaries = self.boundaries(family, REWRITTEN_BYTES)?;
            for piece in 0..=boundaries.len() {
                if !goes_on() {
                    return Ok(Defragmented::InPart);
                }
                let (from, to) = (piece.checked_sub(1).map(|before| &boundaries[before]), boundaries.get(piece));
                let files = self.files(family, from, to)?;
                if !files.iter().any(may_make_garbage) {
                    continue;
                }
                let free = free()?;
                let needed = LEFT_FREE_BYTES + files.iter().map(|file| file.size as u64).sum::<u64>();
                if free < needed {
                    let (free, needed) = (free >> 20, needed.div_ceil(1 << 20));
                    let reason =
                        format!("the disk has {free} MiB left; to rewrite the store's files takes {needed} MiB");
                    return Ok(Defragmented::Failed(reason));
                }
                self.raw.compact_range_cf(self.cf(family), from, to);
                if failures()? > before {
                    // Where it takes no more writes, this names the reason, and the node stops.
                    self.flush()?;
                    let log = self.path().join("LOG");
                    let reason =
                        format!("the store's files could not be rewritten; the reason is in {}", log.display());
                    return Ok(Defragmented::Failed(reason));
                }
            }
        }
        Ok(Defragmented::Whole)
    }
}

/// Whether a file may delete or replace records of older files. The keys of `data` and `events` have a revision, so they
/// are never replaced. RocksDB reports no entries for a file whose counts it has not read yet.
fn may_make_garbage(file: &LiveFile) -> bool {
    !matches!(file.column_family_name.as_str(), DATA | EVENTS) || file.num_deletions > 0 || file.num_entries == 0
}

/// Why the store cannot be opened, with the file's name.
fn refused(path: &Path, error: rocksdb::Error) -> StorageError {
    let text = error.to_string();
    let is_unnamed = error.kind() == rocksdb::ErrorKind::Corruption && !text.contains(".sst");
    match is_unnamed.then(|| table::damaged(path, &text)).flatten() {
        Some(table) => StorageError::damaged(&table, text.split("  The file").next().unwrap_or(&text)),
        None => StorageError::rocksdb(path, error),
    }
}

/// RocksDB makes a new database where it finds no file `CURRENT`, whatever else is there.
fn check_complete(path: &Path) -> Result<(), StorageError> {
    let current = path.join("CURRENT");
    let Ok(entries) = std::fs::read_dir(path) else { return Ok(()) };
    let has_data = entries.flatten().any(|entry| entry.path().extension().is_some_and(|extension| extension == "sst"));
    if has_data && !current.exists() {
        return Err(StorageError::damaged(&current, "the file is missing"));
    }
    Ok(())
}

fn family_options(name: &str, cache: &Cache) -> Result<Options, rocksdb::Error> {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_block_size(16 << 10);
    table.set_bloom_filter(10.0, false);
    table.set_cache_index_and_filter_blocks(true);
    // The whole index of a table with well compressed values takes megabytes. If that exceeds one of the cache's 64
    // shards, each get reads and decompresses it again.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_format_version(6);
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_level_compaction_dynamic_level_bytes(true);
    let large = matches!(name, DATA | EVENTS);
    options.set_write_buffer_size(if large { WRITE_BUFFER_BYTES } else { 4 << 20 });
    options.set_arena_block_size(ARENA_BLOCK_BYTES);
    options.set_max_write_buffer_number(3);
    match large {
        true => {
            options.set_level_zero_file_num_compaction_trigger(TABLES_TO_MERGE);
            options.set_level_zero_slowdown_writes_trigger(TABLES_TO_SLOW);
            options.set_level_zero_stop_writes_trigger(TABLES_TO_STOP);
            options.get_options_from_string(INSERT_NEARBY)
        }
        false => Ok(options),
    }
}

/// How far a defragmentation came.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Defragmented {
    Whole,
    /// It was told to stop.
    InPart,
    /// The store works on with the files it had.
    Failed(String),
}

/// A position in a column family. Reads one state of it, whatever is written meanwhile.
pub(crate) struct Cursor<'a> {
    raw: DBRawIterator<'a>,
    db: &'a Db,
}

impl Cursor<'_> {
    pub fn seek(&mut self, key: &[u8]) {
        self.raw.seek(key);
    }

    pub fn next(&mut self) {
        if self.raw.valid() {
            self.raw.next();
        }
    }

    /// Key and value here; None behind the last.
    pub fn item(&self) -> Result<Option<(&[u8], &[u8])>, StorageError> {
        if let Some(item) = self.raw.item() {
            return Ok(Some(item));
        }
        self.raw.status().map_err(|e| self.db.error(e))?;
        Ok(None)
    }
}

/// A cursor over `data` for a reader that knows which key it wants next.
///
/// Compacted versions stay in RocksDB until it merges their tables, and an ordinary step reads all of them. This cursor
/// gives such a step up, and seeks.
pub(crate) struct Versions<'a>(Cursor<'a>);

impl Versions<'_> {
    /// Moves to the first key not below `target`: by steps while it is near and ahead, else by a seek.
    pub(crate) fn advance_to(&mut self, target: &[u8]) -> Result<(), StorageError> {
        for step in 0..STEPS_MAX {
            match self.0.raw.key() {
                Some(at) if at < target => self.0.next(),
                // Not below the target, but only a cursor that came from below it stands at the first such key.
                Some(at) if at == target || step > 0 => return Ok(()),
                _ => break,
            }
        }
        // A seek would clear the error of a step.
        self.has_given_up()?;
        self.0.seek(target);
        if self.has_given_up()? {
            // The target itself is among deleted records, so only reading them finds the next key.
            self.0 = self.0.db.cursor(DATA);
            self.0.seek(target);
        }
        Ok(())
    }

    pub fn item(&self) -> Result<Option<(&[u8], &[u8])>, StorageError> {
        self.0.item()
    }

    fn has_given_up(&self) -> Result<bool, StorageError> {
        match self.0.raw.status() {
            Err(error) if error.kind() == rocksdb::ErrorKind::Incomplete => Ok(true),
            status => status.map(|()| false).map_err(|error| self.0.db.error(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn tables(dir: &Path) -> Vec<PathBuf> {
        let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        files.filter(|path| path.extension().is_some_and(|kind| kind == "sst")).collect()
    }

    #[test]
    fn the_diagnostic_log_is_rotated_while_the_store_is_open() {
        let dir = TempDir::new().unwrap();
        let db = Db::open(dir.path(), 1 << 20).unwrap();
        let is_rotated = |entry: fs::DirEntry| entry.file_name().to_string_lossy().starts_with("LOG.old");
        while !fs::read_dir(dir.path()).unwrap().flatten().any(is_rotated) {
            // The file is missing for a moment during a rotation.
            let size = fs::metadata(dir.path().join("LOG")).map_or(0, |log| log.len());
            assert!(size < 2 * INFO_LOG_BYTES as u64, "{size} bytes");
            let mut batch = WriteBatch::default();
            for family in COLUMN_FAMILIES {
                batch.put_cf(db.cf(family), b"key", b"value");
            }
            db.write(batch).unwrap();
            db.flush().unwrap();
        }
    }

    #[test]
    fn files_are_rewritten_only_where_there_is_room() {
        let dir = TempDir::new().unwrap();
        let db = Db::open(dir.path(), 1 << 20).unwrap();
        let mut batch = WriteBatch::default();
        batch.delete_cf(db.cf(DATA), b"key");
        db.write(batch).unwrap();
        db.flush().unwrap();
        let before = tables(dir.path());
        let Defragmented::Failed(reason) = db.compact(|| true, || Ok(LEFT_FREE_BYTES)).unwrap() else {
            panic!("there is no room")
        };
        assert_eq!(reason, "the disk has 64 MiB left; to rewrite the store's files takes 65 MiB");
        assert_eq!(tables(dir.path()), before);
        assert_eq!(db.compact(|| true, || Ok(2 * LEFT_FREE_BYTES)).unwrap(), Defragmented::Whole);
    }

    #[test]
    fn files_are_rewritten_only_if_records_were_deleted() {
        let dir = TempDir::new().unwrap();
        let write = |db: &Db, change: &dyn Fn(&mut WriteBatch)| {
            let mut batch = WriteBatch::default();
            change(&mut batch);
            db.write(batch).unwrap();
            db.flush().unwrap();
        };
        let names = || tables(dir.path()).into_iter().collect::<std::collections::BTreeSet<_>>();
        let db = Db::open(dir.path(), 1 << 20).unwrap();
        for family in [DATA, EVENTS] {
            for keys in [["a", "y"], ["b", "z"]] {
                write(&db, &|batch| keys.iter().for_each(|key| batch.put_cf(db.cf(family), key, "value")));
            }
        }
        let before = names();
        assert_eq!(db.compact(|| true, || Ok(0)).unwrap(), Defragmented::Whole);
        assert_eq!(names(), before);

        for family in [DATA, EVENTS] {
            write(&db, &|batch| ["a", "b", "y", "z"].iter().for_each(|key| batch.delete_cf(db.cf(family), key)));
        }
        drop(db);
        let db = Db::open(dir.path(), 1 << 20).unwrap();
        assert_eq!(db.compact(|| true, || Ok(u64::MAX)).unwrap(), Defragmented::Whole);
        assert_eq!(db.property("rocksdb.live-sst-files-size").unwrap(), 0);
    }

    #[test]
    fn a_get_loads_only_a_part_of_a_large_index() {
        let dir = TempDir::new().unwrap();
        let key = |number: u16| [&[b'k'; 1000][..], &number.to_be_bytes()].concat();
        let db = Db::open(dir.path(), 64 << 20).unwrap();
        // Each value fills a block, so the index has a megabyte.
        let mut batch = WriteBatch::default();
        (0..1000).for_each(|number| batch.put_cf(db.cf(DATA), key(number), [0; 16 << 10]));
        db.write(batch).unwrap();
        db.raw.compact_range_cf(db.cf(DATA), None::<&[u8]>, None::<&[u8]>);
        drop(db);
        let db = Db::open(dir.path(), 64 << 20).unwrap();
        assert!(db.get(DATA, &key(500)).unwrap().is_some());
        let cached = db.shared_property("rocksdb.block-cache-usage").unwrap();
        assert!(cached < 512 << 10, "{cached}");
    }

    #[test]
    fn many_flushes_at_once_do_not_stop_writers() {
        let dir = TempDir::new().unwrap();
        let db = Db::open(dir.path(), 1 << 20).unwrap();
        std::thread::scope(|scope| {
            let flushers: Vec<_> = (0..16).map(|_| scope.spawn(|| (0..8).for_each(|_| db.flush().unwrap()))).collect();
            // Less than a write buffer holds.
            for _ in (0..200_000).take_while(|_| flushers.iter().any(|flusher| !flusher.is_finished())) {
                let mut batch = WriteBatch::default();
                batch.put_cf(db.cf(DATA), b"key", b"value");
                db.write(batch).unwrap();
            }
        });
        drop(db);
        let log = fs::read_to_string(dir.path().join("LOG")).unwrap();
        assert_eq!(log.lines().find(|line| line.contains("immutable memtables (waiting for flush)")), None);
    }

    #[test]
    fn a_table_whose_end_is_damaged_is_named() {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("1");
        let db = Db::open(&path, 1 << 20).unwrap();
        let mut batch = WriteBatch::default();
        for (number, family) in COLUMN_FAMILIES.iter().enumerate() {
            batch.put_cf(db.cf(family), number.to_be_bytes(), [7; 100]);
        }
        db.write(batch).unwrap();
        db.flush().unwrap();
        drop(db);
        let table = tables(&path).pop().unwrap();
        let sound = fs::read(&table).unwrap();
        let mut unnamed_by_rocksdb = 0;
        for at in (0..sound.len()).step_by(7) {
            let mut damaged = sound.clone();
            damaged[at] ^= 0x10;
            fs::write(&table, damaged).unwrap();
            // What is not read when the store is opened is found when it is read.
            let Err(error) = Db::open(&path, 1 << 20) else { continue };
            let name = table.file_name().unwrap().to_str().unwrap();
            assert!(error.to_string().contains(name), "byte {at}: {error}");
            let is_looked_for = matches!(&error, StorageError::Damaged { path, .. } if *path == table);
            unnamed_by_rocksdb += usize::from(is_looked_for);
        }
        assert!(unnamed_by_rocksdb > 0);
        assert!(!path.with_extension("look").exists());
        fs::write(&table, sound).unwrap();
        Db::open(&path, 1 << 20).unwrap();
    }
}
