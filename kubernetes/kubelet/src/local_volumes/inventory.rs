//! What a node's disks hold of local-path volumes. The kubelet serves it at `/localVolumes`, for `rudder volume list`
//! and `rudder undelete --dry-run`. It is read afresh for each request, so no record can be out of date.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::{
    blocking,
    tree::at,
    volume::{
        directories,
        mark::is_marked_volume,
        origin::{self, Mark},
        own_disk, set_aside, trash,
    },
};

/// How long a root may take to be read. Its disk may hang.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The content of one parent directory of volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Root {
    pub path: PathBuf,
    /// Why the root cannot be read. The lists say nothing then.
    pub error: Option<String>,
    pub directories: Vec<Directory>,
    /// The directories that restores have replaced: for each the volume's name, and its own.
    pub set_aside: Vec<(String, String)>,
    /// The names of the volumes that the trash can bring back.
    pub trashed: Vec<String>,
    /// The trash stays when it is emptied. So a root without one may be the mount point of a missing disk.
    pub has_trash: bool,
}

/// A directory that is named like a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Directory {
    pub name: String,
    /// Why no pod can use it, as when its disk is not mounted.
    pub error: Option<String>,
    /// Whether it is known to be Rudder's. Other provisioners use the same names.
    pub is_own: bool,
    /// Whether a disk is mounted on it. It cannot be renamed then.
    pub is_mount_point: bool,
    pub mark: Option<Mark>,
}

/// Reads all roots that the node knows.
pub async fn read(node: &str) -> Vec<Root> {
    let reads = trash::roots().into_iter().map(|path| async move {
        let own_path = path.clone();
        let node = node.to_owned();
        let read = timeout(READ_TIMEOUT, blocking::on_path(&path, move || read_root(&own_path, &node))).await;
        let read = read.unwrap_or_else(|_| Err(at(&path)(io::Error::other("the disk does not respond"))));
        read.unwrap_or_else(|error| Root { path, error: Some(error.to_string()), ..Root::default() })
    });
    join_all(reads).await
}

fn read_root(path: &Path, node: &str) -> io::Result<Root> {
    let mut root = Root { path: path.to_owned(), trashed: trash::restorable(path)?, ..Root::default() };
    root.has_trash = trash::is_private(path, trash::NAME)?;
    let mut names = directories::names(path)?;
    names.sort();
    for name in names {
        if let Some(volume) = set_aside::volume_of(&name) {
            root.set_aside.push((volume.to_owned(), name));
        } else if super::root_of(&name, &path.join(&name)).is_some() {
            let directory = read_directory(&path.join(&name), node)
                .unwrap_or_else(|error| Directory { error: Some(error.to_string()), ..Directory::default() });
            root.directories.push(Directory { name, ..directory });
        }
    }
    Ok(root)
}

fn read_directory(path: &Path, node: &str) -> io::Result<Directory> {
    // The name may be a link that leads nowhere.
    path.metadata().map_err(at(path))?;
    own_disk::check(path, node)?;
    let is_own = is_marked_volume(path).unwrap_or(false);
    let is_mount_point = own_disk::is_mount_point(path)?;
    Ok(Directory { is_own, is_mount_point, mark: origin::read(path)?, ..Directory::default() })
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn a_root_lists_its_volumes_what_is_set_aside_and_what_the_trash_can_bring_back() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let trash = [".trash/pvc-3.1.60", ".trash/pvc-4.1.60.replaced", ".trash/removing.pvc-5.1.60"];
        for name in ["pvc-1", "pvc-1.before-restore-T", "pvc-6_shop_data", "photos"].into_iter().chain(trash) {
            fs::create_dir_all(root.join(name)).unwrap();
        }
        symlink("nowhere", root.join("pvc-2")).unwrap();

        let found = read_root(root, "a").unwrap();
        let usable: Vec<_> = found.directories.iter().map(|one| (one.name.as_str(), one.error.is_none())).collect();
        assert_eq!(usable, [("pvc-1", true), ("pvc-2", false)]);
        assert_eq!(found.set_aside, [("pvc-1".to_owned(), "pvc-1.before-restore-T".to_owned())]);
        assert_eq!(found.trashed, ["pvc-3"]);
        assert!(found.has_trash);
        assert!(!read_root(&root.join("photos"), "a").unwrap().has_trash);
    }
}
