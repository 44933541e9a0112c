//! Tracks which pods use a PersistentVolume that `fsGroup` applies to. Each pod has a marker in its directory, so a
//! kubelet that has just started knows the users before their workers have run.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use api_types::ApiObject;
use parking_lot::Mutex;

use super::{Error, Request, directories};
use crate::{Options, blocking::Locks, paths::pod_directory};

/// The directory of the markers. It is outside `volumes`, where a marker would be measured as a volume.
pub const MARKERS: &str = "volumes-in-use";

/// Registers the pod as a user of the volume at `path`. With `set_group`, `fsGroup` is applied first, unless another
/// pod uses the volume: a database refuses to work once the modes of its files have changed.
pub fn register(request: &Request, path: &Path, set_group: bool) -> Result<(), Error> {
    // When pods start together, one changes the ownership and the others wait for it.
    let lock = lock_of(request.name());
    let _held = lock.lock();
    if set_group && !has_other_user(request) {
        request.apply_fs_group(path)?;
    }
    directories::create(&marker(request, request.pod.uid()), directories::PRIVATE)?;
    Ok(())
}

/// Whether a pod on the node, this one included, has had the volume since its start.
pub fn has_user(request: &Request) -> bool {
    marker(request, request.pod.uid()).exists() || has_other_user(request)
}

/// The uids of the pods that have a marker, a mount or a device for the PersistentVolume. It reads only names, since
/// access to a mount may hang.
pub fn users(options: &Options, volume: &str) -> Vec<String> {
    let is_user = |uid: &String| {
        let pod = pod_directory(options, uid);
        let plugins = ["volumes", "volumeDevices"].into_iter().flat_map(|kind| directories::entries(&pod.join(kind)));
        let mut parents = plugins.map(|plugin| plugin.path()).chain([pod.join(MARKERS)]);
        parents.any(|parent| directories::entries(&parent).any(|entry| entry.file_name() == volume))
    };
    directories::pod_uids_on_disk(options).into_iter().filter(is_user).collect()
}

/// The uids of the pods that have a marker for the PersistentVolume. Unlike [`users`], it takes no error for absence.
pub fn registered(options: &Options, volume: &str) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    for uid in directories::names(&options.root_dir.join("pods"))? {
        if directories::names(&pod_directory(options, &uid).join(MARKERS))?.iter().any(|name| name == volume) {
            found.push(uid);
        }
    }
    Ok(found)
}

fn has_other_user(request: &Request) -> bool {
    let mut others = directories::pod_uids_on_disk(request.options).into_iter().filter(|uid| uid != request.pod.uid());
    others.any(|uid| marker(request, &uid).exists())
}

fn marker(request: &Request, uid: &str) -> PathBuf {
    pod_directory(request.options, uid).join(MARKERS).join(request.name())
}

pub fn lock_of(volume: &str) -> Arc<Mutex<()>> {
    static LOCKS: Locks<Mutex<()>> = Locks::new();
    LOCKS.of(volume)
}
