//! Reads versions whose place in `data` is known, mostly in key order.
//!
//! Neighbours are several times cheaper with a cursor. But older and compacted versions separate the current ones of
//! keys that are often updated, and a seek reads a block of every table of level 0, where a get stops at the first that
//! has the version.

use std::cmp::Ordering;

use rocksdb::{DBPinnableSlice, DBRawIterator, ReadOptions};

use crate::{
    db::{DATA, Db, SKIPPED_RECORDS_MAX, STEPS_MAX},
    error::StorageError,
};

/// The cursor steps over so many bytes before it seeks.
const STEPPED_BYTES_MAX: usize = 32 << 10;
/// After so many seeks in a row, so many versions are read with gets.
const SEEKS_MAX: usize = 3;
const GETS_AFTER_SEEKS: usize = 128;

pub(crate) struct Lookup<'a> {
    db: &'a Db,
    options: ReadOptions,
    cursor: DBRawIterator<'a>,
    last_get: Option<DBPinnableSlice<'a>>,
    seeks_in_a_row: usize,
    gets_left: usize,
}

impl<'a> Lookup<'a> {
    pub fn new(db: &'a Db, options: impl Fn() -> ReadOptions) -> Self {
        let mut bounded = options();
        bounded.set_max_skippable_internal_keys(SKIPPED_RECORDS_MAX);
        let cursor = db.raw().raw_iterator_cf_opt(db.cf(DATA), bounded);
        Lookup { db, options: options(), cursor, last_get: None, seeks_in_a_row: 0, gets_left: 0 }
    }

    /// The record at a key of `data`.
    pub fn record(&mut self, at: &[u8]) -> Result<Option<&[u8]>, StorageError> {
        if self.gets_left > 0 {
            self.gets_left -= 1;
        } else if self.step_to(at) || self.seek_to(at) {
            return Ok(self.cursor.value());
        }
        // Also after the cursor has failed, so that an unreadable record is an error and not a missing one.
        let db = self.db;
        self.last_get = db.raw().get_pinned_cf_opt(db.cf(DATA), at, &self.options).map_err(|e| db.error(e))?;
        Ok(self.last_get.as_deref())
    }

    fn step_to(&mut self, wanted: &[u8]) -> bool {
        if !self.cursor.valid() {
            return false;
        }
        let mut bytes = 0;
        for _ in 0..STEPS_MAX {
            self.cursor.next();
            match self.cursor.key().map(|at| at.cmp(wanted)) {
                Some(Ordering::Equal) => {
                    self.seeks_in_a_row = 0;
                    return true;
                }
                Some(Ordering::Less) => bytes += self.cursor.value().map_or(0, <[u8]>::len),
                Some(Ordering::Greater) | None => break,
            }
            if bytes > STEPPED_BYTES_MAX {
                break;
            }
        }
        false
    }

    fn seek_to(&mut self, wanted: &[u8]) -> bool {
        self.seeks_in_a_row += 1;
        if self.seeks_in_a_row == SEEKS_MAX {
            (self.seeks_in_a_row, self.gets_left) = (0, GETS_AFTER_SEEKS);
            return false;
        }
        self.cursor.seek(wanted);
        self.cursor.key() == Some(wanted)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use rocksdb::WriteBatch;
    use tempfile::TempDir;

    use super::*;

    const RECORDS: u16 = 2000;

    fn store(deleted: impl Iterator<Item = u16>) -> (Db, TempDir) {
        let dir = TempDir::new().unwrap();
        let db = Db::open(dir.path(), 1 << 20).unwrap();
        let mut batch = WriteBatch::default();
        (0..RECORDS).for_each(|at| batch.put_cf(db.cf(DATA), at.to_be_bytes(), at.to_string()));
        deleted.for_each(|at| batch.delete_cf(db.cf(DATA), at.to_be_bytes()));
        db.write(batch).unwrap();
        (db, dir)
    }

    #[test]
    fn only_scattered_records_are_read_with_gets() {
        let (db, _dir) = store(0..0);
        for (distance, uses_gets) in [(1, false), (STEPS_MAX, false), (STEPS_MAX + 1, true)] {
            let mut lookup = Lookup::new(&db, ReadOptions::default);
            (0..RECORDS).step_by(distance).for_each(|at| assert!(lookup.record(&at.to_be_bytes()).unwrap().is_some()));
            assert_eq!(lookup.last_get.is_some(), uses_gets, "at a distance of {distance}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn it_finds_what_a_get_finds(
            deleted in vec((0..RECORDS, 1..40_u16), 0..40),
            moves in vec(prop_oneof![8 => 1..4_u16, 1 => 0..RECORDS], 0..1000),
        ) {
            let (db, _dir) = store(deleted.into_iter().flat_map(|(first, count)| first..first + count));
            let mut lookup = Lookup::new(&db, ReadOptions::default);
            let mut at = 0_u16;
            for distance in moves {
                at = (at + distance) % (RECORDS + 10);
                let expected = db.get(DATA, &at.to_be_bytes()).unwrap();
                prop_assert_eq!(lookup.record(&at.to_be_bytes()).unwrap(), expected.as_deref());
            }
        }
    }
}
