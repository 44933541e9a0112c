//! Tells a cluster's own generations from those of another cluster that was restored from the same backups.

use serde::{Deserialize, Serialize};

use crate::generation::{Generation, Id};

/// What a volume knows about its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Origin {
    /// The ids of the runs of `rudder restore` that the cluster comes from, oldest first.
    pub restores: Vec<i64>,
    /// Whether one of them was a trial.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_trial: bool,
    /// The highest [`Mark::generation`] that release 0.4 has recorded.
    pub generation: u64,
}

/// What release 0.4 has written into an extended attribute of a volume's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Mark {
    /// The last restore of the cluster that has written the directory from a backup.
    pub restore: Option<i64>,
    /// How often the volume had been written from a backup by then.
    pub generation: u64,
}

impl Origin {
    /// A generation of this cluster, as yet without ancestors.
    pub fn new_generation(&self, id: Id) -> Generation {
        Generation { id, restore: self.restores.last().copied(), is_trial: self.is_trial, ..Generation::default() }
    }

    /// Whether this cluster has made the generation, or one that it comes from.
    pub fn owns(&self, generation: &Generation) -> bool {
        generation.restore.is_none_or(|id| self.restores.contains(&id))
    }

    /// Whether a trial has made it, from which this cluster does not come. Its writes are not the claim's.
    pub fn ignores(&self, generation: &Generation) -> bool {
        generation.is_trial && !self.owns(generation)
    }

    /// Whether release 0.4 would have used a directory with this mark.
    pub(crate) fn accepts(&self, mark: Mark) -> bool {
        mark.restore.is_none_or(|id| self.restores.contains(&id)) && mark.generation >= self.generation
    }
}
