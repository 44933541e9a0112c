//! Mounts a pod's volume through its driver.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    fs,
    path::{Path, PathBuf},
};

use api_types::ApiObject;
use tracing::warn;

use super::{
    Cause, Error, Source,
    driver::{Driver, Response, directory_name},
    lock_of_pod,
    source::FetchedSecret,
};
use crate::{
    paths::pod_directory,
    volume::{self, Mounted, Request, claim::Persistent, directories, in_use, mounter, plugin::propagates_to_host},
};

/// Blocks. As upstream, the driver is not called for a path that is already a mount point.
pub fn mount(request: &Request, source: &Source, secret: FetchedSecret) -> Result<Mounted, Error> {
    let lock = lock_of_pod(request.pod.uid());
    let _held = lock.lock();
    let mounted =
        set_up(request, source, secret).map_err(|cause| Error { driver: source.driver.to_string(), cause })?;
    Ok(mounted.through(request.persistent))
}

fn set_up(request: &Request, source: &Source, secret: FetchedSecret) -> Result<Mounted, Cause> {
    let path = directory(request, source)?;
    let read_only = source.read_only;
    let find_driver = || Driver::find(request.options, &source.driver);
    let is_new = !mounter::is_mounted(&path)?;
    if !is_new && !request.first_use {
        // After a restart of the kubelet, containers can use a volume that is still mounted without its driver.
        let relabel = mounter::has_selinux_labels(&path)?
            && find_driver().is_ok_and(|driver| driver.capabilities.selinux_relabel);
        return Ok(Mounted { path, read_only, relabel: relabel && !read_only, ..Mounted::default() });
    }
    if request.persistent.is_some_and(Persistent::is_block) {
        return Err(volume::Error::Unsupported("flexVolume volumes with volumeMode Block".into()).into());
    }
    if request.persistent.is_some_and(|persistent| !persistent.mount_options.is_empty()) {
        return Err(volume::Error::Unsupported("mountOptions on flexVolume volumes".into()).into());
    }
    let driver = find_driver()?;
    if driver.capabilities.attach {
        return Err(Cause::Attaches);
    }
    if is_new {
        let (options, secrets) = source.mount_options(request, secret)?;
        directories::create(&path, directories::PRIVATE)?;
        if driver.mount(&path, &options, &secrets).inspect_err(|_| undo(&driver, &path))? == Response::NotSupported {
            bind_device_mount(request, source, &path).inspect_err(|_| undo(&driver, &path))?;
        }
    }
    // A driver that only writes files is called again after a restart of the kubelet, under running containers.
    let set_group = driver.capabilities.fs_group && !read_only && (request.first_use || mounter::is_mounted(&path)?);
    if request.persistent.is_some() {
        in_use::register(request, &path, set_group)?;
    } else if set_group {
        request.apply_fs_group(&path)?;
    }
    let relabel = driver.capabilities.selinux_relabel && !read_only;
    Ok(Mounted { path, read_only, relabel, ..Mounted::default() })
}

fn directory(request: &Request, source: &Source) -> Result<PathBuf, Cause> {
    let volumes = pod_directory(request.options, request.pod.uid()).join("volumes");
    let name = request.name();
    if Path::new(name).file_name().is_none_or(|last| last != name) {
        return Err(volume::Error::InvalidName(name.to_owned()).into());
    }
    Ok(volumes.join(directory_name(&source.driver)?).join(name))
}

/// Upstream's default for `mount`: a bind mount of the directory in which the volume's device is mounted on the node.
fn bind_device_mount(request: &Request, source: &Source, path: &Path) -> Result<(), Cause> {
    let plugin = request.options.root_dir.join("plugins/kubernetes.io/flexvolume");
    let device_mount = plugin.join(source.driver.as_str()).join("mounts").join(request.name());
    fs::metadata(&device_mount).map_err(::host::tree::at(&device_mount)).map_err(Cause::DefaultMount)?;
    mounter::bind(&device_mount, path, propagates_to_host(request.pod)).map_err(Cause::DefaultMount)
}

/// Reverses a failed call. The next attempt must not mistake its mount for a finished one, and a pod that is left with
/// no directory can be deleted without the faulty driver.
fn undo(driver: &Driver, path: &Path) {
    if mounter::is_mounted(path).unwrap_or(true) {
        // The driver's error is not logged: it may repeat the secret of the failed call.
        let _ = driver.unmount(path);
        if let Err(error) = mounter::unmount_below(path) {
            warn!(%error, "cannot reverse the failed mount of a FlexVolume driver");
        }
    }
    // A directory with files stays until the driver has unmounted it at the pod's end.
    let _ = fs::remove_dir(path);
}
