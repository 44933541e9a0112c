//! The identity of one version of a volume's data.

use std::{collections::BTreeSet, fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

const ID_DIGITS: usize = 12;

/// Names a generation among those of its volume.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Id(u64);

#[derive(Debug, thiserror::Error)]
#[error("a generation has {ID_DIGITS} hexadecimal digits, as `rudder volume list` prints them")]
pub struct BadId;

impl Id {
    pub fn random() -> Self {
        Self::from(rand::random::<u64>())
    }

    /// An id that a node gives by itself. It does not depend on a write, which may fail or be interrupted.
    pub(crate) fn derive(parts: &[&str]) -> Self {
        let hash = Sha256::digest(parts.join("\0"));
        Self::from(hash.iter().take(8).fold(0, |all, byte| all << 8 | u64::from(*byte)))
    }
}

impl From<u64> for Id {
    fn from(bits: u64) -> Self {
        Self(bits & ((1 << (4 * ID_DIGITS)) - 1))
    }
}

impl FromStr for Id {
    type Err = BadId;

    fn from_str(text: &str) -> Result<Self, BadId> {
        u64::from_str_radix(text, 16).ok().filter(|_| text.len() == ID_DIGITS).map(Self).ok_or(BadId)
    }
}

impl TryFrom<String> for Id {
    type Error = BadId;

    fn try_from(text: String) -> Result<Self, BadId> {
        text.parse()
    }
}

impl From<Id> for String {
    fn from(id: Id) -> Self {
        id.to_string()
    }
}

impl fmt::Display for Id {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:0ID_DIGITS$x}", self.0)
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

/// A generation *supersedes* all that it continues or replaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Generation {
    pub id: Id,
    /// The ancestors whose writes it has, as after a move.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub continues: BTreeSet<Id>,
    /// The generations that were given up for it, as in a restore.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub replaces: BTreeSet<Id>,
    /// The snapshot from which it, or the first one that it continues, was restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The last of the [restores](crate::origin::Origin::restores) of the cluster that has made it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<i64>,
    /// Whether that cluster began as a trial.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_trial: bool,
}

/// A generation, and the node that has it or was to get it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Located {
    #[serde(flatten)]
    pub generation: Generation,
    pub node: String,
}

impl Generation {
    /// The generation with which a volume begins on a node, in any release. The volume's name is random, so its id is.
    pub fn first(volume: &str, node: &str) -> Self {
        Self { id: Id::derive(&[volume, node]), ..Self::default() }
    }

    pub fn has_ancestors(&self) -> bool {
        !self.continues.is_empty() || !self.replaces.is_empty()
    }

    pub fn supersedes(&self, id: Id) -> bool {
        self.continues.contains(&id) || self.replaces.contains(&id)
    }

    /// Its own id, and those that it supersedes.
    fn family(&self) -> impl Iterator<Item = Id> {
        self.continues.iter().chain(&self.replaces).copied().chain([self.id])
    }

    pub(crate) fn is_related_to(&self, other: &Self) -> bool {
        self.family().any(|id| id == other.id || other.supersedes(id))
    }

    /// Gives up `other`, and all that this supersedes.
    pub fn replace(&mut self, other: &Self) {
        self.replaces.extend(other.family().filter(|id| *id != self.id && !self.continues.contains(id)));
    }

    /// Takes over the data of `other`.
    pub fn inherit(&mut self, other: &Self) {
        self.continues.extend(other.continues.iter().copied().chain([other.id]));
        self.replaces.retain(|id| !self.continues.contains(id));
        self.replace(other);
        self.backup.clone_from(&other.backup);
    }
}
