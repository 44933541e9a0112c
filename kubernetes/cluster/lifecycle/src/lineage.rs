//! Tells apart the clusters that restores have made of one, which all have its identity and keys.

/// A restore stores it with the state, so all servers of a cluster have the same. The default is a founded cluster's.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(default))]
pub struct Lineage {
    /// The ids of the trial restores that this cluster descends from, oldest first. The last one names its *branch* of
    /// the backup target. It writes only there, and only reads the branches before.
    pub trials: Vec<String>,
    /// Grows with each replacement.
    pub epoch: i64,
}

impl Lineage {
    /// `None` for the original's.
    pub fn branch(&self) -> Option<&str> {
        self.trials.last().map(String::as_str)
    }

    /// The branches that it only reads, newest first.
    pub fn inherited(&self) -> impl Iterator<Item = Option<&str>> {
        let all = std::iter::once(None).chain(self.trials.iter().map(|id| Some(id.as_str())));
        all.rev().skip(1)
    }

    /// `stated` is the epoch that the last replacement has recorded in this cluster's branch.
    pub fn is_replaced_by(&self, stated: i64) -> bool {
        stated > self.epoch
    }
}
