//! Everything that stands in the store at one point, read while others write.
//!
//! The point is a RocksDB snapshot: one write of the applier is in it whole or not at all, so what is read here is the
//! state behind one applied entry. A compaction that is at work is seen as far as it has come:
//! [`Export::compaction_finished`] then lies below [`Export::compacted`].

mod versions;

use prost::Message;
use proto::{Revision, command::MemberAttributes, etcdserverpb::AlarmMember, mvccpb::KeyValue};

use crate::{
    auth::AuthState,
    db::{ALARM, Db, LEASE, MEMBER},
    error::StorageError,
    lease::{self, LeaseInfo},
    record::Kind,
    sizes::{Growth, VersionsSize},
    store::{Applied, Meta, Store},
};

/// The state of a store at one point.
pub struct Export<'a> {
    db: &'a Db,
    point: rocksdb::Snapshot<'a>,
    meta: Meta,
    growth: Growth,
}

impl Store {
    /// Calls `read` with the state as it is now. It keeps what it shows from being reclaimed until `read` returns, and
    /// holds up nobody.
    pub fn export<T, E: From<StorageError>>(&self, read: impl FnOnce(&Export<'_>) -> Result<T, E>) -> Result<T, E> {
        // Without the view, whose index would stay in memory for as long.
        let db = self.inner.view().db.clone();
        let db = &*db;
        let (point, growth) = db.sizes.growth_at(|| db.raw().snapshot());
        let meta = Meta::read_at(db, &point)?;
        read(&Export { db, point, meta, growth })
    }
}

impl Export<'_> {
    pub fn applied(&self) -> &Applied {
        &self.meta.applied
    }

    pub fn revision(&self) -> i64 {
        self.meta.revision
    }

    /// -1 when the store was never compacted.
    pub fn compacted(&self) -> i64 {
        self.meta.compacted
    }

    /// The last compaction whose versions are all gone; -1 when there was none.
    pub fn compaction_finished(&self) -> i64 {
        self.meta.compaction_finished
    }

    /// Known at once, unless the store was just opened and is still counting. None once `goes_on` is false meanwhile.
    pub fn versions_size(&self, goes_on: impl Fn() -> bool + Sync) -> Result<Option<VersionsSize>, StorageError> {
        Ok(self.db.count_versions(&goes_on)?.map(|initial| self.growth.added_to(initial)))
    }

    /// Every version that stands in the store, in order of revisions. A tombstone holds its key only.
    pub fn each_version<E: From<StorageError>>(
        &self,
        mut visit: impl FnMut(Revision, Kind, KeyValue) -> Result<(), E>,
    ) -> Result<(), E> {
        self.each_encoded_version(|at, kind, encoded| {
            let undecodable = |e| StorageError::damaged(self.db.path(), format!("version {at} does not decode: {e}"));
            visit(at, kind, KeyValue::decode(encoded).map_err(undecodable)?)
        })
    }

    /// In order of ids as unsigned numbers.
    pub fn each_lease<E: From<StorageError>>(
        &self,
        mut visit: impl FnMut(LeaseInfo) -> Result<(), E>,
    ) -> Result<(), E> {
        self.each(LEASE, |key, value| {
            visit(lease::decode(key, value).ok_or_else(|| self.db.damaged(LEASE, key, "not a lease"))?)
        })
    }

    /// What members said of themselves, in order of ids.
    pub fn member_attributes(&self) -> Result<Vec<MemberAttributes>, StorageError> {
        self.messages(MEMBER)
    }

    pub fn auth(&self) -> Result<AuthState, StorageError> {
        AuthState::load_at(self.db, &self.point)
    }

    /// In order of members, then of types.
    pub fn alarms(&self) -> Result<Vec<AlarmMember>, StorageError> {
        self.messages(ALARM)
    }

    fn messages<M: Message + Default>(&self, family: &'static str) -> Result<Vec<M>, StorageError> {
        let mut all = Vec::new();
        self.each(family, |key, value| {
            all.push(M::decode(value).map_err(|e| self.db.damaged(family, key, e))?);
            Ok::<_, StorageError>(())
        })?;
        Ok(all)
    }

    fn each<E: From<StorageError>>(
        &self,
        family: &'static str,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut cursor = self.db.cursor_at(family, Some(&self.point));
        cursor.seek(b"");
        while let Some((key, value)) = cursor.item()? {
            visit(key, value)?;
            cursor.next();
        }
        Ok(())
    }

    /// Options that read this state, and leave the block cache to other readers.
    fn uncached(&self) -> rocksdb::ReadOptions {
        let mut options = rocksdb::ReadOptions::default();
        options.set_snapshot(&self.point);
        options.set_async_io(false);
        options.fill_cache(false);
        options
    }
}
