//! Tells apart the clusters that restores have made of one, which all have its identity and keys.

/// A restore stores it with the state, so all servers of a cluster have the same. The default is a founded cluster's.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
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

/// What a server knows of its cluster's origin, and tells the other servers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Descent {
    /// The Unix time of the last recovery or restore.
    pub generation: i64,
    pub lineage: Lineage,
    pub is_promoted: bool,
}

/// What a server with the same keys is to this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    Peer,
    /// A trial, the original of this trial, or a former server.
    Separate,
    /// It was recovered or restored in place without this server, at this Unix time.
    Recovered {
        at: i64,
    },
    /// It is a replacement or a promoted trial.
    Replacement,
}

impl Descent {
    /// A promoted trial is none any more.
    pub fn is_trial(&self) -> bool {
        self.lineage.branch().is_some() && !self.is_promoted
    }

    pub fn relation_to(&self, own: &Self) -> Relation {
        let trials = &self.lineage.trials;
        let is_descendant = trials.len() > own.lineage.trials.len() && trials.starts_with(&own.lineage.trials);
        if self.generation == own.generation {
            Relation::Peer
        } else if self.generation > own.generation && self.is_promoted && is_descendant {
            Relation::Replacement
        } else if self.generation < own.generation || self.lineage.branch() != own.lineage.branch() {
            Relation::Separate
        } else if own.lineage.is_replaced_by(self.lineage.epoch) {
            Relation::Replacement
        } else {
            Relation::Recovered { at: self.generation }
        }
    }

    /// Whether one of the two servers was recovered or restored to take the other's place, which a trial is not.
    pub fn is_rival_of(&self, own: &Self) -> bool {
        match self.relation_to(own) {
            Relation::Peer => false,
            Relation::Recovered { .. } | Relation::Replacement => true,
            Relation::Separate => {
                let trials = &self.lineage.trials;
                let has_replaced = own.is_promoted && own.lineage.trials.starts_with(trials);
                own.lineage.trials == *trials || has_replaced || !(self.is_trial() || own.is_trial())
            }
        }
    }
}

impl Relation {
    /// Whether this server stops for the other one. `served_at` is when it last had a majority, in Unix seconds.
    pub fn displaces(self, served_at: Option<i64>) -> bool {
        match self {
            Self::Peer | Self::Separate => false,
            Self::Recovered { at } => served_at <= Some(at),
            Self::Replacement => true,
        }
    }
}
