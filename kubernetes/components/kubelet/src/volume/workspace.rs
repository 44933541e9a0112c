//! The directory `.backup` in each root of local-path volumes, for root alone. It is on the volumes' file system, so
//! that a download can be renamed out of it.
//!
//! Its entries have the hash of their node's name. Nodes that share a root, as on NFS, leave each other's alone.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use host::tree::remove_tree;
use local_volume::{
    disk::{Files as _, entries},
    layout::WORKSPACE,
};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::{sync::Notify, time::timeout};
use tracing::debug;

use super::{directories, in_use, local_path, mounter, root::Root, trash};
use crate::{Options, blocking};

const DATA: &str = "data";
const SWEEP_PERIOD: Duration = Duration::from_secs(10);

/// The paths that a [`Scratch`] owns.
static OWNED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
static RELEASED: Notify = Notify::const_new();

/// An empty directory beside a volume, which is removed soon after this is dropped, or after a crash.
#[derive(Debug)]
pub struct Scratch {
    root: PathBuf,
    /// Its parent, relative to the root.
    parent: String,
}

impl Scratch {
    /// The name for [`Self::create`].
    pub(crate) fn reserve(root: &Path, node: &str) -> Self {
        let parent = format!("{WORKSPACE}/tmp.{}.{:016x}", hash(node), rand::random::<u64>());
        OWNED.lock().insert(root.join(&parent));
        Self { root: root.to_owned(), parent }
    }

    /// Creates the directory with the [`Self::path`] that is given. It blocks.
    pub(crate) fn create(root: &Path, path: &Path, mode: u32) -> io::Result<()> {
        local_path::create_root(root, false)?;
        Root(root).create_private(WORKSPACE)?;
        directories::create(path, mode).map(drop)
    }

    /// Relative to the root.
    pub fn name(&self) -> String {
        format!("{}/{DATA}", self.parent)
    }

    pub fn path(&self) -> PathBuf {
        self.root.join(self.name())
    }

    /// Whether an entry of the workspace is Rudder's, of any node. Release 0.4 has also kept its records there.
    pub fn is_own_name(name: &str) -> bool {
        node_of(name).is_some_and(|node| node.len() == 24 && node.bytes().all(|byte| byte.is_ascii_hexdigit()))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        OWNED.lock().remove(&self.root.join(&self.parent));
        RELEASED.notify_one();
    }
}

fn hash(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..12])
}

fn node_of(name: &str) -> Option<&str> {
    let parts: Vec<&str> = name.split('.').collect();
    let (["tmp", node, _] | ["restored", _, node, _] | ["source", _, node]) = parts[..] else { return None };
    Some(node)
}

/// Removes the node's temporary directories that have no owner, and keeps the records of its volumes current, until the
/// caller drops the future.
pub async fn run(options: &Options) {
    let options = Arc::new(options.clone());
    loop {
        let sweeps = trash::roots().into_iter().map(|root| {
            let options = options.clone();
            async move {
                let workspace = root.join(WORKSPACE);
                let work = move || sweep(&root, &options.node_name).and(refresh(&root, &options));
                if let Ok(Err(error)) = timeout(SWEEP_PERIOD, blocking::on_path(&workspace, work)).await {
                    debug!(%error, "cannot tidy a directory of volumes");
                }
            }
        });
        futures::future::join_all(sweeps).await;
        // Also poll, because there is no event for a disk that is mounted late, or for a killed child's last write.
        let _ = timeout(SWEEP_PERIOD, RELEASED.notified()).await;
    }
}

fn sweep(root: &Path, node: &str) -> io::Result<()> {
    let own = hash(node);
    let mut result = Ok(());
    for name in Root(root).list(WORKSPACE)?.iter().filter(|name| node_of(name) == Some(&own)) {
        let path = root.join(WORKSPACE).join(name);
        let is_owned = OWNED.lock().contains(&path);
        if !is_owned {
            // An image that was being written is still mounted.
            result = result.and(mounter::unmount_below(&path).and_then(|()| remove_tree(&path)));
        }
    }
    result
}

fn refresh(root: &Path, options: &Options) -> io::Result<()> {
    let all = entries(&Root(root))?;
    let mut result = Ok(());
    for volume in all.iter().map(|entry| &entry.volume).collect::<BTreeSet<_>>() {
        let refreshed = Root(root).with_disk_among(Some(&all), volume, &options.node_name, |disk| {
            // A pod that has run since an earlier release has not recorded its directory.
            let lacks_record = disk.held().iter().filter_map(|held| held.data.as_ref()).all(|data| !data.is_recorded);
            disk.refresh(lacks_record && !in_use::registered(options, volume)?.is_empty())
        });
        result = result.and(refreshed);
    }
    result
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    fn scratch(root: &Path, node: &str) -> io::Result<Scratch> {
        let scratch = Scratch::reserve(root, node);
        Scratch::create(root, &scratch.path(), 0o700).map(|()| scratch)
    }

    #[test]
    fn a_sweep_spares_what_is_owned_or_another_nodes() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path();
        let owned = scratch(root, "a").unwrap();
        let former = root.join(format!("{WORKSPACE}/restored.pvc-1.{}.1", hash("a")));
        fs::create_dir(&former).unwrap();
        let paths = [owned.path(), scratch(root, "a").unwrap().path(), scratch(root, "b").unwrap().path(), former];
        sweep(root, "a").unwrap();
        assert_eq!(paths.map(|path| path.exists()), [true, false, true, false]);
    }

    #[test]
    fn a_link_is_no_workspace() {
        let root = tempfile::tempdir().unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        symlink(elsewhere.path(), root.path().join(WORKSPACE)).unwrap();
        assert!(scratch(root.path(), "a").is_err());
        assert_eq!(fs::read_dir(elsewhere.path()).unwrap().count(), 0);
    }
}
