//! What a volume's state means for a node: its task, its access to a repository, and the effect of its report.

use super::{LastCopy, Phase, Source, Transfer, Volume};
use crate::{
    generation::Located,
    printable,
    task::{Action, BackedUp, Content, Failure, Outcome},
};

/// What a node is to do with a volume.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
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

impl Action {
    /// What the node may do with the repository.
    pub fn access(&self) -> Access {
        match self {
            Self::Backup { .. } | Self::Seal { is_copied: true, .. } => Access::Append,
            Self::Fetch { .. } | Self::Install { content: Content::Snapshot(_), .. } => Access::Read,
            _ => Access::None,
        }
    }
}

impl Volume {
    /// The nodes for which [`Self::due`] may have something.
    pub fn nodes(&self) -> impl Iterator<Item = &str> {
        let target = self.transfer.iter().map(|transfer| transfer.to.node.as_str());
        let former = self.generations.leftovers.iter().map(|leftover| leftover.node.as_str());
        target.chain(former).chain([self.home.node.as_str()])
    }

    /// The name of the volume whose repository the tasks use, and the id of that repository if it is known.
    pub fn repository(&self) -> (&str, Option<&str>) {
        match self.transfer.as_ref().map(|transfer| &transfer.source) {
            Some(Source::Backup(backup)) => (&backup.volume, Some(&backup.repository)),
            _ => (&self.name, self.backups.repository.as_deref()),
        }
    }

    /// The node's task. `trash_seconds` is `--volume-trash`.
    pub fn due(&self, node: &str, trash_seconds: u64) -> Option<Due> {
        let has_data = !self.is_replicated() || self.replicas.is_current_on(node);
        let has_turn = node == self.home.node && has_data && !self.backups.is_queued;
        let own = match &self.transfer {
            Some(transfer) => self.step(transfer, node, has_turn).map(|action| {
                let request = format!("{}-{:?}-{}", transfer.generation.id, transfer.phase, transfer.failures);
                Due { request, action, is_scheduled: false }
            }),
            None => {
                let request = self.backups.request.clone().filter(|_| has_turn && self.is_bound);
                request.map(|request| Due { request, action: Action::BACKUP, is_scheduled: self.backups.is_scheduled })
            }
        };
        // A leftover on a disk that has become read-only must not hold up the other tasks.
        own.or_else(|| {
            let leftover = self.generations.leftovers.iter().find(|leftover| leftover.node == node)?;
            let trash_seconds = leftover.is_copied.then_some(trash_seconds);
            let action = Action::Retire { generation: leftover.generation, trash_seconds };
            let due = Due { request: format!("{}-retire", leftover.generation), action, is_scheduled: false };
            // The transfer may bring the volume back to this node.
            self.transfer.is_none().then_some(due)
        })
    }

    fn step(&self, transfer: &Transfer, node: &str, has_turn: bool) -> Option<Action> {
        let is_target = node == transfer.to.node;
        let is_copied = transfer.source == Source::Home;
        let snapshot = transfer.snapshot().map(str::to_owned);
        match transfer.phase {
            _ if transfer.error.is_some() => None,
            Phase::Preparing if is_copied => has_turn.then_some(Action::BACKUP),
            Phase::Preparing if is_target => Some(Action::Fetch { snapshot: snapshot? }),
            Phase::Sealing if node == self.home.node => {
                let successor = Located { generation: transfer.generation.clone(), node: transfer.to.node.clone() };
                Some(Action::Seal { successor, is_copied })
            }
            Phase::Installing if is_target => Some(Action::Install {
                generation: transfer.generation.clone(),
                content: match transfer.source {
                    Source::Home | Source::Backup(_) => Content::Snapshot(snapshot?),
                    Source::Existing(directory) => Content::Existing(directory),
                    Source::Empty => Content::Empty,
                },
                displaces: transfer.stops_pods,
                is_automatic: transfer.is_automatic,
            }),
            _ => None,
        }
    }

    /// Records a node's report, and returns whether that changed anything. One for a task that is not due does not.
    /// The endpoint may also report a failure in the node's place, if it cannot open the repository for a task.
    pub fn report(&mut self, node: &str, request: &str, outcome: &Outcome, now: i64) -> bool {
        let Some(due) = self.due(node, 0).filter(|due| due.request == request) else { return false };
        match (&due.action, outcome) {
            (Action::Retire { generation, .. }, Outcome::Retired) => {
                self.generations
                    .leftovers
                    .retain(|other| (other.generation, other.node.as_str()) != (*generation, node));
                return true;
            }
            // The node repeats it.
            (Action::Retire { .. }, _) => return false,
            (Action::Backup { .. }, Outcome::BackedUp(backup)) if is_snapshot(&backup.snapshot) => {
                self.record_backup(node, backup, now);
                self.advance(Phase::Prepared, |_| {});
            }
            (Action::Backup { .. }, Outcome::Uploaded { .. }) if self.transfer.is_some() => {
                self.advance(Phase::Prepared, |_| {});
            }
            (Action::Fetch { .. }, Outcome::Fetched { lost }) => {
                self.advance(Phase::Prepared, |transfer| transfer.lost = lost.as_deref().map(printable));
            }
            (Action::Seal { successor: asked, is_copied }, Outcome::Sealed { successor, backup })
                if successor.id == asked.generation.id
                    && *is_copied == backup.as_ref().is_some_and(|backup| is_snapshot(&backup.snapshot)) =>
            {
                backup.iter().for_each(|backup| self.record_backup(node, backup, now));
                self.advance(Phase::Installing, |transfer| {
                    transfer.generation = successor.clone();
                    transfer.copy = backup.as_ref().map(|backup| backup.snapshot.clone());
                });
            }
            (Action::Install { generation: asked, .. }, Outcome::Installed { generation })
                if generation.id == asked.id =>
            {
                self.advance(Phase::Installed, |transfer| transfer.generation = generation.clone());
                // The node wakes the pods that wait there when this report is recorded.
                if node == self.home.node && self.transfer.as_ref().is_some_and(|transfer| transfer.with.is_empty()) {
                    self.commit();
                }
            }
            (_, Outcome::Failed { error, .. } | Outcome::Uploaded { error, .. }) => self.fail(node, error),
            _ => return false,
        }
        let is_damaged =
            matches!(outcome, Outcome::Fetched { lost: Some(_) }) || outcome.failure() == Some(Failure::Damage);
        if is_damaged && due.action.access() == Access::Read && self.repository().0 == self.name {
            self.backups.read_back.request(Some("a restore could not read all of its copy"));
        }
        self.backups.has_stalled = outcome.failure() == Some(Failure::TargetFull);
        true
    }

    fn advance(&mut self, phase: Phase, change: impl FnOnce(&mut Transfer)) {
        if let Some(transfer) = &mut self.transfer {
            change(transfer);
            transfer.enter(phase);
        }
    }

    fn record_backup(&mut self, node: &str, backup: &BackedUp, now: i64) {
        let backups = &mut self.backups;
        backups.last = Some(LastCopy {
            snapshot: backup.snapshot.clone(),
            time: now,
            moment: Some(backups.requested_at.max(backup.time).min(now)),
            bytes: backup.bytes,
            consistency: backup.consistency,
            node: node.to_owned(),
            is_separate: backup.is_separate || backups.is_set_too_large,
            doubt: backup.doubt.as_deref().map(printable),
        });
        backups.request = None;
        backups.error = None;
        if !backups.is_outdated && !backups.read_back.is_requested {
            backups.read_back.damage = None;
        }
    }

    fn fail(&mut self, node: &str, error: &str) {
        let error = Some(format!("node {node}: {}", printable(error)));
        if let Some(transfer) = &mut self.transfer {
            transfer.error = error;
            transfer.failures = transfer.failures.saturating_add(1);
        } else {
            self.backups.error = error;
            self.backups.request = None;
        }
    }
}

fn is_snapshot(id: &str) -> bool {
    id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit())
}
