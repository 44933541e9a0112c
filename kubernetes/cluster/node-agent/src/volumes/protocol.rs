//! What a node and a server exchange about copies of volumes. All requests go to the API server's port, with the node's
//! credentials.
//!
//! | request, below [`PREFIX`] | body | response |
//! |---|---|---|
//! | `POST tasks` | [`Poll`] | [`Tasks`]: at once unless [`Poll::is_current`], else at a change or after [`POLL_TIME`] |
//! | `POST reports` | [`Report`] | 2xx once it is recorded, and also if its task is no longer due |
//! | `GET repositories/VOLUME/REPOSITORY/KIND` | | a JSON array of [`File`] |
//! | `GET repositories/VOLUME/REPOSITORY/KIND/ID[?offset=N&length=N]` | | the bytes; 404 if there is no such file |
//! | `PUT repositories/VOLUME/REPOSITORY/KIND/ID` | the bytes | 2xx, also if the file is there already |
//!
//! `KIND` is `config` or the name of one of restic's directories. The `ID` of `config` is 64 zeros. An error is a
//! Status or plain text, and [`TARGET_FULL`] refuses a file that does not fit. A node repeats a request after 429, 5xx or a broken connection, for a limited time.
//!
//! The response to a poll is the node's whole list. A task stays in it, with the same `request`, until its report is
//! recorded; the node cancels a task that leaves it. A task that is still listed [`REPEAT_DELAY`] after its report runs
//! again. A node without any task still polls, so a server that has nothing to do holds the request too.

use std::{io, path::PathBuf, time::Duration};

use http::StatusCode;
pub use kubelet::{Mark, ORIGIN_ANNOTATION, Origin};
use restic::MasterKey;
use serde::{Deserialize, Serialize};

pub const PREFIX: &str = "/rudder/volumes/v1/";
/// The longest time for which a server holds a poll. It is below the API server's timeout for requests.
pub const POLL_TIME: Duration = Duration::from_secs(45);
/// How the tag begins that the snapshots of one capture of several volumes have in common.
pub const MOMENT_TAG: &str = "moment=";
/// The tag of a snapshot whose files may be of different moments.
pub const INCONSISTENT_TAG: &str = "inconsistent";
/// The tag of a snapshot that only the schedule has asked for. Such ones are thinned with age.
pub const SCHEDULED_TAG: &str = "scheduled";
pub const REPEAT_DELAY: Duration = Duration::from_secs(30);
pub const TARGET_FULL: StatusCode = StatusCode::CONFLICT;

/// While a PersistentVolume has this annotation, no kubelet sets it up for a pod that has not started yet. The value
/// is the reason, for the pod's `FailedMount` event. Without it the target of a move would start a pod on a leftover
/// directory, or on one from its trash. The pods try again when an [`Action::Restore`] leaves their node's list, and
/// otherwise within 16 seconds.
pub const HOLD_ANNOTATION: &str = kubelet::HOLD_ANNOTATION;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    Tasks,
    Reports,
    /// Without an `id`, the list of all files of that kind. The parts are not validated.
    Files {
        volume: String,
        repository: String,
        kind: String,
        id: Option<String>,
    },
}

impl Route {
    /// Takes a path without its query.
    pub fn parse(path: &str) -> Option<Self> {
        let parts: Vec<&str> = path.strip_prefix(PREFIX)?.split('/').collect();
        match parts[..] {
            ["tasks"] => Some(Self::Tasks),
            ["reports"] => Some(Self::Reports),
            ["repositories", volume, repository, kind, ref id @ ..] if id.len() <= 1 => Some(Self::Files {
                volume: volume.to_owned(),
                repository: repository.to_owned(),
                kind: kind.to_owned(),
                id: id.first().map(|id| (*id).to_owned()),
            }),
            _ => None,
        }
    }

    pub fn path(&self) -> String {
        match self {
            Self::Tasks => format!("{PREFIX}tasks"),
            Self::Reports => format!("{PREFIX}reports"),
            Self::Files { volume, repository, kind, id } => {
                let id = id.as_ref().map(|id| format!("/{id}")).unwrap_or_default();
                format!("{PREFIX}repositories/{volume}/{repository}/{kind}{id}")
            }
        }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Poll {
    /// The `volume` and `request` of each task in the last response.
    pub known: Vec<(String, String)>,
    /// Whether the node knows [`Action::Fetch`]. Older ones could not read a list that has it.
    #[serde(default)]
    pub fetches: bool,
}

impl Poll {
    /// Whether the node already has exactly these tasks, given as `volume` and `request`.
    pub fn is_current<'a>(&self, tasks: impl IntoIterator<Item = (&'a str, &'a str)>) -> bool {
        let known = self.known.iter().map(|(volume, request)| (volume.as_str(), request.as_str()));
        known.collect::<std::collections::BTreeSet<_>>() == tasks.into_iter().collect()
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Tasks {
    /// At most one for each volume. The node starts them in this order.
    pub tasks: Vec<Task>,
    /// The volumes that are being restored on the node, also those without a task now. It frees what it has fetched for
    /// any other. A change of this list does not end a poll. `None` from an older server.
    pub restoring: Option<Vec<String>>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Task {
    /// The name of the PersistentVolume, `pvc-UID`.
    pub volume: String,
    /// An absolute path whose last part is `volume`.
    pub directory: PathBuf,
    pub namespace: String,
    pub claim: String,
    /// `None` only for [`Action::Discard`].
    pub repository: Option<Repository>,
    /// An opaque token. A node never carries out two restores of a volume with the same one. Backups in one list
    /// that have the same one, and are not final, are captured at one moment.
    pub request: String,
    pub action: Action,
    /// Whether only the schedule asks for it. Such backups take turns, and hold up no other task.
    pub is_scheduled: bool,
    /// Whether the last backup has overrun its freeze, so that this one first tries without.
    #[serde(default)]
    pub rehearses: bool,
    /// The id of the volume's last snapshot.
    pub parent: Option<String>,
    /// `None` from an older server, which does not know [`Outcome::Foreign`].
    pub origin: Option<Origin>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Repository {
    /// The id from the repository's `config`, in hexadecimal.
    pub id: String,
    pub key: MasterKey,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Action {
    /// A final backup waits until no pod on the node has the volume, and from then on no container starts with it
    /// while the task is listed. A missing directory is a failure.
    Backup { is_final: bool },
    /// Writes what is readable of the snapshot beside the directory, where the restore that follows finds it.
    Fetch { snapshot: String },
    /// Writes the snapshot, given by its id, beside the directory, and then renames it.
    Restore { snapshot: String, existing: Existing },
    /// Moves the directory out of the way, once no pod has it. A missing directory is a success.
    Discard {
        trash_seconds: u64,
        /// Whether the volume's node has all of its data. Only then does it go to the trash; otherwise it is set aside.
        #[serde(default)]
        is_copied: bool,
    },
}

/// What a restore does if the node already has the volume's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Existing {
    /// It stays, and the outcome is [`Outcome::Present`] or [`Outcome::Foreign`]. The same goes for a deleted
    /// claim's directory in the trash, which comes back, but not for one that a move has put there.
    Keep,
    /// It gets another name for good, once no pod has it. Older servers ask for `adopt` or `replace` in its place.
    #[serde(alias = "adopt", alias = "replace")]
    SetAside,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub volume: String,
    pub request: String,
    pub outcome: Outcome,
    /// The paths of the volume's directories that the node has [set aside](Existing::SetAside), if it has looked.
    pub set_aside: Option<Vec<String>>,
    /// The generation in the [`Mark`] of the directory that the task has backed up, restored or kept.
    pub generation: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Outcome {
    BackedUp {
        /// The snapshot's id, in hexadecimal.
        snapshot: String,
        /// The snapshot's time in seconds since the epoch, by the node's clock.
        time: i64,
        /// The size of all files.
        bytes: u64,
        consistency: Consistency,
        /// Whether it was to be captured with other volumes, and has a moment of its own instead.
        #[serde(default)]
        is_separate: bool,
        /// Why the pods were not kept as still as they have asked for.
        doubt: Option<String>,
    },
    /// The files of a backup are uploaded, but the pods could not be kept still for it, so there is no snapshot. That
    /// is enough for the first copy of a move, and a failure otherwise.
    Uploaded {
        error: String,
        /// Whether the pods were held up until a time limit, which only older nodes take for a failure.
        has_stalled: bool,
    },
    Fetched {
        /// Names the files that a damaged repository lacks, wholly or in part.
        lost: Option<String>,
    },
    Restored,
    /// The node has the directory, and nothing was restored.
    Present,
    /// The node has a directory that the volume's [`Origin`] rejects, and nothing was restored.
    Foreign,
    Discarded,
    Failed {
        error: String,
        /// `None` from an older node.
        kind: Option<Failure>,
    },
}

/// The causes of a failure that a server acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Failure {
    /// The repository lacks something, or has a file that cannot be decoded.
    Damage,
    TargetFull,
    /// Also a kind that only a later release knows.
    #[serde(other)]
    Other,
}

impl Failure {
    pub fn of(error: &anyhow::Error) -> Self {
        match error.downcast_ref() {
            Some(restic::Error::Damaged(_) | restic::Error::NoSnapshot(_)) => Self::Damage,
            Some(restic::Error::Storage(error)) if error.kind() == io::ErrorKind::StorageFull => Self::TargetFull,
            _ => Self::Other,
        }
    }
}

/// Why a copy shows the files as they were at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Consistency {
    /// No container used the volume at that moment.
    Unused,
    /// The containers that use it were frozen, or changed nothing during the backup.
    Frozen,
    /// A pod was not frozen, but its hooks ran before and after.
    Hooks,
    /// It may not: a pod was not frozen, and has no hook.
    None,
}

impl Consistency {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unused => "unused",
            Self::Frozen => "frozen",
            Self::Hooks => "hooks",
            Self::None => "none",
        }
    }
}

/// An entry in the list of a repository's files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// In hexadecimal.
    pub id: String,
    pub size: u64,
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_messages_of_other_releases_are_understood() {
        assert_eq!(from_value::<Existing>(json!({"type": "adopt"})).unwrap(), Existing::SetAside);
        assert_eq!(from_value::<Existing>(json!({"type": "replace", "trashSeconds": 1})).unwrap(), Existing::SetAside);
        let discard = from_value::<Action>(json!({"type": "discard", "trashSeconds": 1})).unwrap();
        assert_eq!(discard, Action::Discard { trash_seconds: 1, is_copied: false });
        for (outcome, kind) in [
            (json!({"type": "failed", "error": "e"}), None),
            (json!({"type": "failed", "error": "e", "kind": "damage"}), Some(Failure::Damage)),
            (json!({"type": "failed", "error": "e", "kind": "unknown"}), Some(Failure::Other)),
        ] {
            let report: Report = from_value(json!({"volume": "v", "request": "r", "outcome": outcome})).unwrap();
            assert_eq!(report.outcome, Outcome::Failed { error: "e".into(), kind });
        }
    }

    #[test]
    fn the_kind_of_a_failure_does_not_depend_on_its_text() {
        let damaged = restic::Error::Damaged("a pack".into());
        for (error, kind) in [
            (restic::Error::Failed(format!("cannot write the file `{damaged}`")), Failure::Other),
            (damaged, Failure::Damage),
            (restic::Error::Storage(io::ErrorKind::StorageFull.into()), Failure::TargetFull),
            (restic::Error::Storage(io::ErrorKind::TimedOut.into()), Failure::Other),
        ] {
            assert_eq!(Failure::of(&error.into()), kind);
        }
    }

    #[test]
    fn a_route_is_parsed_from_its_own_path_and_from_no_longer_one() {
        let files = |id: Option<&str>| Route::Files {
            volume: "pvc-1".into(),
            repository: "ab".into(),
            kind: "data".into(),
            id: id.map(str::to_owned),
        };
        for route in [Route::Tasks, Route::Reports, files(None), files(Some("cd"))] {
            assert_eq!(Route::parse(&format!("{}/a/b", route.path())), None);
            assert_eq!(Route::parse(&route.path()), Some(route));
        }
    }
}
