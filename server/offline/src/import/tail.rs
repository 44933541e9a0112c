//! The entries of etcd's log that its database lacks and that are committed.
//!
//! etcd writes its database every 100 ms, and its log at once. What is behind the database's index comes from the log,
//! up to the commit index, which the log holds, too. A single voter commits what it has written: of its log everything
//! counts, for the commit index in it may lag behind what clients have been told. Source: etcd,
//! `server/storage/wal/wal.go` (ReadAll), `server/etcdserver/server.go` (applyEntryNormal, applyConfChange).

use std::{collections::VecDeque, ops::Range, path::Path};

use bytes::Bytes;
use prost::Message;

use super::{
    ImportError, Progress,
    database::Described,
    membership::Membership,
    wal::{Kind, Log, Place, Torn},
};

/// raftpb's `Entry`.
#[derive(Clone, PartialEq, Message)]
pub struct Entry {
    /// 0: a request, 1: a change of the membership.
    #[prost(int32, optional, tag = "1")]
    kind: Option<i32>,
    #[prost(uint64, optional, tag = "2")]
    term: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    index: Option<u64>,
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub data: Option<Bytes>,
}

/// raftpb's `HardState`: what the member has promised, and what it knows to be committed.
#[derive(Clone, PartialEq, Message)]
pub struct HardState {
    #[prost(uint64, optional, tag = "1")]
    pub term: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    pub vote: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    commit: Option<u64>,
}

/// etcd's `etcdserverpb.Metadata`: whose log it is.
#[derive(Clone, PartialEq, Message)]
pub struct Owner {
    #[prost(uint64, optional, tag = "1")]
    pub member: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    pub cluster: Option<u64>,
}

/// etcd's `walpb.Snapshot`.
#[derive(Clone, PartialEq, Message)]
struct Snapshot {
    #[prost(uint64, optional, tag = "1")]
    index: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    term: Option<u64>,
}

const REQUEST: i32 = 0;

/// What the log holds behind the database.
pub struct Tail {
    log: Log,
    /// Of the entry that the database ends with.
    index: u64,
    /// The first one stands right behind the database.
    entries: VecDeque<(Place, bool)>,
    /// How many of them are known to be committed.
    committed: usize,
    /// Of the entry that the database ends with; 0 where the log does not say it.
    pub term: u64,
    /// At the last entry that is known to be committed.
    pub membership: Membership,
    pub owner: Owner,
    pub state: HardState,
    /// The newest snapshot that the log goes on from.
    pub snapshot: Option<u64>,
    /// Why entries are missing, unless the snapshot holds them.
    pub gap: Option<ImportError>,
    pub warnings: Vec<String>,
}

impl Entry {
    /// The request; None in a change of the membership, and in what a new leader begins with.
    pub fn request(&self) -> Option<&Bytes> {
        self.data.as_ref().filter(|data| self.kind() == REQUEST && !data.is_empty())
    }

    pub fn is_change(&self) -> bool {
        self.kind() != REQUEST
    }
}

impl Tail {
    pub fn is_empty(&self) -> bool {
        self.committed == 0
    }

    /// Those that are known to be committed, in order.
    pub fn entries(&self) -> impl Iterator<Item = Result<Entry, ImportError>> {
        self.read(0..self.committed)
    }

    /// The others, which the rest of the cluster may know to be.
    pub fn uncommitted(&self) -> impl Iterator<Item = Result<Entry, ImportError>> {
        self.read(self.committed..self.entries.len())
    }

    fn read(&self, range: Range<usize>) -> impl Iterator<Item = Result<Entry, ImportError>> {
        self.entries.range(range).map(|(place, _)| decode(&self.log, *place, self.log.read(*place)?))
    }

    /// Whether the files do not tell the outcome of a change of members.
    pub(crate) fn has_open_change(&self) -> bool {
        self.membership.is_uncertain || self.entries.range(self.committed..).any(|(_, is_change)| *is_change)
    }

    /// What to say where only what is committed is taken.
    pub fn left_out(&self) -> Option<String> {
        (self.committed < self.entries.len()).then(|| {
            format!(
                "{}: entries {} to {} are left out, since this member does not know them to be committed; where the \
                 cluster was not stopped in order, import the member with the highest raft applied index, or a snapshot",
                self.log.dir.display(),
                self.index + 1 + self.committed as u64,
                self.index + self.entries.len() as u64
            )
        })
    }
}

/// Reads the log in `dir` behind what the database has. `snap` is the directory of the snapshot files.
pub fn read(snap: &Path, dir: &Path, database: &Described, progress: &Progress) -> Result<Tail, ImportError> {
    let index = database.index;
    let (after, membership) = Membership::of_snapshot(snap, index)?;
    let mut changes = Changes { after, read_to: after, found: Vec::new() };
    // The database's last entry has its term, where the log still holds it.
    let log = Log::open(dir, after).or_else(|_| Log::open(dir, index)).or_else(|_| Log::open(dir, index + 1))?;
    let mut tail = Tail {
        log,
        index,
        entries: VecDeque::new(),
        committed: 0,
        term: 0,
        membership,
        owner: Owner::default(),
        state: HardState::default(),
        snapshot: None,
        gap: None,
        warnings: Vec::new(),
    };
    progress.begin("reading etcd's log", tail.log.bytes());
    let mut last = tail.log.index_before_last();
    let Tail { log, entries, term, owner, state, snapshot, gap, warnings, .. } = &mut tail;
    let torn = log.each(|place, kind, data| {
        match kind {
            Kind::Entry => {
                let entry = decode(log, place, data)?;
                last = entry.index();
                if last <= index {
                    changes.note(&entry, place);
                }
                if last == index {
                    *term = entry.term();
                }
                // An entry overwrites those behind it, which were not committed.
                let position = entry.index().saturating_sub(index + 1).min(entries.len() as u64);
                entries.truncate(position as usize);
                if entry.index() > index + 1 + position {
                    let detail = format!("entry {} follows entry {}", entry.index(), index + position);
                    gap.get_or_insert_with(|| log.damaged(place, detail));
                } else if entry.index() > index {
                    entries.push_back((place, entry.is_change()));
                }
            }
            Kind::State => {
                *state = HardState::decode(data).map_err(|error| log.damaged(place, error.to_string()))?;
            }
            Kind::Snapshot => {
                let found = Snapshot::decode(data).map_err(|error| log.damaged(place, error.to_string()))?;
                *snapshot = (*snapshot).max(found.index);
                last = last.max(found.index());
                if found.index() == index {
                    *term = found.term();
                }
            }
            Kind::Metadata => {
                *owner = Owner::decode(data).map_err(|error| log.damaged(place, error.to_string()))?;
            }
            Kind::Checksum => {}
        }
        progress.at(log.bytes_before(place))
    })?;
    // Both come behind the entries: what ends before them has lost some that clients were told of.
    let commit = state.commit();
    let wanted = index.max(commit);
    if last < wanted {
        let detail =
            format!("the log ends with entry {last}, but entry {wanted} was committed: what follows it is lost");
        return Err(match torn {
            Some(Torn { path, offset }) => ImportError::Wal { path, offset, detail },
            None => ImportError::WalDir { path: dir.into(), detail },
        });
    }
    if let Some(Torn { path, offset }) = torn {
        warnings.push(format!(
            "{}: the log ends in a record at byte {offset} that etcd had not finished to write: nobody was told of it",
            path.display()
        ));
    }
    if changes.read_to < index {
        tail.membership = Membership::of_database(database);
    } else {
        for (_, place) in changes.found {
            follow(&mut tail.membership, &tail.log, place, database)?;
        }
    }
    while let Some(&(place, is_change)) = tail.entries.get(tail.committed)
        && (index + (tail.committed as u64) < commit || tail.membership.has_one_voter())
    {
        if is_change {
            follow(&mut tail.membership, &tail.log, place, database)?;
        }
        tail.committed += 1;
    }
    Ok(tail)
}

/// The changes of members between a snapshot file and the end of the database.
struct Changes {
    /// The snapshot's index.
    after: u64,
    /// The log has all entries from there up to this one.
    read_to: u64,
    found: Vec<(u64, Place)>,
}

impl Changes {
    /// Like the log, forgets what an entry overwrites.
    fn note(&mut self, entry: &Entry, place: Place) {
        let index = entry.index();
        if index > self.read_to + 1 {
            return;
        }
        self.read_to = index.max(self.after);
        self.found.truncate(self.found.partition_point(|(earlier, _)| *earlier < index));
        if index > self.after && entry.is_change() {
            self.found.push((index, place));
        }
    }
}

fn follow(membership: &mut Membership, log: &Log, place: Place, database: &Described) -> Result<(), ImportError> {
    let entry = decode(log, place, log.read(place)?)?;
    let followed = membership.follow(entry.index(), entry.data.unwrap_or_default(), database);
    followed.map(drop).map_err(|error| log.damaged(place, format!("a change of members: {error}")))
}

pub fn decode(log: &Log, place: Place, data: Bytes) -> Result<Entry, ImportError> {
    Entry::decode(data).map_err(|error| log.damaged(place, format!("an entry does not decode: {error}")))
}
