//! What a server asks a node to do with a volume, and what comes of it. Every action can be repeated.

use serde::{Deserialize, Serialize};

use crate::{
    generation::{Generation, Id, Located},
    held::Directory,
};

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Action {
    /// `is_final` is always false. A node of release 0.4 requires the field.
    Backup { is_final: bool },
    /// Downloads what is readable of the snapshot, for the [`Action::Install`] that follows.
    Fetch { snapshot: String },
    /// Seals the current generation once no pod has it. With `is_copied` it is backed up first, for its successor.
    Seal { successor: Located, is_copied: bool },
    /// Makes a new generation, and puts it at the volume's path.
    Install {
        generation: Generation,
        content: Content,
        /// Whether the node waits until no pod has the volume. Otherwise the path must be vacant.
        displaces: bool,
        /// Whether no person has asked for it, so that it must not replace data which has come back.
        is_automatic: bool,
    },
    /// Seals a superseded generation, and moves it away from the volume's path. Only one that its successor holds in
    /// full has `trash_seconds`.
    Retire { generation: Id, trash_seconds: Option<u64> },
    /// A part of a move or restore that a server of release 0.4 has begun.
    #[serde(other)]
    Unknown,
}

impl Action {
    pub const BACKUP: Self = Self::Backup { is_final: false };
}

/// What a new generation begins with.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Content {
    Snapshot(String),
    /// A directory that the node has.
    Existing(Directory),
    Empty,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Outcome {
    BackedUp(BackedUp),
    /// The files of a backup are uploaded, but the pods could not be kept still for it, so there is no snapshot. That
    /// is enough for the first pass of a move, and a failure otherwise.
    Uploaded {
        error: String,
        /// Always false. A server of release 0.4 requires the field.
        has_stalled: bool,
    },
    Fetched {
        /// Names the files that a damaged repository lacks, wholly or in part.
        lost: Option<String>,
    },
    /// The node has added to the successor's ancestry what it knows.
    Sealed {
        successor: Generation,
        backup: Option<BackedUp>,
    },
    Installed {
        generation: Generation,
    },
    Retired,
    Failed {
        error: String,
        kind: Failure,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackedUp {
    /// The snapshot's id, in hexadecimal.
    pub snapshot: String,
    /// The snapshot's time in seconds since the epoch, by the node's clock.
    pub time: i64,
    /// The size of all files.
    pub bytes: u64,
    pub consistency: Consistency,
    /// Whether it was to be captured with other volumes, and has a moment of its own instead.
    #[serde(default)]
    pub is_separate: bool,
    /// Why the pods were not kept as still as they have asked for.
    pub doubt: Option<String>,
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

/// Why a backup shows the files as they were at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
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

impl Outcome {
    pub fn failure(&self) -> Option<Failure> {
        if let Self::Failed { kind, .. } = self { Some(*kind) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json, to_value};

    use super::*;

    #[test]
    fn backups_work_with_release_0_4_and_its_other_tasks_are_unknown() {
        assert_eq!(to_value(Action::BACKUP).unwrap(), json!({"type": "backup", "isFinal": false}));
        let restore = json!({"type": "restore", "snapshot": "s", "existing": {"type": "keep"}});
        assert_eq!(from_value::<Action>(restore).unwrap(), Action::Unknown);
        let backed_up = json!({
            "type": "backedUp", "snapshot": "s", "time": 1, "bytes": 2, "consistency": "frozen", "isSeparate": false,
            "doubt": null,
        });
        assert_eq!(to_value(from_value::<Outcome>(backed_up.clone()).unwrap()).unwrap(), backed_up);
        let failed: Outcome = from_value(json!({"type": "failed", "error": "e", "kind": "new"})).unwrap();
        assert_eq!(failed.failure(), Some(Failure::Other));
    }
}
