//! Back to a state that a backup covers: a full backup, and what the log holds behind it applied by the store's own code.
//!
//! The store stops at the first entry that brings it to the revision asked for, or before the first one that was applied
//! after the time asked for. A transaction is one entry and one revision, so there is never half of one. One entry may
//! make several revisions only when it ends several leases; then it is cut to the leases that make the revision.

use std::{
    cell::RefCell,
    path::{Path, PathBuf},
    sync::Arc,
};

use prost::Message as _;
use proto::{
    LeaseId,
    command::{AuthInfo, Command, LeaseExpire, command::Op},
};
use serde::Serialize;
use storage::{Applier, Change, LogEntry, Observer, Payload, Store};

use super::{
    BackupError, Time,
    base::base_name,
    catalog::{Catalog, Choice, Goal, Point, Segment},
    segment::{self, Entry},
    unpack::{self, Fallback, describe_bypassed, describe_switch},
};
use crate::import::{ImportError, Membership, Progress, Target};

/// Entries applied in one write, at most, and the bytes of them.
const BATCH_ENTRIES: usize = 512;
const BATCH_BYTES: usize = 4 << 20;

/// What is asked for.
#[derive(Debug)]
pub struct Request {
    /// What `--backup-dir` names.
    pub dir: PathBuf,
    pub goal: Goal,
    /// Whose backups, where there are those of several clusters or members.
    pub cluster: Option<u64>,
    pub member: Option<u64>,
    /// Only the chain with this number is read.
    pub chain: Option<u64>,
    /// The revision grows by so much, and everything before it is compacted.
    pub bump: Option<i64>,
    /// Of the new cluster.
    pub membership: Membership,
}

/// What came of it.
#[derive(Debug, Serialize)]
pub struct Restored {
    pub data_dir: PathBuf,
    /// Ids in hexadecimal.
    pub member: String,
    pub cluster: String,
    pub revision: i64,
    pub compacted: i64,
    /// Of the newest entry in it, or of the full backup.
    pub time: Time,
    /// The full backup it began with.
    pub base: PathBuf,
    /// Entries applied behind it.
    pub replayed: u64,
    /// The damaged full backups that were passed over.
    pub warnings: Vec<String>,
}

/// Makes a data directory with the state asked for, of a member of a new cluster. When it fails nothing is left behind.
pub fn restore(request: &Request, progress: &Progress) -> Result<Restored, BackupError> {
    let target = Target::new(&request.membership)?;
    let catalog = Catalog::read(&request.dir)?;
    let choice = catalog.choose_in(request.goal, request.cluster, request.member, request.chain)?;
    let bypassed = catalog.problems.iter().filter(|problem| catalog.is_bypassed(problem));
    let warnings = Warnings(RefCell::new(bypassed.map(describe_bypassed).collect()));
    let unchanged = |_: &Store| Ok::<_, BackupError>(());
    let restored = restore_into(&target, &choice, &warnings, request.goal, request.bump, progress, unchanged)?;
    Ok(Restored { warnings: warnings.0.into_inner(), ..restored })
}

/// For backups in a directory, where there is nothing to fetch.
#[derive(Default)]
pub(super) struct Warnings(pub RefCell<Vec<String>>);

impl Fallback for Warnings {
    fn switch(&self, damage: &BackupError, next: &Choice<'_>) -> Result<(), BackupError> {
        self.0.borrow_mut().push(describe_switch(damage, next.base));
        Ok(())
    }
}

/// The same for a backup that the caller has chosen. `adjust` may read and change the state before it becomes a
/// member's. With `bump` the revision then grows by so much, and everything before it is compacted.
pub fn restore_into<E: From<BackupError> + From<ImportError>>(
    target: &Target,
    choice: &Choice<'_>,
    fallback: &dyn Fallback,
    goal: Goal,
    bump: Option<i64>,
    progress: &Progress,
    adjust: impl FnOnce(&Store) -> Result<(), E>,
) -> Result<Restored, E> {
    let mut replayed = None;
    let settled = target.build(bump, |dir| {
        let store = unpack::open(dir, choice, fallback, Arc::new(Nobody), progress)??;
        let base = choice.chain.dir.join(base_name(store.applied().index));
        replayed = Some((base, replay(&store, choice, goal, progress, &mut |_| {})?));
        adjust(&store)?;
        store.flush().map_err(BackupError::from)?;
        Ok::<_, E>(())
    })?;
    progress.end();
    let (base, (time, replayed)) = replayed.expect("a store that was built was filled");
    Ok(Restored {
        data_dir: target.data_dir.clone(),
        member: target.identity.member.to_string(),
        cluster: target.identity.cluster.to_string(),
        revision: settled.revision,
        compacted: settled.compacted,
        time,
        base,
        replayed,
        warnings: Vec::new(),
    })
}

/// Applies the log up to the goal, and passes each batch to `applied`. Returns the time of the state, and the number of
/// entries applied. The store may come from an earlier full backup than the chosen one.
pub(super) fn replay(
    store: &Store,
    choice: &Choice<'_>,
    goal: Goal,
    progress: &Progress,
    applied: &mut dyn FnMut(&[Entry]),
) -> Result<(Time, u64), BackupError> {
    let Point { index: base_index, time, .. } = choice.base.point();
    let mut replay = Replay { applier: store.applier(), store, goal, base_index, time, replayed: 0 };
    replay.run(choice, progress, applied)?;
    if let Goal::Revision(revision) = goal
        && store.revision() != revision
    {
        let detail = format!("the log ends at revision {}, before {revision}", store.revision());
        return Err(BackupError::damaged(&choice.chain.dir, 0, detail));
    }
    Ok((replay.time, replay.replayed))
}

/// Applies the log.
struct Replay<'a> {
    store: &'a Store,
    applier: Applier,
    goal: Goal,
    /// The last entry in the chosen full backup. An entry that was archived after a crash has a later time than that
    /// backup, and belongs to its state all the same.
    base_index: u64,
    time: Time,
    replayed: u64,
}

impl Replay<'_> {
    fn run(
        &mut self,
        choice: &Choice<'_>,
        progress: &Progress,
        applied: &mut dyn FnMut(&[Entry]),
    ) -> Result<(), BackupError> {
        let mut index = self.store.applied().index;
        let segments = choice.chain.segments.iter().filter(|segment| segment.manifest.last_index > index);
        let segments: Vec<&Segment> = segments.collect();
        progress.begin("applying the log", segments.iter().map(|segment| segment.manifest.bytes).sum());
        let mut done = 0;
        for segment in segments {
            let is_later = matches!(self.goal, Goal::Time(time) if segment.manifest.first_time > time)
                && segment.manifest.first_index > self.base_index;
            if self.is_done() || is_later || segment.manifest.first_index > index + 1 {
                break;
            }
            let (read, damage) = segment::read_until_damage(&segment.path, choice.chain.manifest.chain)?;
            let mut rest = &read.entries[read.entries.partition_point(|entry| entry.index <= index)..];
            while !rest.is_empty() && !self.is_done() {
                let batch = self.next_batch(rest);
                if batch == 0 {
                    return self.finish(&rest[0], &segment.path);
                }
                self.apply(&rest[..batch], &segment.path)?;
                applied(&rest[..batch]);
                index = rest[batch - 1].index;
                rest = &rest[batch..];
                let left = segment.manifest.bytes * rest.len() as u64 / read.entries.len() as u64;
                progress.at(done + segment.manifest.bytes - left)?;
            }
            if let Some(mut damage) = damage.filter(|_| !self.is_done()) {
                if let BackupError::Damaged { detail, .. } = &mut damage {
                    let revision = self.store.revision();
                    *detail = format!("{detail}\nRevision {revision} can be restored: ask for it by its number");
                }
                return Err(damage);
            }
            done += segment.manifest.bytes;
        }
        Ok(())
    }

    fn is_done(&self) -> bool {
        matches!(self.goal, Goal::Revision(revision) if self.store.revision() >= revision)
    }

    /// How many of these are applied next, up to the goal; 0 where the first one goes beyond it.
    fn next_batch(&self, entries: &[Entry]) -> usize {
        if entries[0].revision == 0 {
            return usize::from(!self.is_beyond(&entries[0]));
        }
        let (mut count, mut bytes) = (0, 0);
        for entry in entries.iter().take(BATCH_ENTRIES) {
            bytes += entry.bytes();
            if entry.revision == 0 || self.is_beyond(entry) || (count > 0 && bytes > BATCH_BYTES) {
                break;
            }
            count += 1;
            if matches!(self.goal, Goal::Revision(revision) if entry.revision == revision) {
                break;
            }
        }
        count
    }

    /// Whether the goal lies before the end of the entry. One whose revision is not known is the next to be applied.
    fn is_beyond(&self, entry: &Entry) -> bool {
        match self.goal {
            Goal::Newest => false,
            Goal::Time(time) => entry.time > time && entry.index > self.base_index,
            Goal::Revision(goal) if entry.revision != 0 => entry.revision > goal,
            Goal::Revision(goal) => {
                let ends = expiry(entry).map_or(0, |(expire, _)| expire.ids.iter().map(|id| self.makes(*id)).sum());
                self.store.revision() + ends > goal
            }
        }
    }

    /// Revisions that the end of a lease makes: one without keys makes none.
    fn makes(&self, lease: i64) -> i64 {
        i64::from(!self.store.lease_keys(LeaseId(lease)).is_empty())
    }

    /// Applies whole entries, which must lead where they led before.
    fn apply(&mut self, entries: &[Entry], path: &Path) -> Result<(), BackupError> {
        let log: Vec<LogEntry> = entries.iter().map(Entry::to_log).collect();
        self.applier.apply(&log)?;
        let last = &entries[entries.len() - 1];
        let (now, then) = (self.store.revision(), last.revision);
        if now != then && then != 0 {
            let detail =
                format!("entry {} leads to revision {now}, and led to {then} when it was archived", last.index);
            return Err(BackupError::damaged(path, 0, detail));
        }
        if last.index > self.base_index {
            self.time = self.time.max(last.time);
        }
        self.replayed += entries.len() as u64;
        Ok(())
    }

    /// Applies what of `entry` leads to the goal, which lies before its end.
    fn finish(&mut self, entry: &Entry, path: &Path) -> Result<(), BackupError> {
        let Goal::Revision(revision) = self.goal else { return Ok(()) };
        let beyond = || {
            let detail = format!("entry {} goes beyond revision {revision} at once", entry.index);
            BackupError::damaged(path, 0, detail)
        };
        let (LeaseExpire { ids, term }, auth) = expiry(entry).ok_or_else(beyond)?;
        let mut left = revision - self.store.revision();
        let wanted = ids.into_iter().take_while(|id| {
            let is_wanted = left > 0;
            left -= self.makes(*id);
            is_wanted
        });
        let op = Op::LeaseExpire(LeaseExpire { ids: wanted.collect(), term });
        let payload = Payload::Command(Command { op: Some(op), auth }.encode_to_vec().into());
        self.applier.apply(&[LogEntry { index: entry.index, term: entry.term, payload }])?;
        (self.time, self.replayed) = (self.time.max(entry.time), self.replayed + 1);
        if self.is_done() { Ok(()) } else { Err(beyond()) }
    }
}

/// The leases that an entry ends, if that is what it does.
fn expiry(entry: &Entry) -> Option<(LeaseExpire, Option<AuthInfo>)> {
    match Command::decode(entry.command.clone()?).ok()? {
        Command { op: Some(Op::LeaseExpire(expire)), auth } => Some((expire, auth)),
        _ => None,
    }
}

/// A store that is restored has nobody to tell.
pub(super) struct Nobody;

impl Observer for Nobody {
    fn applied(&self, _: Change) {}
    fn restored(&self, _: i64, _: i64) {}
}
