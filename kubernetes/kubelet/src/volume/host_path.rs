//! hostPath volumes, and the volumes of the local-path provisioner, which are hostPaths that the kubelet manages.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    fs::{self, File, FileType, Permissions},
    io,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Component, Path, PathBuf},
};

use api_types::core::{HostPathType, HostPathVolumeSource};
use tracing::warn;

use super::{Error, Mounted, Request, directories, in_use, mounter, plugin::VolumePlugin};
use crate::{blocking, tree::at};

/// Where the default storage class keeps its volumes.
const DEFAULT_PARENT: &str = "/var/lib/rudder/volumes";
const OWNER_ONLY: u32 = 0o700;

impl VolumePlugin for HostPathVolumeSource {
    fn set_up(&self, request: &Request) -> Result<Mounted, Error> {
        let path = PathBuf::from(self.path.as_str());
        if path.components().any(|part| part == Component::ParentDir) {
            return Err(Error::HostPathBackstep(path));
        }
        if request.first_use && request.persistent.is_some_and(|persistent| !persistent.mount_options.is_empty()) {
            return Err(Error::Unsupported("mountOptions on hostPath volumes".into()));
        }
        let kind = self.type_.as_ref().unwrap_or(&HostPathType::Unset);
        let local_path =
            request.persistent.filter(|persistent| persistent.local_path && *kind == HostPathType::DirectoryOrCreate);
        let Some(persistent) = local_path else {
            create(&path, kind)?;
            check_type(&path, kind)?;
            let may_be_missing =
                matches!(kind, HostPathType::Unset | HostPathType::DirectoryOrCreate | HostPathType::FileOrCreate);
            return Ok(Mounted { path, may_be_missing, ..Mounted::default() });
        };

        // Read first: the directory of a pod that starts at the same time exists before its marker does.
        let has_existed = persistent.had_directory || in_use::has_user(request);
        if has_existed && !path.try_exists().map_err(at(&path))? {
            return Err(Error::DirectoryLost(path));
        }
        if let Some(parent) = path.parent() {
            parent.parent().map_or(Ok(false), |above| directories::create(above, directories::PUBLIC))?;
            directories::create(parent, OWNER_ONLY)?;
            restrict_parent(parent, request.first_use)?;
        }
        // The claim's pods need not run as root.
        let is_new = !has_existed && directories::create(&path, 0o777)?;
        check_type(&path, kind)?;
        let set_group = (is_new || request.first_use) && !persistent.read_only;
        // The group is applied only once, so the pod waits for a disk that has become read-only.
        if set_group && request.fs_group().is_some() && mounter::is_read_only(&path)? {
            return Err(Error::Ownership(at(&path)(io::ErrorKind::ReadOnlyFilesystem)));
        }
        in_use::register(request, &path, set_group)?;
        Ok(Mounted { path, relabel: true, ..Mounted::default() })
    }
}

/// Restricts the default class's directory, even if no pod uses a volume in it now.
pub async fn restrict_default_parent() {
    let parent = Path::new(DEFAULT_PARENT);
    let restrict = || if parent.is_dir() { restrict_parent(parent, true) } else { Ok(()) };
    if let Err(error) = blocking::on_path(parent, restrict).await {
        warn!(%error, "cannot keep local users out of the default class's volumes");
    }
}

/// Restricts a directory that holds nothing but volumes, and so belongs to the provisioner. Any other belongs to the
/// administrator.
fn restrict_parent(parent: &Path, warn_if_open: bool) -> io::Result<()> {
    let is_default = parent == Path::new(DEFAULT_PARENT) && !parent.is_symlink();
    let mode = fs::metadata(parent).map_err(at(parent))?.permissions().mode();
    // The sticky bit marks a directory for everyone, such as /tmp, even while it is empty.
    let is_dedicated = || {
        mode & 0o1000 == 0
            && directories::holds_only(parent, |entry| entry.file_name().to_string_lossy().starts_with("pvc-"))
    };
    if mode & 0o077 != 0 && (is_default || is_dedicated()) {
        return directories::restrict(parent, OWNER_ONLY);
    }
    if warn_if_open && mode & 0o001 != 0 {
        let directory = parent.display();
        warn!(%directory, "local users can reach the volumes in this directory; it has other uses, so its mode stays");
    }
    Ok(())
}

fn create(path: &Path, kind: &HostPathType) -> io::Result<()> {
    match kind {
        HostPathType::DirectoryOrCreate => directories::create(path, directories::PUBLIC).map(drop),
        HostPathType::FileOrCreate => match File::create_new(path) {
            Ok(file) => file.set_permissions(Permissions::from_mode(0o644)).map_err(at(path)),
            Err(_) if path.exists() => Ok(()),
            Err(error) => Err(at(path)(error)),
        },
        _ => Ok(()),
    }
}

fn check_type(path: &Path, kind: &HostPathType) -> Result<(), Error> {
    let (test, expected): (fn(&FileType) -> bool, _) = match kind {
        HostPathType::Unset => return Ok(()),
        HostPathType::Directory | HostPathType::DirectoryOrCreate => (FileType::is_dir, "a directory"),
        HostPathType::File | HostPathType::FileOrCreate => (FileType::is_file, "a file"),
        HostPathType::Socket => (FileTypeExt::is_socket, "a socket file"),
        HostPathType::CharDevice => (FileTypeExt::is_char_device, "a character device"),
        HostPathType::BlockDevice => (FileTypeExt::is_block_device, "a block device"),
        HostPathType::Other(_) => return Err(Error::Unsupported(format!("hostPath volumes of type \"{kind}\""))),
    };
    if fs::metadata(path).is_ok_and(|found| test(&found.file_type())) {
        return Ok(());
    }
    Err(Error::HostPathType { path: path.to_owned(), expected })
}
