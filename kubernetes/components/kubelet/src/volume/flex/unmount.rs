//! Unmounts a pod's volumes through their drivers. It works from the names of the directories alone.

use std::{
    io,
    path::{Path, PathBuf},
};

use super::{
    Cause, Error,
    driver::{Driver, Response},
    is_driver_directory, lock_of_pod,
};
use crate::{
    Options,
    paths::pod_directory,
    volume::{directories, manager::for_pod, mounter, teardown::TEARDOWN},
};

/// A volume's directory in a pod's.
struct Directory {
    driver: String,
    name: String,
    path: PathBuf,
}

fn list(options: &Options, uid: &str) -> io::Result<Vec<Directory>> {
    let volumes = pod_directory(options, uid).join("volumes");
    let mut found = Vec::new();
    for plugin in directories::names(&volumes)?.iter().filter(|plugin| is_driver_directory(plugin)) {
        let parent = volumes.join(plugin);
        let directory = |name: String| Directory { driver: plugin.replace('~', "/"), path: parent.join(&name), name };
        found.extend(directories::names(&parent)?.into_iter().map(directory));
    }
    Ok(found)
}

/// Unmounts all volumes of a pod. Returns the errors with the names of their volumes.
pub async fn unmount_all(options: &Options, uid: &str) -> io::Result<Vec<(String, Error)>> {
    let options = options.clone();
    let own_uid = uid.to_owned();
    for_pod(uid, TEARDOWN, move || {
        let lock = lock_of_pod(&own_uid);
        let _held = lock.lock();
        if list(&options, &own_uid)?.is_empty() { Ok(Vec::new()) } else { unmount_each(&options, &own_uid) }
    })
    .await
}

/// Removes the directories of a pod's volumes without their drivers. It fails at one that is mounted or has files.
pub fn remove_directories(options: &Options, uid: &str) -> io::Result<()> {
    list(options, uid)?.iter().try_for_each(|directory| directories::remove_entry(&directory.path))
}

fn unmount_each(options: &Options, uid: &str) -> io::Result<Vec<(String, Error)>> {
    // A subPath is a mount of the volume that the driver does not know.
    mounter::unmount_below(&pod_directory(options, uid).join("volume-subpaths"))?;
    let failure = |Directory { driver, name, path }| {
        let cause = unmount(options, &driver, &path).err()?;
        Some((name, Error { driver, cause }))
    };
    Ok(list(options, uid)?.into_iter().filter_map(failure).collect())
}

fn unmount(options: &Options, driver: &str, path: &Path) -> Result<(), Cause> {
    if Driver::find(options, driver)?.unmount(path)? == Response::NotSupported {
        mounter::unmount_below(path)?;
        return Ok(directories::remove_entry(path)?);
    }
    directories::remove_entry(path).map_err(Cause::LeftBehind)
}
