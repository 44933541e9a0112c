//! What a node and a server exchange about copies of volumes. All requests go to the API server's port, with the node's
//! credentials.
//!
//! | request, below [`PREFIX`] | body | response |
//! |---|---|---|
//! | `POST tasks` | [`Poll`] | [`Tasks`]: at once unless [`Poll::is_current`], else at a change or after [`POLL_TIME`] |
//! | `POST reports` | [`Report`] | 2xx once it is recorded, and also if its task is no longer due |
//! | `POST replicas` | [`Versions`] | [`Versions`]: at once if they differ, else at a change or after [`POLL_TIME`] |
//! | `POST replica` | [`ReplicaRequest`] | [`ReplicaAnswer`], from the store's majority |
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

use std::{collections::BTreeMap, io, path::PathBuf, time::Duration};

use http::StatusCode;
use local_volume::{
    image::Image,
    origin::Origin,
    replicas::{Replicas, Request},
    resolve::Pointer,
    task::{Action, Failure, Outcome},
};
use restic::MasterKey;
use serde::{Deserialize, Serialize};

pub const PREFIX: &str = "/rudder/volumes/v1/";
/// The longest time for which a server holds a poll. It is below the API server's timeout for requests.
pub const POLL_TIME: Duration = Duration::from_secs(45);
/// How the tag begins that the snapshots of one capture of several volumes have in common.
pub const MOMENT_TAG: &str = "moment=";
/// How the tag begins that has the id of the generation which a snapshot shows.
pub const GENERATION_TAG: &str = "generation=";
/// The tag of a snapshot whose files may be of different moments.
pub const INCONSISTENT_TAG: &str = "inconsistent";
/// The tag of a snapshot that only the schedule has asked for. Such ones are thinned with age.
pub const SCHEDULED_TAG: &str = "scheduled";
pub(crate) const REPEAT_DELAY: Duration = Duration::from_secs(30);
pub const TARGET_FULL: StatusCode = StatusCode::CONFLICT;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    Tasks,
    Reports,
    Replicas,
    Replica,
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
            ["replicas"] => Some(Self::Replicas),
            ["replica"] => Some(Self::Replica),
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
            Self::Replicas => format!("{PREFIX}replicas"),
            Self::Replica => format!("{PREFIX}replica"),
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
    /// Whether the node knows generations. One of release 0.4 gets only backups, since it could not read a list with
    /// any other action.
    #[serde(default)]
    pub generations: bool,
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
    /// any other. A change of this list does not end a poll.
    pub restoring: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Task {
    /// The name of the PersistentVolume, `pvc-UID`.
    pub volume: String,
    /// An absolute path whose last part is `volume`.
    pub directory: PathBuf,
    pub image: Option<Image>,
    pub namespace: String,
    pub claim: String,
    /// `None` for an action that needs none.
    pub repository: Option<Repository>,
    /// An opaque token. Backups in one list that have the same one are captured at one moment.
    pub request: String,
    pub action: Action,
    /// Whether only the schedule asks for it. Such backups take turns, and hold up no other task.
    pub is_scheduled: bool,
    /// Whether the last backup has overrun its freeze, so that this one first tries without.
    #[serde(default)]
    pub rehearses: bool,
    /// The id of the volume's last snapshot.
    pub parent: Option<String>,
    /// `None` from a server of release 0.4.
    pub pointer: Option<Pointer>,
    /// What that release has in the place of the pointer.
    pub origin: Origin,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Repository {
    /// The id from the repository's `config`, in hexadecimal.
    pub id: String,
    pub key: MasterKey,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub volume: String,
    pub request: String,
    pub outcome: Outcome,
}

/// The resource version of each replicated volume that has a copy on the node, or a former one.
pub type Versions = BTreeMap<String, String>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplicaRequest {
    pub volume: String,
    /// The epoch that the node knew before it looked at its device.
    pub epoch: u64,
    pub request: Request,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaAnswer {
    pub is_granted: bool,
    /// The state after the request. `None` if the volume is gone, or has nothing on the node.
    pub assignment: Option<Assignment>,
}

/// A replicated volume, as one of its nodes gets it.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Assignment {
    pub version: String,
    pub directory: PathBuf,
    /// The claim as a command takes it.
    pub claim: String,
    pub image: Image,
    /// It names the node that asks.
    pub pointer: Pointer,
    pub home: String,
    pub replicas: Replicas,
    /// Whether the volume is held, or is about to get another generation.
    pub is_busy: bool,
    pub is_reclaimed: bool,
    pub trash_seconds: u64,
    /// By this the two copies know each other. It is empty for any other node.
    pub secret: String,
}

/// The kind of an error that a repository has given.
pub fn failure_of(error: &anyhow::Error) -> Failure {
    match error.downcast_ref() {
        Some(restic::Error::Damaged(_) | restic::Error::NoSnapshot(_)) => Failure::Damage,
        Some(restic::Error::Storage(error)) if error.kind() == io::ErrorKind::StorageFull => Failure::TargetFull,
        _ => Failure::Other,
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
    use super::*;

    #[test]
    fn the_kind_of_a_failure_does_not_depend_on_its_text() {
        let damaged = restic::Error::Damaged("a pack".into());
        for (error, kind) in [
            (restic::Error::Failed(format!("cannot write the file `{damaged}`")), Failure::Other),
            (damaged, Failure::Damage),
            (restic::Error::Storage(io::ErrorKind::StorageFull.into()), Failure::TargetFull),
            (restic::Error::Storage(io::ErrorKind::TimedOut.into()), Failure::Other),
        ] {
            assert_eq!(failure_of(&error.into()), kind);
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
        for route in [Route::Tasks, Route::Reports, Route::Replicas, Route::Replica, files(None), files(Some("cd"))] {
            assert_eq!(Route::parse(&format!("{}/a/b", route.path())), None);
            assert_eq!(Route::parse(&route.path()), Some(route));
        }
    }
}
