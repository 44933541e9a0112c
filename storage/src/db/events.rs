//! Reads the column family `events`, in order of revisions.

use proto::Revision;
use rocksdb::ReadOptions;

use super::{DATA, Db, EVENTS};
use crate::{error::StorageError, keys, record::EventRecord};

impl Db {
    /// Calls `visit` with each event whose main revision is in `from..=to`, in order, until it returns false.
    pub fn each_event(
        &self,
        from: i64,
        to: i64,
        visit: impl FnMut(Revision, EventRecord) -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        self.each_event_at(None, Revision::new(from.max(0), 0), to, visit)
    }

    /// The same from an event on.
    pub fn each_event_from(
        &self,
        from: Revision,
        to: i64,
        visit: impl FnMut(Revision, EventRecord) -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        self.each_event_at(None, from, to, visit)
    }

    /// The same as it was at `point`.
    pub fn each_event_at<'a>(
        &'a self,
        point: Option<&rocksdb::Snapshot<'a>>,
        from: Revision,
        to: i64,
        mut visit: impl FnMut(Revision, EventRecord) -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        let mut cursor = self.cursor_at(EVENTS, point);
        cursor.seek(&keys::event_key(from));
        while let Some((at, value)) = cursor.item()? {
            let revision =
                keys::parse_event_key(at).ok_or_else(|| self.damaged(EVENTS, at, "the key is not a revision"))?;
            if revision.main > to {
                break;
            }
            let event = EventRecord::decode(at, value).map_err(|e| self.damaged(EVENTS, at, e))?;
            if !visit(revision, event)? {
                break;
            }
            cursor.next();
        }
        Ok(())
    }

    /// Like [`Db::each_event`], for the events of one key. Its versions name them, so no other event is read.
    pub fn each_event_of(
        &self,
        key: &[u8],
        from: i64,
        to: i64,
        mut visit: impl FnMut(Revision, EventRecord) -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        // A compaction removes a version together with its event.
        let point = self.raw.snapshot();
        let mut options = ReadOptions::default();
        options.set_snapshot(&point);
        // A key's newest version comes first, so the cursor moves backwards.
        options.set_iterate_lower_bound(keys::data_key(key, Revision::new(to, i64::MAX)));
        let mut versions = self.cursor_with(DATA, options);
        versions.raw.seek_for_prev(keys::data_key(key, Revision::new(from.max(0), 0)));
        while let Some((at, _)) = versions.item()? {
            let (_, revision) =
                keys::parse_data_key(at).ok_or_else(|| self.damaged(DATA, at, "the key is not a version's"))?;
            let event_key = keys::event_key(revision);
            let value = point.get_pinned_cf(self.cf(EVENTS), event_key).map_err(|e| self.error(e))?;
            let value = value.ok_or_else(|| self.damaged(DATA, at, "the event of a version is missing"))?;
            let event = EventRecord::decode(&event_key, &value).map_err(|e| self.damaged(EVENTS, &event_key, e))?;
            if !visit(revision, event)? {
                break;
            }
            versions.raw.prev();
        }
        Ok(())
    }

    /// The revision of the newest event.
    pub fn newest_event(&self) -> Result<Option<Revision>, StorageError> {
        let mut cursor = self.cursor(EVENTS);
        cursor.raw.seek_to_last();
        let Some((at, _)) = cursor.item()? else { return Ok(None) };
        let parsed = keys::parse_event_key(at);
        parsed.map(Some).ok_or_else(|| self.damaged(EVENTS, at, "the key is not a revision"))
    }
}
