//! The directory `.backup` in each root of local-path volumes, for root alone. It is on the volumes' file system, so
//! that a restored directory can be renamed out of it.
//!
//! | entry | meaning |
//! |---|---|
//! | `tmp.NODE.RANDOM/data` | a restore in progress. It is removed unless a [`Scratch`] owns it |
//! | `restored.pvc-UID.NODE.REQUEST` | a finished restore, which must not be repeated, once `data` has left it |
//! | `source.pvc-UID.NODE` | that node has made the final copy of a move from this root |
//! | `mounted.pvc-UID.NODE` | the volume's directory has had [a disk of its own](super::own_disk) on that node |
//!
//! `NODE` and `REQUEST` are hashes. Nodes that share a root, as on NFS, leave each other's entries alone.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::{sync::Notify, time::timeout};
use tracing::debug;

use super::{directories, local_path, mark::mark_volume, own_disk, set_aside, trash};
use crate::{
    blocking,
    tree::{at, remove_tree},
};

pub const NAME: &str = ".backup";
const DATA: &str = "data";
const SWEEP_PERIOD: Duration = Duration::from_secs(10);

/// The paths that a [`Scratch`] owns.
static OWNED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
static RELEASED: Notify = Notify::const_new();

/// An empty directory beside a volume, which is removed soon after this is dropped, or after a crash.
#[derive(Debug)]
pub struct Scratch(PathBuf);

impl Scratch {
    pub fn path(&self) -> PathBuf {
        self.0.join(DATA)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        OWNED.lock().remove(&self.0);
        RELEASED.notify_one();
    }
}

/// The place of one volume on one node. All methods but [`Self::reserve`] block.
#[derive(Clone, Debug)]
pub struct Place {
    pub root: PathBuf,
    pub volume: String,
    pub node: String,
}

pub(super) fn hash(text: &str) -> String {
    Sha256::digest(text).iter().take(12).map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory).and_then(|opened| opened.sync_all()).map_err(at(directory))
}

impl Place {
    pub fn directory(&self) -> PathBuf {
        self.root.join(&self.volume)
    }

    /// A link counts, wherever it points.
    fn exists(&self) -> io::Result<bool> {
        match fs::symlink_metadata(self.directory()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            found => found.map(|_| true).map_err(at(&self.directory())),
        }
    }

    /// The name for [`Self::create`].
    pub fn reserve(&self) -> Scratch {
        let path = self.root.join(NAME).join(format!("tmp.{}.{:016x}", hash(&self.node), rand::random::<u64>()));
        OWNED.lock().insert(path.clone());
        Scratch(path)
    }

    /// Creates the directory with the [`Scratch::path`] that is given.
    pub fn create(&self, scratch: &Path) -> io::Result<()> {
        local_path::create_root(&self.root, false)?;
        trash::create_private(&self.root, NAME)?;
        directories::create(scratch, local_path::OWNER_ONLY).map(drop)
    }

    fn record(&self, request: &str) -> PathBuf {
        self.root.join(NAME).join(format!("restored.{}.{}.{}", self.volume, hash(&self.node), hash(request)))
    }

    pub fn is_restored(&self, request: &str) -> io::Result<bool> {
        let record = self.record(request);
        let is_restored = trash::is_private(&self.root, NAME)?
            && record.try_exists().map_err(at(&record))?
            && directories::names(&record)?.is_empty()
            && self.exists()?;
        if is_restored {
            // `install` may have been interrupted before this step.
            trash::mark_replaced(&self.root, &self.volume)?;
        }
        Ok(is_restored)
    }

    /// Takes a deleted claim's directory from the trash. Returns whether the directory exists then.
    pub fn recover(&self) -> io::Result<bool> {
        trash::restore_unless_superseded(&self.directory())?;
        self.exists()
    }

    /// Makes `scratch` the volume's directory, durably. With `replaces`, one that is in the way is [set_aside].
    /// Otherwise it stays, and the result is false.
    pub fn install(&self, scratch: &Scratch, request: &str, replaces: bool) -> io::Result<bool> {
        let directory = self.directory();
        let record = self.record(request);
        rustix::fs::syncfs(File::open(&scratch.0).map_err(at(&scratch.0))?).map_err(at(&scratch.0))?;
        match (self.exists()?, replaces) {
            (false, _) => {}
            (true, true) => set_aside::put(&directory)?,
            (true, false) => return trash::mark_replaced(&self.root, &self.volume).map(|()| false),
        }
        own_disk::forget(&directory, &self.node)?;
        remove_tree(&record)?;
        fs::rename(&scratch.0, &record).map_err(at(&record))?;
        sync(&self.root.join(NAME))?;
        // This one step delivers the data and completes the record.
        fs::rename(record.join(DATA), &directory).map_err(at(&directory))?;
        mark_volume(&directory);
        sync(&record)?;
        sync(&self.root)?;
        trash::mark_replaced(&self.root, &self.volume).map(|()| true)
    }

    /// Tells a target of a move that shares the root to leave the directory alone if the move is abandoned.
    pub fn mark_as_source(&self) -> io::Result<()> {
        trash::create_private(&self.root, NAME)?;
        let mark = self.root.join(NAME).join(format!("source.{}.{}", self.volume, hash(&self.node)));
        directories::create(&mark, local_path::OWNER_ONLY).map(drop)
    }

    /// Moves the directory, if it exists, to the trash for `retention`, or without that sets it aside. Returns false if
    /// it stays because another node has had the volume in this very root: the two share it, and it is the one in use.
    pub fn discard(&self, retention: Option<Duration>) -> io::Result<bool> {
        let is_foreign = |name: &String| {
            let mut parts = name.split('.').skip(1);
            parts.next() == Some(self.volume.as_str()) && parts.next() != Some(hash(&self.node).as_str())
        };
        if directories::names(&self.root.join(NAME))?.iter().any(is_foreign) {
            return Ok(false);
        }
        if self.exists()? {
            match retention {
                Some(retention) => trash::put(&self.directory(), retention)?,
                None => set_aside::put(&self.directory())?,
            }
            sync(&self.root)?;
        }
        Ok(true)
    }
}

/// Removes the node's temporary directories that have no owner, until the caller drops the future.
pub async fn run(node: &str) {
    loop {
        let sweeps = trash::roots().into_iter().map(|root| async move {
            let workspace = root.join(NAME);
            let node = node.to_owned();
            let swept = timeout(SWEEP_PERIOD, blocking::on_path(&workspace, move || sweep(&root, &node))).await;
            if let Ok(Err(error)) = swept {
                debug!(%error, "cannot remove the temporary files of a volume's restore");
            }
        });
        futures::future::join_all(sweeps).await;
        // Also poll, because there is no event for a disk that is mounted late, or for a killed child's last write.
        let _ = timeout(SWEEP_PERIOD, RELEASED.notified()).await;
    }
}

fn sweep(root: &Path, node: &str) -> io::Result<()> {
    if !trash::is_private(root, NAME)? {
        return Ok(());
    }
    let workspace = root.join(NAME);
    let prefix = format!("tmp.{}.", hash(node));
    let mut result = Ok(());
    for name in directories::names(&workspace)?.iter().filter(|name| name.starts_with(&prefix)) {
        let path = workspace.join(name);
        let is_owned = OWNED.lock().contains(&path);
        if !is_owned {
            result = result.and(remove_tree(&path));
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const DAY: Duration = Duration::from_secs(86400);

    fn place(root: &tempfile::TempDir, node: &str) -> Place {
        Place { root: root.path().join("volumes"), volume: "pvc-1".into(), node: node.into() }
    }

    fn scratch_with(place: &Place, text: &str) -> Scratch {
        let scratch = place.reserve();
        place.create(&scratch.path()).unwrap();
        fs::write(scratch.path().join("file"), text).unwrap();
        scratch
    }

    fn read(place: &Place) -> String {
        fs::read_to_string(place.directory().join("file")).unwrap()
    }

    fn read_set_aside(place: &Place) -> Vec<String> {
        let paths = set_aside::list(&place.root, &place.volume).unwrap();
        paths.iter().map(|path| fs::read_to_string(path.join("file")).unwrap()).collect()
    }

    #[test]
    fn a_restore_is_remembered_and_what_it_replaces_is_set_aside() {
        let root = tempfile::tempdir().unwrap();
        let place = place(&root, "a");
        assert!(!place.is_restored("first").unwrap() && !place.recover().unwrap());
        assert!(place.install(&scratch_with(&place, "1"), "first", false).unwrap());
        assert!(!place.install(&scratch_with(&place, "2"), "kept", false).unwrap());
        assert_eq!(read(&place), "1");
        for text in ["3", "4"] {
            assert!(place.install(&scratch_with(&place, text), text, true).unwrap());
        }
        let restored = ["first", "kept", "3", "4"].map(|request| place.is_restored(request).unwrap());
        assert_eq!(restored, [true, false, true, true]);
        assert_eq!(read_set_aside(&place), ["1", "3"]);

        assert!(place.discard(Some(DAY)).unwrap() && place.discard(Some(DAY)).unwrap());
        assert_eq!(directories::names(&place.root.join(trash::NAME)).unwrap().len(), 1);
        assert!(!place.is_restored("4").unwrap());
        assert!(!place.recover().unwrap(), "a superseded directory has come back in place of a newer copy");
        trash::restore(&place.directory()).unwrap();
        assert_eq!(read(&place), "4");

        fs::rename(place.directory(), place.root.join(trash::NAME).join("pvc-1.99999999999.60")).unwrap();
        assert!(place.recover().unwrap());
    }

    #[test]
    fn what_a_restore_has_replaced_does_not_stand_in_for_a_missing_directory() {
        let root = tempfile::tempdir().unwrap();
        let place = place(&root, "a");
        for text in ["1", "2"] {
            assert!(place.install(&scratch_with(&place, text), text, true).unwrap());
        }
        fs::remove_dir_all(place.directory()).unwrap();
        trash::restore(&place.directory()).unwrap();
        assert!(!place.recover().unwrap());
        assert_eq!(read_set_aside(&place), ["1"]);
    }

    #[test]
    fn a_directory_that_no_other_node_has_a_copy_of_is_discarded_to_no_trash() {
        let root = tempfile::tempdir().unwrap();
        let place = place(&root, "a");
        assert!(place.install(&scratch_with(&place, "1"), "first", false).unwrap());
        for _ in 0..2 {
            assert!(place.discard(None).unwrap());
        }
        assert!(!place.directory().exists());
        assert_eq!(read_set_aside(&place), ["1"]);
    }

    #[test]
    fn an_interrupted_restore_and_an_adopted_directory_outdate_the_trash_too() {
        for is_adopted in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let place = place(&root, "a");
            assert!(place.install(&scratch_with(&place, "1"), "first", false).unwrap());
            assert!(place.discard(Some(DAY)).unwrap());
            fs::create_dir(place.directory()).unwrap();
            if is_adopted {
                assert!(!place.install(&scratch_with(&place, "2"), "second", false).unwrap());
            } else {
                fs::create_dir(place.record("second")).unwrap();
                assert!(place.is_restored("second").unwrap());
            }
            fs::remove_dir(place.directory()).unwrap();
            trash::restore(&place.directory()).unwrap();
            assert!(!place.directory().exists());
        }
    }

    #[test]
    fn a_restore_that_crashed_before_its_last_step_is_repeated() {
        let root = tempfile::tempdir().unwrap();
        let place = place(&root, "a");
        fs::rename(&scratch_with(&place, "1").0, place.record("request")).unwrap();
        fs::create_dir(place.directory()).unwrap();
        assert!(!place.is_restored("request").unwrap());
        assert!(place.install(&scratch_with(&place, "2"), "request", true).unwrap());
        assert_eq!((read(&place).as_str(), place.is_restored("request").unwrap()), ("2", true));
    }

    #[test]
    fn a_sweep_spares_what_is_owned_recorded_or_another_nodes() {
        let root = tempfile::tempdir().unwrap();
        let own = place(&root, "a");
        let other = place(&root, "b");
        let owned = scratch_with(&own, "");
        let paths = [owned.path(), scratch_with(&own, "").path(), scratch_with(&other, "").path()];
        own.install(&scratch_with(&own, ""), "request", false).unwrap();
        sweep(&own.root, "a").unwrap();
        assert_eq!(paths.map(|path| path.exists()), [true, false, true]);
        assert!(own.is_restored("request").unwrap());
    }

    #[test]
    fn the_source_of_a_move_keeps_a_directory_that_it_shares_with_the_target() {
        let root = tempfile::tempdir().unwrap();
        let source = place(&root, "a");
        let target = place(&root, "b");
        target.install(&scratch_with(&target, "moved"), "request", true).unwrap();
        assert!(!source.discard(Some(DAY)).unwrap());
        assert_eq!(read(&target), "moved");
    }

    #[test]
    fn the_target_of_an_abandoned_move_keeps_a_directory_that_it_shares_with_the_source() {
        let root = tempfile::tempdir().unwrap();
        let source = place(&root, "a");
        let target = place(&root, "b");
        fs::create_dir_all(source.directory()).unwrap();
        source.mark_as_source().unwrap();
        assert!(!target.discard(Some(DAY)).unwrap() && source.directory().exists());
        assert!(source.discard(Some(DAY)).unwrap() && !source.directory().exists());
    }

    #[test]
    fn a_link_is_no_workspace() {
        let root = tempfile::tempdir().unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        let place = place(&root, "a");
        fs::create_dir(&place.root).unwrap();
        symlink(elsewhere.path(), place.root.join(NAME)).unwrap();
        assert!(place.create(&place.reserve().path()).is_err());
        assert_eq!(fs::read_dir(elsewhere.path()).unwrap().count(), 0);
    }
}
