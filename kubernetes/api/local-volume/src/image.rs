//! Volumes whose directory has an image file instead of the claim's files.
//!
//! ```text
//! pvc-UID/image    ext4, or the raw device of a claim with `volumeMode: Block`
//! pvc-UID/drbd     DRBD's metadata, if the volume is replicated
//! ```
//!
//! The PersistentVolume's path is that of the image. A kubelet that knows no images refuses a file, but it would take the
//! directory for the claim's data.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub const FILE: &str = "image";
pub const METADATA: &str = "drbd";
/// ext4 with a journal fits in this size.
const BYTES_MIN: u64 = 16 << 20;

/// How a volume keeps its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    Directory,
    Disk,
    Replicated,
}

impl Kind {
    pub const ALL: [Self; 3] = [Self::Directory, Self::Disk, Self::Replicated];

    pub const fn provisioner(self) -> &'static str {
        match self {
            Self::Directory => "rudder.io/local-path",
            Self::Disk => "rudder.io/disk",
            Self::Replicated => "rudder.io/replicated",
        }
    }

    /// The name of its built-in StorageClass.
    pub fn class(self) -> &'static str {
        self.provisioner().trim_start_matches("rudder.io/")
    }

    pub fn of_provisioner(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.provisioner() == name)
    }

    pub fn is_image(self) -> bool {
        self != Self::Directory
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Image {
    pub bytes: u64,
    pub is_block: bool,
    pub is_replicated: bool,
    pub mount_options: Vec<String>,
}

/// The size of the image for a capacity in bytes.
pub fn bytes_for(capacity: i64) -> u64 {
    u64::try_from(capacity).unwrap_or(0).next_multiple_of(1 << 20).max(BYTES_MIN)
}

/// What a node reports about images in one root.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Room {
    /// What new images may take, if those in the trash are deleted.
    pub bytes: u64,
    /// What the image at each volume's path has taken already.
    pub allocated: BTreeMap<String, u64>,
    /// What must be installed for any image.
    pub lacks: Option<String>,
    /// What else must be installed for a replicated one, if that was asked.
    pub replication_lacks: Option<String>,
}
