//! Raw block volumes. As upstream, a pod's device is a link in the pod's directory, which its containers get, and a bind
//! mount in the plugin's directory, from which upstream's kubelet learns who uses the device.

#![allow(clippy::disallowed_methods, reason = "runs on the volume manager's threads")]

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{FileTypeExt, symlink},
    path::{Path, PathBuf},
    process::Command,
};

use host::tree::at;

use super::{
    directories::{self, remove_entry},
    mounter,
};

pub struct DeviceMap {
    pub link: PathBuf,
    /// The bind mount.
    pub global: PathBuf,
}

impl DeviceMap {
    /// Creates the link. Returns false if it was there already.
    pub fn link_to(&self, device: &Path) -> io::Result<bool> {
        create_parent(&self.link)?;
        match symlink(device, &self.link) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            created => created.map(|()| true).map_err(at(&self.link)),
        }
    }

    pub fn bind(&self, device: &Path) -> io::Result<()> {
        if !is_block_device(device)? {
            return Err(at(device)(io::Error::other("not a block device")));
        }
        if mounter::is_mounted(&self.global)? {
            return Ok(());
        }
        create_parent(&self.global)?;
        File::create(&self.global).map_err(at(&self.global))?;
        mounter::bind(device, &self.global, true)
    }

    /// Removes the bind mount. The link stays.
    pub fn unbind(&self) -> io::Result<()> {
        detach_loop_devices(&self.global)?;
        mounter::unmount_below(&self.global)?;
        remove_entry(&self.global)
    }
}

pub fn is_block_device(path: &Path) -> io::Result<bool> {
    Ok(fs::metadata(path).map_err(at(path))?.file_type().is_block_device())
}

fn create_parent(path: &Path) -> io::Result<bool> {
    path.parent().map_or(Ok(false), |parent| directories::create(parent, directories::PRIVATE))
}

/// Upstream's kubelet holds the bind mount open with a loop device.
fn detach_loop_devices(file: &Path) -> io::Result<()> {
    let Ok(file) = fs::canonicalize(file) else { return Ok(()) };
    for device in directories::entries(Path::new("/sys/block")) {
        let backing = fs::read_to_string(device.path().join("loop/backing_file"));
        if backing.is_ok_and(|backing| Path::new(backing.trim_end()) == file) {
            mounter::run(Command::new("losetup").arg("-d").arg(Path::new("/dev").join(device.file_name())))?;
        }
    }
    Ok(())
}
