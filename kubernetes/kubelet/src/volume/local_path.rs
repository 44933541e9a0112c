//! The directories of the local-path provisioner's volumes, which the kubelet creates. They are mounted as `local`
//! volumes, or as hostPaths if they were provisioned for an earlier release.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path};

use tracing::warn;

use super::{
    Error, Request, claim::Persistent, directories, in_use, mark::mark_volume, mounter, origin, own_disk, trash,
    workspace,
};
use crate::{blocking, tree::at};

pub const OWNER_ONLY: u32 = 0o700;

/// Takes the volume's directory from the trash, or creates it unless it has existed before. Returns whether it is new.
pub fn ensure_directory(request: &Request, persistent: &Persistent, path: &Path) -> Result<bool, Error> {
    // Read first: the directory of a pod that starts at the same time exists before its marker does.
    let has_existed = persistent.had_directory || in_use::has_user(request);
    path.parent().into_iter().for_each(trash::learn);
    if !path.try_exists().map_err(at(path))? {
        trash::restore(path)?;
    }
    if path.try_exists().map_err(at(path))? {
        own_disk::check_and_record(path, &request.options.node_name)?;
    } else if has_existed {
        return Err(Error::DirectoryLost(path.to_owned()));
    }
    let mark = origin::read(path)?;
    persistent.origin.check(mark).map_err(|mismatch| Error::ForeignDirectory { path: path.to_owned(), mismatch })?;
    if let Some(parent) = path.parent() {
        create_root(parent, request.first_use)?;
    }
    // The claim's pods need not run as root.
    let is_new = !has_existed && directories::create(path, 0o777)?;
    mark_volume(path);
    if mark.is_none() {
        origin::write(path, &persistent.name, persistent.origin.mark_of_adopted());
    }
    Ok(is_new)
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
    let parent = Path::new(trash::DEFAULT_ROOT);
    let restrict = || if parent.is_dir() { restrict_parent(parent, true) } else { Ok(()) };
    if let Err(error) = blocking::on_path(parent, restrict).await {
        warn!(%error, "cannot keep local users out of the default class's volumes");
    }
}

/// Restricts a directory that holds nothing but volumes, and so belongs to the provisioner. Any other belongs to the
/// administrator.
fn restrict_parent(parent: &Path, warn_if_open: bool) -> io::Result<()> {
    let is_default = parent == Path::new(trash::DEFAULT_ROOT) && !parent.is_symlink();
    let mode = fs::metadata(parent).map_err(at(parent))?.permissions().mode();
    // The sticky bit marks a directory for everyone, such as /tmp, even while it is empty.
    let is_own = |name: &str| name.starts_with("pvc-") || name == trash::NAME || name == workspace::NAME;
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
