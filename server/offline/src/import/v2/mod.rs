//! Finds data of etcd's v2 API in a data directory. Pintle does not serve that API, so going on would lose the data.
//!
//! The v2 store is not in etcd's database. Its state is the newest snapshot file plus the log after it, which [`store`]
//! replays. Like etcd 3.6, Pintle refuses keys, users and roles unless `--v2-deprecation` says otherwise. Unlike it, Pintle
//! ignores empty directories and data that was deleted or has expired. Source: etcd 3.6, `server/storage/util.go`
//! (AssertNoV2StoreContent), `server/config/v2_deprecation.go`.

mod store;

use std::path::Path;

pub use self::store::Request;
use self::store::Store;
use super::{
    ImportError, Progress,
    database::Described,
    membership::Membership,
    snap,
    tail::{self, Entry},
    wal::{Kind, Log},
};
use crate::backup::Time;

/// How many keys, users and roles a message names.
const NAMED_MAX: usize = 5;

/// What an import or a takeover does if etcd has data of the v2 API.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum V2Data {
    /// It fails, and names some of the data.
    #[default]
    Refuse,
    /// It goes on without the data, and warns.
    LeaveOut,
}

impl V2Data {
    /// The meaning of a value of `--v2-deprecation`.
    pub fn from_deprecation(stage: &str) -> V2Data {
        match stage {
            "write-only-skip-check" | "write-only-drop-data" | "gone" => V2Data::LeaveOut,
            _ => V2Data::Refuse,
        }
    }
}

/// What users have in the v2 store.
pub enum Content {
    Empty,
    /// Names some of it.
    Data(String),
    /// Says why the snapshot file's store cannot be decoded.
    Undecodable(String),
    /// The log has no data, but it does not reach back to a snapshot file. No etcd that has the v2 API starts like that.
    Incomplete,
}

/// Returns a warning for the operator, if there is one. `snap` is the directory of the snapshot files.
///
/// # Errors
/// When there is v2 data, and `policy` does not allow leaving it out.
pub fn check(
    snap: &Path,
    wal: &Path,
    database: &Described,
    policy: V2Data,
    progress: &Progress,
) -> Result<Option<String>, ImportError> {
    let found = match read(snap, wal, database, progress)? {
        Content::Empty => return Ok(None),
        Content::Incomplete => {
            let warning = "etcd's newest snapshot file is missing or damaged, so it was not checked for v2 data";
            return Ok(Some(format!("{}: {warning}", snap.display())));
        }
        Content::Data(names) => format!("etcd has data of the v2 API, which Pintle does not serve: {names}"),
        Content::Undecodable(error) => format!("etcd may have data of the v2 API, which cannot be decoded: {error}"),
    };
    if policy == V2Data::LeaveOut {
        return Ok(Some(format!("{found}. It is left out because of --v2-deprecation, and stays in etcd's files")));
    }
    let fix = "Start etcd with --enable-v2, move this data and its clients to the v3 API, and delete it. To go on \
               without it, add --v2-deprecation=write-only-skip-check to pintle or pintle import";
    Err(ImportError::refused(snap.parent().unwrap_or(snap), format!("{found}. {fix}")))
}

/// Entries that are not known to be committed count too, since the rest of the cluster may have committed them.
pub fn read(snap: &Path, wal: &Path, database: &Described, progress: &Progress) -> Result<Content, ImportError> {
    let (after, snapshot) = snap::newest(snap, u64::MAX, Some)?.unwrap_or_default();
    let mut store = match Store::from_json(&snapshot.data) {
        Ok(store) => store,
        Err(error) => return Ok(Content::Undecodable(error.to_string())),
    };
    let mut membership = Membership::decode(snapshot).unwrap_or_default();
    let log = Log::open(wal, after)
        .or_else(|_| Log::open(wal, database.index))
        .or_else(|_| Log::open(wal, database.index + 1))?;
    let Relevant { entries, has_gap } = relevant_entries(&log, after, progress)?;
    for entry in entries {
        progress.check()?;
        match entry.request().and_then(Request::parse) {
            Some(request) => store.apply(&request),
            None => store.count_own_writes(follow_change(&mut membership, &entry, database)),
        }
    }
    // etcd would do this within a second of its next start.
    store.expire(Time::now().unix_ms.saturating_mul(1_000_000));
    let names: Vec<String> = store.user_data().collect();
    Ok(match names.len() {
        0 if has_gap => Content::Incomplete,
        0 => Content::Empty,
        1..=NAMED_MAX => Content::Data(names.join(", ")),
        count => Content::Data(format!("{} and {} more", names[..NAMED_MAX].join(", "), count - NAMED_MAX)),
    })
}

/// The part of the log that changes the v2 store.
struct Relevant {
    /// v2 requests and changes of members.
    entries: Vec<Entry>,
    has_gap: bool,
}

fn relevant_entries(log: &Log, after: u64, progress: &Progress) -> Result<Relevant, ImportError> {
    let mut entries: Vec<Entry> = Vec::new();
    let mut has_gap = false;
    let mut last = after;
    progress.begin("looking for v2 data", log.bytes());
    log.each(|place, kind, data| {
        if kind == Kind::Entry {
            let entry = tail::decode(log, place, data)?;
            let index = entry.index();
            has_gap |= index > last + 1;
            last = index.max(after);
            // An entry overwrites those from its index on, which were not committed.
            entries.truncate(entries.partition_point(|earlier| earlier.index() < index));
            if index > after && (entry.is_change() || entry.request().and_then(Request::parse).is_some()) {
                entries.push(entry);
            }
        }
        progress.at(log.bytes_before(place))
    })?;
    Ok(Relevant { entries, has_gap })
}

/// Returns how often etcd writes to the v2 store for a change of members.
fn follow_change(membership: &mut Membership, entry: &Entry, database: &Described) -> u64 {
    let removed_before = membership.removed().count();
    match membership.follow(entry.index(), entry.data.clone().unwrap_or_default(), database) {
        // A removal deletes the member, and adds it to the removed ones.
        Ok(true) if membership.removed().count() > removed_before => 2,
        Ok(true) => 1,
        Ok(false) | Err(_) => 0,
    }
}
