//! What the operations return.

use std::{fmt, time::SystemTime};

use serde::{Deserialize, Serialize};

use crate::storage::Id;

/// Decrypts one repository, whatever its password is. Its JSON is that of `restic cat masterkey`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MasterKey(pub(crate) rustic_core::repofile::MasterKey);

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MasterKey(..)")
    }
}

impl PartialEq for MasterKey {
    fn eq(&self, other: &Self) -> bool {
        let a = &self.0;
        let b = &other.0;
        (&a.encrypt, &a.mac.k, &a.mac.r) == (&b.encrypt, &b.mac.k, &b.mac.r)
    }
}

impl Eq for MasterKey {}

/// One copy of a directory. All but the id is what its writer claims.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// The name of its file of the kind [`FileKind::Snapshot`](crate::FileKind::Snapshot).
    pub id: Id,
    /// The moment of the capture or of a comparison that found no change, or else the start of the backup.
    pub time: SystemTime,
    /// Sorted.
    pub tags: Vec<String>,
    /// The sum of the files' sizes.
    pub bytes: u64,
    /// How many entries are not directories.
    pub files: u64,
}

/// What a restore does if the repository lacks a part of the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnDamage {
    Fail,
    /// A lost part of a file reads as zeros, and a lost directory is empty.
    Continue,
}

/// What a restore has left out.
#[derive(Debug, Serialize, Deserialize)]
pub struct Restored {
    /// The names of up to 16 extended attributes that the file system does not support.
    pub unsupported_xattrs: Vec<String>,
    /// The paths of the files and directories that lack something, sorted.
    pub incomplete: Vec<String>,
}
