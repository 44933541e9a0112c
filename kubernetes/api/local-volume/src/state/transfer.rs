//! A *transfer* gives a volume a new generation. A move, a restore and a choice differ only in their [`Source`].
//!
//! ```text
//! Preparing ─> Prepared ─> Stopping ─> Sealing ─> Installing ─> Installed ─> (committed)
//! ```
//!
//! The pods run while the bulk of the data is uploaded or downloaded. From `Stopping` on the volume is *held*: no pod
//! starts with it. The store points to the former generation until the commit, so any earlier step can be abandoned.
//! Nodes' reports end the phases that have a task, and the servers' controller ends the others.

use serde::{Deserialize, Serialize};

use super::{Leftover, Place, Volume};
use crate::{
    generation::{Generation, Id},
    held::{Directory, Held},
};

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Transfer {
    /// The new generation. Nodes add to its ancestry.
    pub generation: Generation,
    pub source: Source,
    pub to: Place,
    pub phase: Phase,
    /// The other volumes of the same command, whose new generations have the same id. All arrive, or none does.
    pub with: Vec<String>,
    /// Whether the pods are evicted. Without that the volume's path must be vacant.
    pub stops_pods: bool,
    /// Whether the controller has begun it, and not a person. It is then never given up for its failures.
    pub is_automatic: bool,
    /// Whether it only gives the current generation a new id.
    pub is_renewal: bool,
    /// Whether it goes on if its download finds the backup damaged.
    pub allows_incomplete: bool,
    /// The files that the download lacks.
    pub lost: Option<String>,
    /// The last backup of a move.
    pub copy: Option<String>,
    /// The failed attempts in this phase.
    pub failures: u32,
    /// Why the last attempt failed. There is no task until the controller clears it.
    pub error: Option<String>,
    /// What the controller waits for.
    pub note: Option<String>,
    pub is_cancelled: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Source {
    /// The current generation, through a backup.
    Home,
    Backup(Backup),
    /// A directory that the target node has.
    Existing(Directory),
    Empty,
}

/// A snapshot in a repository. Both ids are in hexadecimal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Backup {
    /// The volume that has the repository. It is another one for a restore into a new claim.
    pub volume: String,
    pub repository: String,
    pub snapshot: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// The first backup of a move, or the download of a restore.
    Preparing,
    Prepared,
    /// `pods` has the uids of those that may have the volume, once they are listed. Later pods cannot start.
    Stopping {
        pods: Option<Vec<String>>,
    },
    Sealing,
    Installing,
    Installed,
}

impl Source {
    /// Whether it is the directory of this generation.
    pub fn is(&self, held: &Held) -> bool {
        held.directory().is_some_and(|directory| *self == Self::Existing(directory))
    }
}

impl Transfer {
    /// A transfer for this volume. The new generation supersedes all that the store knows of.
    pub fn new(volume: &Volume, id: Id, source: Source, to: Place) -> Self {
        let mut generation = volume.origin.new_generation(id);
        generation.replace(&volume.pointer().to.generation);
        volume.generations.rivals.iter().for_each(|rival| generation.replace(&rival.generation));
        if let Source::Backup(backup) = &source {
            generation.backup = Some(backup.snapshot.clone());
        }
        let phase = if matches!(source, Source::Home | Source::Backup(_)) { Phase::Preparing } else { Phase::Prepared };
        Self {
            generation,
            source,
            to,
            phase,
            with: Vec::new(),
            stops_pods: true,
            is_automatic: false,
            is_renewal: false,
            allows_incomplete: false,
            lost: None,
            copy: None,
            failures: 0,
            error: None,
            note: None,
            is_cancelled: false,
        }
    }

    pub fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.failures = 0;
        self.error = None;
        self.note = None;
    }

    pub fn is_held(&self) -> bool {
        self.phase > Phase::Prepared
    }

    /// The snapshot that the target gets.
    pub fn snapshot(&self) -> Option<&str> {
        if let Source::Backup(backup) = &self.source { Some(&backup.snapshot) } else { self.copy.as_deref() }
    }
}

impl Volume {
    /// A transfer that is under way is abandoned.
    pub fn begin(&mut self, mut transfer: Transfer) {
        self.abandon(String::new());
        transfer.generation.replace(&self.pointer().to.generation);
        match &transfer.source {
            Source::Backup(backup) if backup.volume == self.name => {
                self.set_repository(Some(backup.repository.clone()))
            }
            Source::Existing(chosen) => self.generations.leftovers.retain(|one| one.generation != chosen.generation),
            _ => {}
        }
        // The kubelet must not create an empty directory in the place of the one that is restored.
        self.has_directory = true;
        self.failure = None;
        self.transfer = Some(transfer);
    }

    /// Ends the transfer with its generation as the volume's.
    pub fn commit(&mut self) {
        let Some(transfer) = self.transfer.take() else { return };
        let former = self.pointer().to;
        let is_copied = transfer.source == Source::Home;
        if former.node != transfer.to.node {
            self.generations.leftovers.push(Leftover {
                generation: former.generation.id,
                node: former.node.clone(),
                is_copied,
            });
        }
        self.point_to(transfer.generation, transfer.to);
        let is_same_image = matches!(transfer.source, Source::Existing(chosen) if self.is_current_copy(chosen.stamp));
        // A person who chooses an unverified copy gives up the other one.
        let ends_doubt = !transfer.is_automatic && self.replicas.is_unverified_on(&self.home.node);
        if self.is_replicated() && (!is_same_image || ends_doubt) {
            self.start_replicas(&former.node, is_copied);
        }
        self.generations.check = None;
        self.backups.incomplete = transfer.lost;
    }

    /// Ends the transfer with the volume where it was.
    pub fn abandon(&mut self, reason: String) {
        let Some(transfer) = self.transfer.take() else { return };
        // A node may have sealed or installed something. This voids the seal. A renewed generation may have its new id by
        // now, so its seal stays valid.
        if transfer.phase >= Phase::Sealing && !transfer.is_renewal {
            let mut current = self.pointer().to.generation;
            current.replaces.insert(transfer.generation.id);
            self.generations.current = Some(current);
            self.backups.is_outdated = true;
        }
        self.failure = Some(reason).filter(|_| !transfer.is_automatic || transfer.is_cancelled);
    }
}
