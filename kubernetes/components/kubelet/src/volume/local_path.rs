//! The directories of the local-path provisioner's volumes, which the kubelet creates. They are mounted as `local`
//! volumes, or as hostPaths if they were provisioned for an earlier release.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path};

use host::tree::at;
use local_volume::layout::{DEFAULT_ROOT, RECORDS, TRASH, WORKSPACE, root_of};
use tracing::warn;

use super::{Error, Request, claim::Persistent, directories, in_use, mounter, root::Root, trash};
use crate::blocking;

pub const OWNER_ONLY: u32 = 0o700;

/// Puts the generation that pods may mount at the volume's path, or creates the directory unless it has existed before.
/// Returns whether it is new.
pub fn ensure_directory(request: &Request, persistent: &Persistent, path: &Path) -> Result<bool, Error> {
    if let Some(reason) = &persistent.hold {
        return Err(Error::Held(reason.clone()));
    }
    let root = path.parent().ok_or_else(|| Error::LocalPathType(path.to_owned()))?;
    // Read first: the directory of a pod that starts at the same time exists before its marker does.
    let has_existed = persistent.had_directory || persistent.pointer.is_recorded || in_use::has_user(request);
    if !has_existed || root.try_exists().map_err(at(root))? {
        create_root(root, request.first_use)?;
    }
    // An edited copy of a PersistentVolume may have another name than its directory, and then has no generations.
    if root_of(&persistent.name, path).is_none() {
        let is_new = !has_existed && directories::create(path, 0o777)?;
        fs::metadata(path).map_err(at(path))?;
        return Ok(is_new);
    }
    trash::learn(root);
    Ok(Root(root).with_disk(&persistent.name, &request.options.node_name, |disk| {
        let is_new = !has_existed && disk.create()?;
        disk.activate(&persistent.pointer, &persistent.argument).map(|_| is_new)
    })?)
}

/// Creates the parent of volumes if it is missing, and keeps the machine's users out of it.
pub fn create_root(root: &Path, warn_if_open: bool) -> io::Result<()> {
    root.parent().map_or(Ok(false), |above| directories::create(above, directories::PUBLIC))?;
    directories::create(root, OWNER_ONLY)?;
    restrict_parent(root, warn_if_open)
}

/// Whether `fsGroup` is due for a writable claim. It is applied only once, not again after a reboot, so the pod waits
/// for a disk that has become read-only.
pub fn needs_group(request: &Request, path: &Path, is_new: bool) -> Result<bool, Error> {
    let is_due = is_new || request.first_use;
    if is_due && request.fs_group().is_some() && mounter::is_read_only(path)? {
        return Err(Error::Ownership(at(path)(io::ErrorKind::ReadOnlyFilesystem)));
    }
    Ok(is_due)
}

/// Restricts the default class's directory, even if no pod uses a volume in it now.
pub async fn restrict_default_parent() {
    let parent = Path::new(DEFAULT_ROOT);
    let restrict = || if parent.is_dir() { restrict_parent(parent, true) } else { Ok(()) };
    if let Err(error) = blocking::on_path(parent, restrict).await {
        warn!(%error, "cannot keep local users out of the default class's volumes");
    }
}

/// Restricts a directory that holds nothing but volumes, and so belongs to the provisioner. Any other belongs to the
/// administrator.
fn restrict_parent(parent: &Path, warn_if_open: bool) -> io::Result<()> {
    let is_default = parent == Path::new(DEFAULT_ROOT) && !parent.is_symlink();
    let mode = fs::metadata(parent).map_err(at(parent))?.permissions().mode();
    // The sticky bit marks a directory for everyone, such as /tmp, even while it is empty.
    let is_own = |name: &str| name.starts_with("pvc-") || [RECORDS, TRASH, WORKSPACE].contains(&name);
    let is_dedicated =
        || mode & 0o1000 == 0 && directories::holds_only(parent, |entry| is_own(&entry.file_name().to_string_lossy()));
    if mode & 0o077 != 0 && (is_default || is_dedicated()) {
        return directories::restrict(parent, OWNER_ONLY);
    }
    if warn_if_open && mode & 0o001 != 0 {
        let directory = parent.display();
        warn!(%directory, "local users can reach the volumes in this directory; it has other uses, so its mode stays");
    }
    Ok(())
}
