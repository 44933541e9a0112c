//! The backups on this machine, for commands that do not read them.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use backup::{collection::each_key, scratch, stored};
use cluster_config::data_dir::{
    DataDir,
    removal::{remove_if_empty, store_entries},
};
use credentials::encryption::Decryptor;
use schema::ObjectExt as _;
use storage::{Change, Observer, Store};
use target::{MOVES, directory, recorded_target::Record, s3, series};
use tokio::runtime::Handle;

use crate::{history, restore};

/// The directories with the repositories of volumes.
const TARGETS: [&str; 2] = [s3::VOLUMES, MOVES];

/// When the store last added to this server's series. `dir` is `--backup-dir`.
pub fn last_write(data_dir: &DataDir, dir: Option<PathBuf>) -> Option<SystemTime> {
    let name = std::fs::read_to_string(data_dir.backup_series()).ok().filter(|name| series::is_name(name))?;
    let dir = dir.or_else(|| Record::load(data_dir).ok()??.dir);
    series::last_write(&dir.unwrap_or_else(|| data_dir.backups()).join(name))
}

/// The backups in the data directory, and the stores that restores have set aside. They hold the cluster's keys.
pub fn kept_in(data_dir: &DataDir) -> Vec<PathBuf> {
    let mut kept = restore::set_aside(data_dir);
    kept.extend(Some(data_dir.backups()).filter(|dir| dir.exists()));
    kept
}

/// What `rudder reset --backups` deletes. The backups' directory may be a disk with other files, or a link to one, and
/// a restore sets aside all files of the store's directory.
pub fn deletable(data_dir: &DataDir) -> anyhow::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for dir in restore::set_aside(data_dir) {
        paths.extend(Some(dir.join("pki")).filter(|pki| pki.symlink_metadata().is_ok()));
        paths.extend(store_entries(&dir)?);
        paths.extend(store_entries(&dir.join("store"))?);
    }
    let backups = data_dir.backups();
    paths.extend(series::entries(&backups)?.into_iter().filter(|path| is_series(path)));
    for target in TARGETS {
        paths.extend(directory::own_entries(&backups.join(target))?);
    }
    Ok(paths)
}

fn is_series(path: &Path) -> bool {
    series::is_name(series::name(path)) && path.is_dir()
}

/// For `rudder reset`: removes temporary directories, and deletes the backups in the data directory or says that they stay.
pub fn reset(data_dir: &DataDir, delete: bool) -> anyhow::Result<()> {
    scratch::remove_abandoned(data_dir.path());
    scratch::remove_abandoned(&data_dir.store());
    if !delete {
        for dir in kept_in(data_dir) {
            println!(
                "kept {}, with the cluster's objects and keys; `rudder reset --backups` deletes it",
                dir.display()
            );
        }
        return Ok(());
    }
    for path in deletable(data_dir)? {
        if is_series(&path) {
            series::remove(&path)?;
        } else {
            host::tree::remove_tree(&path)?;
        }
    }
    for dir in restore::set_aside(data_dir) {
        remove_if_empty(&dir.join("store"));
        remove_if_empty(&dir);
        if dir.exists() {
            println!("kept {}, which has files that Rudder did not create", dir.display());
        }
    }
    TARGETS.iter().for_each(|target| remove_if_empty(&data_dir.backups().join(target)));
    remove_if_empty(&data_dir.backups());
    Ok(())
}

/// The directories of the local-path volumes in this server's store. The caller must hold the data directory's lock.
pub fn volume_directories(data_dir: &DataDir) -> anyhow::Result<Vec<PathBuf>> {
    if !data_dir.store_identity().exists() {
        return Ok(Vec::new());
    }
    let store = open(&data_dir.store().join("member/store"))?;
    let mut directories = Vec::new();
    each_key(&store, history::volumes::PREFIX, |_, value| {
        // The administrator may have had PersistentVolumes encrypted.
        if let Some(volume) = stored::decode(value).ok().filter(history::volumes::is_local_path) {
            directories.extend(["/spec/local/path", "/spec/hostPath/path"].map(|path| volume.text(path).into()));
        }
        Ok(())
    })?;
    Ok(directories)
}

/// For `rudder member recover`: keeps the volumes safe from a store that may lack the latest writes. It blocks.
pub fn protect_volumes(data_dir: &DataDir, store: &Path) -> anyhow::Result<()> {
    let decryptor = Handle::current().block_on(Decryptor::open(&data_dir.pki()))?;
    let store = open(store)?;
    restore::protect_volumes(&store, &decryptor)?;
    store.flush()?;
    Ok(())
}

fn open(directory: &Path) -> anyhow::Result<Store> {
    Ok(Store::open(directory, storage::Options { observer: Arc::new(Unobserved), cache_bytes: 1 << 20 })?)
}

struct Unobserved;

impl Observer for Unobserved {
    fn applied(&self, _change: Change) {}
    fn restored(&self, _revision: i64, _compacted: i64) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_deletes_the_backups_and_no_other_files_beside_them() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::at(directory.path());
        let own = [
            "backups/20261121T180000Z-node1-5f2c01ab/series.json",
            "backups/moves/password",
            "backups/moves/pvc-1/cluster",
            "backups/volumes/pvc-1/cluster",
            "before-restore-20261121T180000Z/pki/ca.key",
            "before-restore-20261121T180000Z/store/member/identity",
            "store/before-restore-20261121T180000Z/member/identity",
        ];
        let others = [
            "backups/notes",
            "backups/volumes/password",
            "backups/volumes/photos/cluster",
            "backups/volumes/pvc-2/data/file",
            "before-restore-20261121T180000Z/store/photos/file",
            "before-restore-by-hand/pki/ca.key",
        ];
        let path = |name: &str| directory.path().join(name);
        own.iter().chain(&others).for_each(|name| host::files::write(&path(name), "", 0o600).unwrap());
        reset(&data_dir, true).unwrap();
        let left: Vec<&str> = own.into_iter().chain(others).filter(|name| path(name).exists()).collect();
        assert_eq!(left, others);
        assert!(!path("backups/moves").exists());
    }
}
