//! A member that is started on etcd's data directory goes on with it, as the member it was.
//!
//! ```text
//! <data-dir>/member/snap, wal      etcd's: read, and left as they are
//! <data-dir>/pintle/member/…       Pintle's, from then on; "taken-over" in it says from where
//! ```
//! Where neither has a `--data-dir`, these are `<name>.etcd` and `<name>.pintle`. With a `--wal-dir` Pintle's log is in a
//! folder `pintle` there.
//!
//! Members of etcd and of Pintle do not speak with each other. Still a cluster's members can be exchanged one after the
//! other: each takes over its part of etcd's Raft with its data, which is its id, its vote, its place in the log, and the
//! entries that it has and does not know to be committed. Any majority of Pintle's members thereby has one that knows
//! whatever a majority of etcd's had acknowledged, and is elected, as after a restart of all.

use std::{
    fs::{self, File},
    io::Read as _,
    path::{Path, PathBuf},
};

use proto::{ClusterId, MemberId};
use raft::restored::Beginning;

use super::{
    ImportError, Options, Progress, Target, V2Data, attributes, etcd_ran, replay,
    source::{Followed, Source},
};
use crate::identity::Identity;

/// Pintle's folder in a directory of etcd's.
const OWN: &str = "pintle";
const RECORD: &str = "taken-over";
/// bbolt's two first pages, of which each write changes one, are in these bytes on every machine.
const STAMP_BYTES: u64 = 256 << 10;

/// Where a member's data is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The member's.
    pub name: String,
    pub data_dir: PathBuf,
    pub wal_dir: PathBuf,
}

/// Where Pintle's data is, if a member whose data should be in `place` has taken it over from etcd. Makes it first, where
/// there is data of etcd's and none of Pintle's; `begins` is called before that. Blocks.
pub fn take_over(
    place: &Place,
    v2_data: V2Data,
    begins: impl FnOnce(),
    progress: &Progress,
) -> Result<Option<Place>, ImportError> {
    let inside = place.data_dir.join(OWN);
    let is_default = place.is_default();
    let beside = place.etcds_default();
    if let Some(own) = resume(place, &inside, Some(&place.data_dir))? {
        return Ok(Some(own));
    }
    if let Some(own) = resume(place, &place.data_dir, None)? {
        if is_default {
            refuse_restored(&beside, &own.data_dir)?;
        }
        return Ok(Some(own));
    }
    let has_member = place.data_dir.join("member").exists();
    if is_default && has_member && ["member", OWN].iter().any(|name| beside.join(name).exists()) {
        tracing::warn!(
            "using the data in {}, and not that in {}; to use that, name it with --data-dir",
            place.data_dir.display(),
            beside.display()
        );
    }
    // `other` is where etcd's directory was taken over to if an earlier start differed in giving --data-dir.
    let (etcd, own, other) = if place.data_dir.join("member").join("identity").exists() {
        return Ok(None);
    } else if is_etcds(&place.data_dir) {
        (&place.data_dir, inside, sibling(&place.data_dir, "etcd", "pintle"))
    } else if is_default && !has_member {
        (&beside, place.data_dir.clone(), Some(beside.join(OWN)))
    } else {
        return Ok(None);
    };
    if let Some(own) = other.map(|other| resume(place, &other, Some(etcd))).transpose()?.flatten() {
        tracing::warn!("{} was taken over into {} before; going on with that", etcd.display(), own.data_dir.display());
        return Ok(Some(own));
    }
    if !is_etcds(etcd) {
        // `etcdutl snapshot restore` makes Pintle's data under etcd's default name.
        let wal_dir = place.own_wal_dir().unwrap_or_else(|| etcd.join("member").join("wal"));
        let is_restored = etcd.join("member").join("identity").exists();
        return Ok(is_restored.then(|| Place { name: place.name.clone(), data_dir: etcd.clone(), wal_dir }));
    }
    begins();
    take(etcd, place, place.moved_to(own), v2_data, progress).map(Some)
}

/// The member's place if `data_dir` was made by a take-over. `etcd` is etcd's data directory, where the caller knows it.
///
/// # Errors
/// When etcd has run there since, and has data, or a snapshot was restored there.
fn resume(place: &Place, data_dir: &Path, etcd: Option<&Path>) -> Result<Option<Place>, ImportError> {
    let Some(record) = Record::read(data_dir)? else { return Ok(None) };
    if let Some(etcd) = etcd {
        refuse_restored(etcd, data_dir)?;
    }
    let etcd = etcd.map(PathBuf::from).or_else(|| record.find_etcd(data_dir));
    if let Some(etcd) = etcd.filter(|etcd| is_etcds(etcd))
        && Record::of(&etcd)?.stamp != record.stamp
    {
        let member = etcd.join("member");
        if etcd_ran::holds_writes(&member.join("snap"), &place.own_wal_dir().unwrap_or_else(|| member.join("wal")))? {
            return Err(ImportError::EtcdCameBack { etcd, pintle: data_dir.into() });
        }
        tracing::warn!(
            "etcd has run on {} since the take-over, but etcd's store is empty; going on with the data in {}",
            etcd.display(),
            data_dir.display()
        );
    }
    Ok(Some(place.moved_to(data_dir.into())))
}

/// Runbooks restore a snapshot by replacing `member/`, which after a take-over is not where the data is. Either may be the
/// newer one: earlier releases went on with the data of the take-over.
fn refuse_restored(etcd: &Path, taken_over: &Path) -> Result<(), ImportError> {
    let member = etcd.join("member");
    if !member.join("identity").exists() {
        return Ok(());
    }
    let detail = format!(
        "this is the data of a restored member, but {0} has the data that Pintle took over from etcd and has used since. \
         To serve the restored data, move {0} away and start with --data-dir={1}; to go on as before, move {2} away. \
         Keep what you move",
        taken_over.display(),
        etcd.display(),
        member.display()
    );
    Err(ImportError::refused(&member, detail))
}

/// `<name>.<to>`, for a directory `<name>.<from>`.
fn sibling(dir: &Path, from: &str, to: &str) -> Option<PathBuf> {
    (dir.extension()? == from).then(|| dir.with_extension(to))
}

fn is_taken_over(data_dir: &Path) -> bool {
    data_dir.join("member").join(RECORD).exists()
}

/// The data directory that etcd's was taken over into, if that is in it or beside it.
pub(super) fn taken_into(etcd: &Path) -> Option<PathBuf> {
    [Some(etcd.join(OWN)), sibling(etcd, "etcd", "pintle")].into_iter().flatten().find(|dir| is_taken_over(dir))
}

/// A warning for whoever imports etcd's files after they were taken over.
pub(super) fn newer_data(etcd: &Path) -> Option<String> {
    let own = taken_into(if etcd.ends_with("member/snap/db") { etcd.ancestors().nth(3)? } else { etcd })?;
    Some(format!("only etcd's files were imported; what Pintle wrote after its take-over is in {}", own.display()))
}

/// The `--wal-dir` of a member whose log is in `wal_dir`: after a take-over, the directory above.
pub fn configured_wal_dir<'a>(data_dir: &Path, wal_dir: &'a Path) -> &'a Path {
    wal_dir.parent().filter(|_| wal_dir.ends_with(OWN) && is_taken_over(data_dir)).unwrap_or(wal_dir)
}

fn is_etcds(data_dir: &Path) -> bool {
    data_dir.join("member").join("snap").join("db").exists()
}

impl Place {
    /// Whether a member was made here before, by Pintle or by etcd.
    pub fn has_member(&self) -> bool {
        let has_member =
            |dir: &Path| dir.join("member").join("identity").exists() || is_etcds(dir) || is_taken_over(&dir.join(OWN));
        has_member(&self.data_dir) || (self.is_default() && has_member(&self.etcds_default()))
    }

    fn is_default(&self) -> bool {
        self.data_dir == Path::new(&format!("{}.pintle", self.name))
    }

    fn etcds_default(&self) -> PathBuf {
        format!("{}.etcd", self.name).into()
    }

    /// Where the log is not in the data directory.
    fn own_wal_dir(&self) -> Option<PathBuf> {
        (self.wal_dir != self.data_dir.join("member").join("wal")).then(|| self.wal_dir.clone())
    }

    fn moved_to(&self, data_dir: PathBuf) -> Place {
        let wal_dir = self.own_wal_dir().map_or_else(|| data_dir.join("member").join("wal"), |dir| dir.join(OWN));
        Place { name: self.name.clone(), data_dir, wal_dir }
    }
}

fn take(etcd: &Path, before: &Place, own: Place, v2_data: V2Data, progress: &Progress) -> Result<Place, ImportError> {
    tracing::info!(from = %etcd.display(), to = %own.data_dir.display(), "taking over etcd's data directory");
    let options = Options { source: etcd.into(), source_wal_dir: before.own_wal_dir(), ..Options::default() };
    let source = Source::open(&options, progress)?;
    let record = Record::of(etcd)?;
    let owner = source.owner(progress)?;
    let identity = Identity {
        member: MemberId(owner.member()),
        cluster: ClusterId(owner.cluster()),
        name: own.name.clone(),
        has_log: true,
    };
    let member = identity.member;
    let target = Target::of(identity, own.data_dir.clone(), own.own_wal_dir())?;
    let mut replayed = 0;
    let settled = target.build_with_members(None, |store| {
        let filled = source.fill(store, v2_data, progress)?;
        replayed = filled.replayed;
        filled.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        record.write(store.parent().expect("the store has a folder"))?;
        let log = filled.log.expect("a data directory has a log");
        let mut published = attributes::published(&log.described, &log.tail)?;
        // This member then publishes its own again, which corrects any outdated copy that the others took over.
        published.retain(|other| other.id != member.0);
        beginning(etcd, member, log).map(|beginning| (beginning, published))
    })?;
    tracing::info!(
        revision = settled.revision,
        compacted_revision = settled.compacted,
        replayed,
        from = %etcd.display(),
        to = %own.data_dir.display(),
        "took over etcd's data directory; etcd's files are left as they are, and are not needed any more"
    );
    Ok(own)
}

/// What this member's log begins with.
fn beginning(etcd: &Path, member: MemberId, log: Followed) -> Result<Beginning, ImportError> {
    let Followed { described, tail } = log;
    let unsettled = |detail: &str| ImportError::Unsettled { path: etcd.into(), detail: detail.into() };
    if tail.has_open_change() {
        return Err(unsettled("etcd has not written down yet how its members have changed"));
    }
    let members = tail.membership.members(&described);
    if members.iter().all(|one| one.id != member || one.peer_urls.is_empty()) {
        return Err(unsettled("etcd has not written down yet that this member is one of the cluster's"));
    }
    if tail.membership.is_copy && tail.membership.has_learners() {
        let detail = "etcd's newest snapshot file is missing or damaged, and its database does not say for sure which \
                      members are learners; put the file back, or replace this member while etcd runs on the others";
        return Err(ImportError::refused(&etcd.join("member").join("snap"), detail));
    }
    let mut index = described.index;
    let mut term = tail.term.max(described.term);
    if let Some(last) = tail.entries().last() {
        let last = last?;
        (index, term) = (last.index(), last.term());
    }
    if index == 0 || term == 0 {
        return Err(unsettled("etcd's log does not say in which term it stands"));
    }
    let entries = tail.uncommitted().map(|entry| replay::to_logged(&entry?)).collect::<Result<Vec<_>, _>>()?;
    let newest = entries.last().map_or(term, |last| last.term);
    let vote = match (tail.state.term(), tail.state.vote()) {
        (promised, 0) => (promised.max(newest), member),
        (promised, to) => (promised.max(newest), MemberId(to)),
    };
    Ok(Beginning::going_on((index, term), &members, tail.membership.removed(), vote, entries)?)
}

/// What was taken over, so that it is noticed when etcd goes on with it.
struct Record {
    etcd: PathBuf,
    stamp: u32,
}

impl Record {
    fn of(etcd: &Path) -> Result<Record, ImportError> {
        let path = etcd.join("member").join("snap").join("db");
        let mut begin = Vec::new();
        let read = File::open(&path).and_then(|file| file.take(STAMP_BYTES).read_to_end(&mut begin));
        read.map_err(|error| ImportError::io(&path, error))?;
        let etcd = etcd.canonicalize().map_err(|error| ImportError::io(etcd, error))?;
        Ok(Record { etcd, stamp: crc32c::crc32c(&begin) })
    }

    /// None where Pintle's data did not come from etcd.
    fn read(data_dir: &Path) -> Result<Option<Record>, ImportError> {
        let path = data_dir.join("member").join(RECORD);
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            text => text.map_err(|error| ImportError::io(&path, error))?,
        };
        let parsed = text
            .trim_end()
            .split_once(' ')
            .and_then(|(stamp, etcd)| Some(Record { stamp: u32::from_str_radix(stamp, 16).ok()?, etcd: etcd.into() }));
        let damaged = || ImportError::io(&path, std::io::Error::other("the file does not say what was taken over"));
        parsed.map(Some).ok_or_else(damaged)
    }

    fn write(&self, member: &Path) -> Result<(), ImportError> {
        let path = member.join(RECORD);
        let write = || {
            fs::write(&path, format!("{:08x} {}\n", self.stamp, self.etcd.display()))?;
            File::open(&path)?.sync_all()
        };
        write().map_err(|error| ImportError::io(&path, error))
    }

    /// etcd's data directory, for Pintle's in `data_dir`. The two are usually moved or copied together, so the recorded
    /// path counts only when Pintle's has left it alone.
    fn find_etcd(&self, data_dir: &Path) -> Option<PathBuf> {
        let above = data_dir.parent().filter(|_| data_dir.ends_with(OWN)).map(|above| Path::new(".").join(above));
        let near = above.or_else(|| sibling(data_dir, "pintle", "etcd")).filter(|etcd| is_etcds(etcd));
        let is_other = |own: PathBuf| own.canonicalize().ok() != data_dir.canonicalize().ok();
        near.or_else(|| (!taken_into(&self.etcd).is_some_and(is_other)).then(|| self.etcd.clone()))
    }
}
