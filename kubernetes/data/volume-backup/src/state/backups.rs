//! What a volume records about its backups.

use node_agent::volumes::protocol::Consistency;
use serde::{Deserialize, Serialize};

/// How much of a node's error is kept.
const ERROR_CHARS_MAX: usize = 1000;
/// How many of a node's paths are kept.
const SET_ASIDE_MAX: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Backups {
    /// The repository's id. The endpoint sets it with [`Volume::set_repository`] before it hands out a task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<LastCopy>,
    /// The token of the backup that is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
    /// The volumes of the latest request, if it was for several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set: Option<Set>,
    /// Whether that request is for this volume alone because too many share its pods.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_set_too_large: bool,
    /// Whether the schedule made that request.
    pub is_scheduled: bool,
    /// Whether a command's backup, or the first copy of a move, waits for its turn among the replicas. Only the
    /// controller gives turns, so two commands cannot both take one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_queued: bool,
    /// When the latest backup was requested or the volume came to its node, in seconds since the epoch.
    pub requested_at: i64,
    /// Why the latest backup failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether it held the pods up until a time limit, or filled the target. Such a backup is not tried again early.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_stalled: bool,
    /// Whether a restore has replaced the data, or damage was found, since the latest backup was requested.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_outdated: bool,
    /// What the node of the last backup or restore has reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set_aside: Option<SetAside>,
    /// Whether the claim has opted out of the schedule. The controller copies that from its annotation.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_excluded: bool,
    /// The files that the last restore has given incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incomplete: Option<String>,
    pub read_back: ReadBack,
}

/// The state of the [daily check](crate::read_back). Times are in seconds since the epoch, and 0 is never.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReadBack {
    pub tried: i64,
    pub succeeded: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_pack: Option<restic::Id>,
    /// `rudder backup verify` or a restore has failed on the repository, and no pass has read all of it since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_requested: bool,
    /// It stays until a backup that was requested afterwards has succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
}

impl ReadBack {
    /// Asks for a pass over the whole repository. `damage` is what is known to be wrong already.
    pub fn request(&mut self, damage: Option<&str>) {
        (self.is_requested, self.tried) = (true, 0);
        self.damage = damage.map(printable).or(self.damage.take());
    }
}

/// Directories that a restore or a move has replaced. Only the user removes them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAside {
    pub node: String,
    pub paths: Vec<String>,
}

impl SetAside {
    /// `None` without paths. The last ones are the newest.
    pub fn new(node: &str, paths: &[String]) -> Option<Self> {
        let paths: Vec<String> = paths.iter().rev().take(SET_ASIDE_MAX).map(|path| printable(path)).collect();
        (!paths.is_empty()).then(|| Self { node: node.to_owned(), paths })
    }
}

impl std::fmt::Display for SetAside {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let paths = self.paths.join(", ");
        write!(f, "node {} has former data of this claim, which stays in {paths} until you remove it", self.node)
    }
}

/// Volumes that are [copied at one moment](crate::sets).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Set {
    pub request: String,
    pub volumes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastCopy {
    pub snapshot: String,
    /// When it was reported, in seconds since the epoch by the server's clock.
    pub time: i64,
    /// The moment that it shows: by the node's clock, but between the request and the report.
    pub moment: Option<i64>,
    pub bytes: u64,
    pub consistency: Consistency,
    pub node: String,
    /// Whether it has another moment than the copies of the volumes that share a pod with it.
    #[serde(default, rename = "isSeparate", skip_serializing_if = "std::ops::Not::not")]
    pub is_separate: bool,
    /// Why its pods were not kept as still as they have asked for, so that it may be inconsistent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub doubt: Option<String>,
}

/// A node's text, as it is kept and shown.
pub fn printable(text: &str) -> String {
    text.chars().take(ERROR_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
