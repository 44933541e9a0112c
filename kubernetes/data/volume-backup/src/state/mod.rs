//! The state of a local-path volume's backups and transfers, which is kept in annotations of its PersistentVolume, and
//! what it means for a node: its task, its access to the repository, and the effect of its report.
//!
//! A *transfer* gives the volume another directory: a move, a restore, or the recovery after `rudder restore`.
//!
//! ```text
//! move:      FirstCopy ─> Copied ─> Stopping ─> FinalCopy ─> Restoring ─> Restored ─> (none)
//! restore:                          Stopping ──────────────> Restoring ─> Restored ─> (none)
//! recovery:  Awaiting ─ node lost ─> Stopping ─────────────> Restoring ─> Restored ─> (none)
//!               └─> Returned ─> (none)
//! ```
//!
//! A recovery also goes on to `Stopping`, and stays on its node, if the volume's [`Origin`] rejects the directory there.
//!
//! From `Stopping` on the volume is *held*: no pod starts with it. It stays on its node until the last write, which ends
//! the transfer and changes the node affinity, so any earlier step can be abandoned. Nodes' reports end the phases that
//! have a task, and [`plan`](crate::plan) ends the others.
//!
//! A restore begins `Stopping` with a [`Fetch`], so the pods still run if the copy cannot be downloaded.
//!
//! Every change is [`Volume::read`], a method, [`Volume::write`], and an update with the resource version that was read.
//! A task other than a backup must come from a PersistentVolume that was just read from the API server: a cache that is
//! behind could repeat a restore or a discard that has been overtaken.

mod backups;
mod stored;

use node_agent::volumes::protocol::{Action, Existing, Failure, Origin, Outcome};
use serde::{Deserialize, Serialize};

pub use self::{backups::*, stored::*};

/// The end of the refusal of a full target. Older nodes report nothing else about it.
pub const FULL: &str = "is nearly full; free space, or lower --backup-keep";
/// For how long an older node's trash keeps what it cannot set aside: in effect, until its disk is short of space.
const SET_ASIDE_SECONDS: u64 = 100 * 365 * 86_400;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    pub name: String,
    /// The same on every node.
    pub directory: String,
    /// Those of the claim, which may be gone.
    pub namespace: String,
    pub claim: String,
    pub is_bound: bool,
    /// False until a container has had the directory. There is nothing to copy before.
    pub has_directory: bool,
    /// The node whose directory has the data.
    pub home: Place,
    /// What `rudder restore` has asked of the trash: `None` once the directory is in its place.
    pub trash_request: Option<String>,
    pub origin: Origin,
    pub backups: Backups,
    pub transfer: Option<Transfer>,
    /// Why the last transfer was abandoned.
    pub failure: Option<String>,
    pub leftovers: Vec<Leftover>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub node: String,
    /// The node's [`HOSTNAME_LABEL`].
    pub hostname: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Transfer {
    pub id: String,
    pub kind: Kind,
    pub to: Place,
    pub phase: Phase,
    /// What `to` gets. A move has it after the final copy.
    pub snapshot: Option<String>,
    /// The failed attempts in this phase.
    pub failures: u32,
    /// Why the last attempt failed. There is no task until the controller clears it.
    pub error: Option<String>,
    /// What the controller waits for.
    pub note: Option<String>,
    pub is_cancelled: bool,
    /// Whether a recovery takes the volume elsewhere once its Node is gone. That is set only for a Node that the
    /// restored state has, whose absence then shows that someone has deleted it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaves_deleted_node: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fetch: Option<Fetch>,
    /// Whether a restore goes on if its download finds the copy damaged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_incomplete: bool,
    /// The other volumes of a restore. The pods run until all are downloaded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub together: Vec<String>,
    /// That of the directory on `to`, once the node has reported it in this phase.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
}

/// The download of a restore before its pods are stopped. It is no [`Phase`], which older servers could not read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Fetch {
    /// An older node never takes it up, nor does one that asks an older server.
    Offered,
    Running,
    Done {
        lost: Option<String>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Kind {
    /// `with` names the other volumes of the same pods. They stop and arrive together.
    Move {
        with: Vec<String>,
    },
    Restore,
    /// A node whose Lease is newer than `revision` has reported since the restore. Only `--wait-for-nodes` sets
    /// `grace_seconds`, after which a node that has not counts as lost.
    Recovery {
        revision: i64,
        grace_seconds: Option<u64>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// The volume's node has not reported since the restore.
    Awaiting,
    /// It has, so the volume stays there.
    Returned,
    FirstCopy,
    Copied,
    /// `pods` has the uids of those that may have the volume, once they are listed. Later pods cannot start.
    Stopping {
        pods: Option<Vec<String>>,
    },
    FinalCopy,
    Restoring,
    Restored,
}

/// A node with a directory that is no longer the volume's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftover {
    pub node: String,
    pub request: String,
    /// Whether all of its data is on the volume's node too, as after a move. A restore leaves writes that no copy has.
    #[serde(default, rename = "isCopied", skip_serializing_if = "std::ops::Not::not")]
    pub is_copied: bool,
}

/// What a node is to do with a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Due {
    pub request: String,
    pub action: Action,
    pub is_scheduled: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    None,
    Read,
    /// Reading, and adding files.
    Append,
}

/// A new request or transfer id.
pub fn token() -> String {
    format!("{:016x}", rand::random::<u64>())
}

impl Transfer {
    pub fn new(id: String, kind: Kind, to: Place, snapshot: Option<String>) -> Self {
        let phase = match kind {
            Kind::Move { .. } => Phase::FirstCopy,
            Kind::Restore => Phase::Stopping { pods: None },
            Kind::Recovery { .. } => Phase::Awaiting,
        };
        Self {
            id,
            fetch: (kind == Kind::Restore).then_some(Fetch::Offered),
            kind,
            to,
            phase,
            snapshot,
            failures: 0,
            error: None,
            note: None,
            is_cancelled: false,
            leaves_deleted_node: false,
            allows_incomplete: false,
            together: Vec::new(),
            generation: None,
        }
    }

    pub fn enter(&mut self, phase: Phase) {
        (self.phase, self.failures, self.error, self.note) = (phase, 0, None, None);
        self.generation = None;
    }

    pub fn is_held(&self) -> bool {
        self.phase > Phase::Copied
    }

    pub fn is_fetching(&self) -> bool {
        self.phase == (Phase::Stopping { pods: None }) && matches!(self.fetch, Some(Fetch::Offered | Fetch::Running))
    }

    pub fn is_recovery(&self) -> bool {
        matches!(self.kind, Kind::Recovery { .. })
    }

    fn request(&self, step: &str) -> String {
        format!("{}-{step}-{}", self.id, self.failures)
    }
}

impl Volume {
    /// Records another repository, or that there is none any more. The copies of the former one are forgotten.
    pub fn set_repository(&mut self, id: Option<String>) {
        if self.backups.repository != id {
            (self.backups.repository, self.backups.last, self.backups.read_back) = (id, None, ReadBack::default());
        }
    }

    /// The names of the other volumes that it was last to be copied with.
    pub fn partners(&self) -> impl Iterator<Item = &String> {
        self.backups.set.iter().flat_map(|set| &set.volumes).filter(|name| **name != self.name)
    }

    /// Whether a transfer depends on the repository, so that a temporary one must stay.
    pub fn needs_repository(&self) -> bool {
        self.transfer.is_some()
    }

    /// Whether a copy that may freeze the pods is queued or under way.
    pub fn wants_copy(&self) -> bool {
        self.backups.request.is_some() || self.transfer.as_ref().is_some_and(|one| one.phase == Phase::FirstCopy)
    }

    /// The snapshot that a transfer is going to restore. It must not expire.
    pub fn pinned_snapshot(&self) -> Option<&str> {
        self.transfer.as_ref()?.snapshot.as_deref()
    }

    /// The nodes for which [`Self::due`] may have something.
    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        let target = self.transfer.iter().map(|transfer| transfer.to.node.as_str());
        target.chain(self.leftovers.iter().map(|leftover| leftover.node.as_str())).chain([self.home.node.as_str()])
    }

    /// The node's task. `trash_seconds` is `--volume-trash`.
    pub fn due(&self, node: &str, trash_seconds: u64) -> Option<Due> {
        let due = |request, action| Some(Due { request, action, is_scheduled: false });
        // A leftover goes before the volume can come back to its node.
        if let Some(leftover) = self.leftovers.iter().find(|leftover| leftover.node == node) {
            let is_copied = leftover.is_copied;
            let trash_seconds = if is_copied { trash_seconds } else { SET_ASIDE_SECONDS };
            return due(leftover.request.clone(), Action::Discard { trash_seconds, is_copied });
        }
        let is_home = node == self.home.node;
        let has_turn = is_home && !self.backups.is_queued;
        let Some(transfer) = &self.transfer else {
            let request = self.backups.request.clone().filter(|_| has_turn && self.is_bound)?;
            let action = Action::Backup { is_final: false };
            return Some(Due { request, action, is_scheduled: self.backups.is_scheduled });
        };
        let restore = |existing| {
            due(transfer.request("restore"), Action::Restore { snapshot: transfer.snapshot.clone()?, existing })
        };
        match transfer.phase {
            _ if transfer.error.is_some() => None,
            _ if transfer.is_fetching() && node == transfer.to.node => {
                due(transfer.request("fetch"), Action::Fetch { snapshot: transfer.snapshot.clone()? })
            }
            Phase::FirstCopy if has_turn => due(transfer.request("first"), Action::Backup { is_final: false }),
            Phase::FinalCopy if is_home => due(transfer.request("final"), Action::Backup { is_final: true }),
            Phase::Awaiting | Phase::Returned if is_home => restore(Existing::Keep),
            Phase::Restoring if node != transfer.to.node => None,
            // A directory of this name may be a drill's, or may have writes that no copy has.
            Phase::Restoring => restore(Existing::SetAside),
            _ => None,
        }
    }

    /// What the node may do with the volume's repository now.
    pub fn access(&self, node: &str) -> Access {
        match self.due(node, 0).map(|due| due.action) {
            Some(Action::Backup { .. }) => Access::Append,
            Some(Action::Fetch { .. } | Action::Restore { .. }) => Access::Read,
            Some(Action::Discard { .. }) | None => Access::None,
        }
    }

    /// Records a node's report, and returns whether that changed anything. One for a task that is not due does not.
    /// The endpoint may also report a failure in the node's place, if it cannot open the repository for a task.
    pub fn report(&mut self, node: &str, request: &str, outcome: &Outcome, now: i64) -> bool {
        let Some(due) = self.due(node, 0).filter(|due| due.request == request) else { return false };
        let is_download = matches!(due.action, Action::Fetch { .. } | Action::Restore { .. });
        match (due.action, outcome) {
            (Action::Discard { .. }, Outcome::Discarded) => self.leftovers.retain(|leftover| leftover.node != node),
            (
                Action::Backup { is_final },
                Outcome::BackedUp { snapshot, time, bytes, consistency, is_separate, doubt },
            ) => {
                if snapshot.len() != 64 || !snapshot.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                    return false;
                }
                let bytes = *bytes;
                let consistency = *consistency;
                let node = node.to_owned();
                let moment = Some(self.backups.requested_at.max(*time).min(now));
                let is_separate = *is_separate || self.backups.is_set_too_large;
                self.backups.last = Some(LastCopy {
                    snapshot: snapshot.clone(),
                    time: now,
                    moment,
                    bytes,
                    consistency,
                    node,
                    is_separate,
                    doubt: doubt.as_deref().map(printable),
                });
                (self.backups.request, self.backups.error) = (None, None);
                if !self.backups.is_outdated && !self.backups.read_back.is_requested {
                    self.backups.read_back.damage = None;
                }
                if let Some(transfer) = &mut self.transfer {
                    transfer.snapshot = is_final.then(|| snapshot.clone());
                    transfer.enter(if is_final { Phase::Restoring } else { Phase::Copied });
                }
            }
            (Action::Fetch { .. }, Outcome::Fetched { lost }) => {
                if let Some(transfer) = &mut self.transfer {
                    transfer.fetch = Some(Fetch::Done { lost: lost.as_deref().map(printable) });
                }
            }
            (Action::Restore { .. }, Outcome::Restored)
            | (Action::Restore { existing: Existing::Keep, .. }, Outcome::Present) => {
                self.backups.is_outdated |= matches!(outcome, Outcome::Restored);
                match &mut self.transfer {
                    Some(transfer) if transfer.to.node != self.home.node => transfer.enter(Phase::Restored),
                    // The node wakes the pods that wait there when this report is recorded.
                    _ => self.commit(),
                }
            }
            (Action::Restore { existing: Existing::Keep, .. }, Outcome::Foreign) => {
                if let Some(transfer) = &mut self.transfer {
                    // The next task needs a token of its own, or the node might go on with this one.
                    transfer.id += "-aside";
                    // The drill's pods may still run.
                    transfer.enter(Phase::Stopping { pods: None });
                }
            }
            (Action::Backup { is_final: false }, Outcome::Uploaded { .. }) if self.transfer.is_some() => {
                self.transfer.iter_mut().for_each(|transfer| transfer.enter(Phase::Copied));
            }
            (Action::Backup { .. } | Action::Fetch { .. } | Action::Restore { .. }, Outcome::Failed { error, .. })
            | (Action::Backup { .. }, Outcome::Uploaded { error, .. }) => self.fail(node, error),
            // An older node has got the task from an older server. The next attempt is a new task.
            (Action::Restore { .. }, Outcome::Present) => self.fail(node, "it has kept a directory of that name"),
            // The node repeats a discard that has failed.
            _ => return false,
        }
        if is_download && shows_damage(outcome) {
            self.backups.read_back.request(Some("a restore could not read all of its copy"));
        }
        self.backups.has_stalled = failure(outcome) == Some(Failure::TargetFull)
            || (self.backups.error.is_some() && matches!(outcome, Outcome::Uploaded { has_stalled: true, .. }));
        true
    }

    /// Records the generation from a report that [`Self::report`] has accepted. A transfer may still be abandoned, so
    /// that of its target counts only from the commit on.
    pub fn note_generation(&mut self, node: &str, generation: Option<u64>) {
        if node == self.home.node {
            self.origin.generation = self.origin.generation.max(generation.unwrap_or(0));
        } else if let Some(transfer) = &mut self.transfer {
            transfer.generation = generation;
        }
    }

    fn fail(&mut self, node: &str, error: &str) {
        let error = Some(format!("node {node}: {}", printable(error)));
        match &mut self.transfer {
            Some(transfer) => (transfer.error, transfer.failures) = (error, transfer.failures.saturating_add(1)),
            None => (self.backups.error, self.backups.request) = (error, None),
        }
    }

    pub fn request_backup(&mut self, request: String, is_scheduled: bool, now: i64) {
        (self.backups.request, self.backups.is_scheduled) = (Some(request), is_scheduled);
        (self.backups.requested_at, self.backups.is_outdated) = (now, false);
        (self.backups.is_set_too_large, self.backups.is_queued) = (false, false);
    }

    pub fn begin(&mut self, transfer: Transfer) {
        // The kubelet must not create an empty directory in the place of the one that is restored.
        (self.has_directory, self.failure, self.transfer) = (true, None, Some(transfer));
    }

    /// Ends the transfer with the target's directory as the volume's. A recovery leaves the former one where it is.
    pub fn commit(&mut self) {
        let Some(transfer) = self.transfer.take() else { return };
        let former = std::mem::replace(&mut self.home, transfer.to.clone());
        if former.node != self.home.node && !transfer.is_recovery() {
            self.leave(former.node, &transfer);
        }
        self.note_generation(&transfer.to.node, transfer.generation);
        self.trash_request = None;
        self.backups.incomplete = if let Some(Fetch::Done { lost }) = transfer.fetch { lost } else { None };
    }

    /// Ends the transfer with the volume where it was.
    pub fn abandon(&mut self, reason: String) {
        let Some(transfer) = self.transfer.take() else { return };
        // Until the target has reported, its directory may be one that it has yet to set aside.
        if transfer.phase == Phase::Restored && transfer.to.node != self.home.node && !transfer.is_recovery() {
            self.leave(transfer.to.node.clone(), &transfer);
        }
        self.failure = Some(reason);
    }

    fn leave(&mut self, node: String, transfer: &Transfer) {
        self.leftovers.retain(|leftover| leftover.node != node);
        // The target of an abandoned transfer has only what it has got from a copy.
        let is_copied = matches!(transfer.kind, Kind::Move { .. }) || node == transfer.to.node;
        self.leftovers.push(Leftover { node, request: format!("{}-discard", transfer.id), is_copied });
    }

    /// Drops all work from a state that is brought back from the past. It may have been done and overtaken since.
    pub fn forget_work(&mut self) {
        (self.transfer, self.failure, self.backups.request) = (None, None, None);
        self.leftovers.clear();
    }
}

/// The kind of a failed task. That of an older node shows only in its text.
pub fn failure(outcome: &Outcome) -> Option<Failure> {
    let Outcome::Failed { error, kind } = outcome else { return None };
    let damaged = restic::Error::Damaged(String::new()).to_string();
    Some(match kind {
        Some(kind) => *kind,
        None if error.contains(&damaged) => Failure::Damage,
        None if error.contains(FULL) => Failure::TargetFull,
        None => Failure::Other,
    })
}

fn shows_damage(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Fetched { lost: Some(_) }) || failure(outcome) == Some(Failure::Damage)
}
