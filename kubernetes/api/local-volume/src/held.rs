//! What a node reports of its disks. The kubelet reads it afresh for each request to `/localVolumes`.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{
    generation::{Generation, Id, Located},
    image::Room,
    layout::{Spot, format_time},
    origin::Mark,
    printable,
};

/// The content of one parent directory of volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Root {
    pub path: PathBuf,
    /// Why the root cannot be read.
    pub error: Option<String>,
    /// Whether it has records or a trash. A root without either may be the mount point of a missing disk.
    pub has_been_used: bool,
    /// The generations of each volume, or why they cannot be read.
    pub volumes: BTreeMap<String, Result<Vec<Held>, String>>,
    /// `None` unless it was asked for, and from a node of a release without images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room: Option<Room>,
}

/// One generation on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Held {
    pub generation: Generation,
    /// The server sets it, so that no node speaks for another.
    #[serde(skip)]
    pub node: String,
    /// The successor for which it was left.
    pub seal: Option<Located>,
    /// `None` if only its record is left, or if it is known from elsewhere than its node.
    pub data: Option<Data>,
    /// Whether its data was last seen on a disk of its own, which is not mounted now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unmounted: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership: Option<Membership>,
}

/// The copies of a replicated volume in the last epoch that a node has heard of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Membership {
    pub epoch: u64,
    pub members: Vec<Member>,
    /// The node whose copy is not current in this epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outdated: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    pub node: String,
    pub hostname: String,
    /// Its directory. `None` until its node has reported one.
    pub stamp: Option<Stamp>,
}

/// The directory of a generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Data {
    pub path: PathBuf,
    pub spot: Spot,
    pub stat: Stat,
    /// False for a directory of an earlier release, and for one that a person or a mount has put there.
    pub is_recorded: bool,
    /// Whether a copy has taken the place of the recorded directory, as on a new disk.
    pub is_copy: bool,
    /// The newest modification time in it, in seconds since the epoch, if that was asked for.
    pub last_write: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Stat {
    pub stamp: Stamp,
    /// The directory's modification time in seconds, if it has nothing but `lost+found`. A copy keeps that time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub empty_since: Option<i64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_mount_point: bool,
    /// Whether release 0.4 has marked it as Rudder's. Other provisioners use the same names.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_marked: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mark: Option<Mark>,
}

/// Stays the same when a directory is renamed, and differs for a copy or a mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stamp {
    pub inode: u64,
    /// Its birth time in nanoseconds, if the file system has one.
    pub born: Option<u64>,
}

/// One directory of a generation. A mount may put another in its place at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Directory {
    pub generation: Id,
    pub stamp: Stamp,
}

/// The generations of the volume with this path that a node has reported.
pub fn of_volume(roots: &[Root], node: &str, directory: &Path) -> Result<Vec<Held>, String> {
    let root = roots.iter().find(|root| Some(root.path.as_path()) == directory.parent());
    let root = root.ok_or("it has not looked at the volume's disk")?;
    if let Some(error) = &root.error {
        return Err(printable(error));
    }
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let held = root.volumes.get(name.as_ref()).cloned().unwrap_or(Ok(Vec::new())).map_err(|error| printable(&error))?;
    Ok(held.into_iter().map(|held| Held { node: node.to_owned(), ..held }).collect())
}

impl Held {
    pub fn located(&self) -> Located {
        Located { generation: self.generation.clone(), node: self.node.clone() }
    }

    pub fn matches(&self, other: &Located) -> bool {
        self.generation.id == other.generation.id && self.node == other.node
    }

    /// `None` without data.
    pub fn directory(&self) -> Option<Directory> {
        self.data.as_ref().map(|data| Directory { generation: self.generation.id, stamp: data.stat.stamp })
    }

    pub fn spot(&self) -> Option<Spot> {
        self.data.as_ref().map(|data| data.spot)
    }
}

impl From<Located> for Held {
    fn from(Located { generation, node }: Located) -> Self {
        Self { generation, node, ..Self::default() }
    }
}

impl Data {
    /// To the minute, so that a text with it does not change at each write.
    pub(crate) fn last_write_text(&self) -> Option<String> {
        self.last_write.map(|time| format_time(time - time % 60))
    }

    /// When the trash deletes it at the latest.
    pub fn expiry_text(&self) -> Option<String> {
        let Spot::Trash { time, seconds, .. } = self.spot else { return None };
        Some(format_time(time.saturating_add(seconds)))
    }
}

impl fmt::Display for Held {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} on node {}", self.generation.id, printable(&self.node))?;
        let Some(data) = &self.data else { return write!(out, " (its data was not seen)") };
        if data.stat.empty_since.is_some() {
            return write!(out, " (empty)");
        }
        data.last_write_text().map_or(Ok(()), |time| write!(out, " (last write {time})"))
    }
}
