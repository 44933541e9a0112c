//! What a volume records about its backups.

use serde::{Deserialize, Serialize};

use crate::{printable, task::Consistency};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Backups {
    /// The repository's id. The endpoint sets it with [`super::Volume::set_repository`] before it hands out a task.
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
    /// Whether it has filled the target. Such a backup is not tried again early.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_stalled: bool,
    /// Whether a restore has replaced the data, or damage was found, since the latest backup was requested.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_outdated: bool,
    /// Whether the claim has opted out of the schedule. The controller copies that from its annotation.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_excluded: bool,
    /// The files that the last restore has given incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incomplete: Option<String>,
    pub read_back: ReadBack,
}

/// The state of the daily check. Times are in seconds since the epoch, and 0 is never.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ReadBack {
    pub tried: i64,
    pub succeeded: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_pack: Option<String>,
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

/// Volumes that are copied at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Set {
    pub request: String,
    pub volumes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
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
