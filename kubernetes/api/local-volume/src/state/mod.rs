//! What the store says about a local-path volume. It is kept in annotations of the PersistentVolume.
//!
//! | file | job |
//! |---|---|
//! | `stored` | reads and writes the annotations |
//! | `transfer` | the steps by which a volume gets a new generation |
//! | `due` | a node's task, and the effect of its report |
//! | `backups` | the state of the volume's backups |
//! | `fencing` | which copy of a replicated volume may go on |
//! | `confirm` | the same after a rollback |
//!
//! Every change is [`Volume::read`], a method, [`Volume::write`], and an update with the resource version that was read.
//! A task other than a backup must come from a PersistentVolume that was just read from the API server: a cache that is
//! behind could repeat one that has been overtaken.

mod backups;
mod confirm;
mod due;
mod fencing;
mod stored;
mod transfer;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::{backups::*, confirm::Answer, due::*, stored::*, transfer::*};
use crate::{
    generation::{Generation, Id, Located},
    image::Image,
    origin::Origin,
    replicas::Replicas,
    resolve::Pointer,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Volume {
    pub name: String,
    /// The volume's path, which is the same on every node.
    pub directory: String,
    /// The namespace and the name of the claim, which may be gone.
    pub namespace: String,
    pub claim: String,
    /// The name of its StorageClass, which may be gone too.
    pub class: String,
    pub is_bound: bool,
    /// Whether its claim was deleted, and it waits for no other.
    pub is_released: bool,
    /// Whether it is released, and its data goes to the trash.
    pub is_reclaimed: bool,
    /// False until a container has had the directory. There is nothing to back up before.
    pub has_directory: bool,
    /// `None` if the claim's files are in the directory itself.
    pub image: Option<Image>,
    /// The node of the current generation. Of the two nodes of a replicated volume, it is the one that may write.
    pub home: Place,
    /// Empty unless the volume is replicated.
    pub replicas: Replicas,
    pub origin: Origin,
    pub generations: Generations,
    pub backups: Backups,
    pub transfer: Option<Transfer>,
    /// Why the last transfer was abandoned.
    pub failure: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Place {
    pub node: String,
    /// The node's [`HOSTNAME_LABEL`].
    pub hostname: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Generations {
    /// `None` stands for the [first](Generation::first) one, until its node has been seen to have its record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current: Option<Generation>,
    /// The [rivals](crate::resolve::Resolution::rivals) that have been seen. They count while their nodes are away too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rivals: Vec<Located>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<Check>,
    /// Why pods cannot start with the volume, and the way out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The superseded generations that their nodes have yet to retire.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub leftovers: Vec<Leftover>,
}

/// A state that has come back from the past may point to anything. No pod starts until the nodes have confirmed it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Check {
    /// Tells one check from the next.
    pub id: String,
    /// What the volume gets if all of its data is gone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fallback: Option<Backup>,
    pub grace: Grace,
    /// The nodes of the volume whose Node has existed since the check began. Its absence then shows a deletion.
    pub nodes: BTreeSet<String>,
}

/// For how long a volume waits for a silent node, whose data may be newer than the backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Grace {
    #[default]
    UntilDeleted,
    Seconds(u64),
    Forever,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Leftover {
    pub generation: Id,
    pub node: String,
    /// Whether a move has just copied it in full, so that it may go to the trash.
    pub is_copied: bool,
}

/// A new request id.
pub fn token() -> String {
    format!("{:016x}", rand::random::<u64>())
}

impl Volume {
    pub fn pointer(&self) -> Pointer {
        pointer(&self.name, &self.home.node, &self.generations, &self.origin)
    }

    /// The pointer as a node with a copy of a replicated volume needs it.
    pub fn pointer_on(&self, node: &str) -> Pointer {
        let mut pointer = self.pointer();
        node.clone_into(&mut pointer.to.node);
        pointer
    }

    /// The claim as a command takes it.
    pub fn argument(&self) -> String {
        format!("-n {} {}", self.namespace, self.claim)
    }

    /// Why no pod may start with the volume now.
    pub fn hold(&self) -> Option<String> {
        let Generations { rivals, check, problem, .. } = &self.generations;
        let unconfirmed = || problem.clone().unwrap_or_else(|| "the nodes are being asked for the claim's data".into());
        match self.transfer.as_ref().filter(|transfer| transfer.is_held()) {
            Some(Transfer { source: Source::Home, to, .. }) => Some(format!("it is being moved to node {}", to.node)),
            Some(Transfer { to, .. }) => Some(format!("it is being restored on node {}", to.node)),
            None => (check.is_some() || !rivals.is_empty()).then(unconfirmed),
        }
    }

    /// Records another repository, or that there is none any more. The backups of the former one are forgotten.
    pub fn set_repository(&mut self, id: Option<String>) {
        if self.backups.repository != id {
            self.backups.repository = id;
            self.backups.last = None;
            self.backups.read_back = ReadBack::default();
        }
    }

    /// The names of the other volumes that it was last to be backed up with.
    pub fn partners(&self) -> impl Iterator<Item = &String> {
        self.backups.set.iter().flat_map(|set| &set.volumes).filter(|name| **name != self.name)
    }

    /// Whether a backup that may freeze the pods is queued or under way.
    pub fn wants_copy(&self) -> bool {
        let is_first_pass = |transfer: &Transfer| transfer.source == Source::Home && transfer.phase == Phase::Preparing;
        self.backups.request.is_some() || self.transfer.as_ref().is_some_and(is_first_pass)
    }

    /// The snapshots that must not expire.
    pub fn pinned_snapshots(&self) -> impl Iterator<Item = &str> {
        let fallback = self.generations.check.as_ref().and_then(|check| check.fallback.as_ref());
        let named = [fallback.map(|backup| &backup.snapshot), self.backups.last.as_ref().map(|last| &last.snapshot)];
        named.into_iter().flatten().map(String::as_str).chain(self.transfer.as_ref().and_then(Transfer::snapshot))
    }

    pub fn request_backup(&mut self, request: String, is_scheduled: bool, now: i64) {
        self.backups.request = Some(request);
        self.backups.is_scheduled = is_scheduled;
        self.backups.requested_at = now;
        self.backups.is_outdated = false;
        self.backups.is_set_too_large = false;
        self.backups.is_queued = false;
    }

    /// Call it for a state that `rudder restore`, `member recover` or `undelete` brings back. Its work may have been done
    /// and overtaken since.
    pub fn rewind(&mut self, check: Check) {
        self.transfer = None;
        self.failure = None;
        self.backups.request = None;
        self.generations.leftovers.clear();
        self.generations.problem = None;
        self.generations.check = Some(check);
        self.doubt_replicas();
    }

    /// Points to another generation.
    pub fn point_to(&mut self, generation: Generation, home: Place) {
        self.generations
            .rivals
            .retain(|rival| rival.generation.id != generation.id && !generation.supersedes(rival.generation.id));
        self.generations.problem = None;
        self.generations.current = Some(generation);
        self.home = home;
        self.has_directory = true;
        // The newest backup would otherwise stay that of another generation.
        self.backups.is_outdated = true;
    }
}

fn pointer(volume: &str, node: &str, generations: &Generations, origin: &Origin) -> Pointer {
    let generation = generations.current.clone().unwrap_or_else(|| Generation::first(volume, node));
    let to = Located { generation, node: node.to_owned() };
    Pointer { to, is_recorded: generations.current.is_some(), origin: origin.clone() }
}
