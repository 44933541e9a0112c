//! A parent directory of local-path volumes, as the file system on which [`local_volume::disk`] works.

#![allow(clippy::disallowed_methods, reason = "runs through `blocking`")]

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::Path,
    time::SystemTime,
};

use host::tree::{at, mount_id, open_child, open_directory};
use local_volume::{
    disk::{Disk, Files},
    held::{Stamp, Stat},
    layout::{Entry, RECORDS, TRASH},
    origin::Mark,
};
use parking_lot::Mutex;
use rustix::{
    fs::{AtFlags, CWD, StatxAttributes, StatxFlags, lgetxattr, statx},
    io::Errno,
};
use serde::Deserialize;

use super::directories;
use crate::blocking::Locks;

/// The extended attributes that release 0.4 has given a volume's directory: its name, and a [`StoredMark`].
const NAME_ATTRIBUTE: &str = "user.rudder.volume";
const MARK_ATTRIBUTE: &str = "user.rudder.origin";

/// All methods block.
#[derive(Clone, Copy)]
pub struct Root<'a>(pub &'a Path);

#[derive(Deserialize)]
struct StoredMark {
    volume: String,
    /// Backups and `cp -a` copy the attribute, and it means nothing on the copy.
    inode: u64,
    mark: Mark,
}

impl Root<'_> {
    /// Runs `work` while nothing else in this process changes the volume's directories.
    pub fn with_disk<T>(
        self,
        volume: &str,
        node: &str,
        work: impl FnOnce(&mut Disk) -> io::Result<T>,
    ) -> io::Result<T> {
        self.with_disk_among(None, volume, node, work)
    }

    /// Like [`Self::with_disk`], for a caller that has listed the root once for all its volumes.
    pub(crate) fn with_disk_among<T>(
        self,
        entries: Option<&[Entry]>,
        volume: &str,
        node: &str,
        work: impl FnOnce(&mut Disk) -> io::Result<T>,
    ) -> io::Result<T> {
        static LOCKS: Locks<Mutex<()>> = Locks::new();
        let lock = LOCKS.of(self.0.join(volume));
        let _held = lock.lock();
        // A name that has gone since the listing shows a rename, whose new name the listing may lack.
        let is_there = |entry: &Entry| entry.volume != volume || self.0.join(&entry.name).symlink_metadata().is_ok();
        let has_path = |entries: &[Entry]| entries.iter().any(|entry| entry.name == volume);
        let is_current = |entries: &&[Entry]| {
            entries.iter().all(is_there) && has_path(entries) == self.0.join(volume).symlink_metadata().is_ok()
        };
        work(&mut match entries.filter(is_current) {
            Some(entries) => Disk::among(entries, &self, volume, node)?,
            None => Disk::open(&self, volume, node)?,
        })
    }

    /// Whether the root has a directory of this name that is no link, no mount and not another user's.
    pub(crate) fn is_private(self, name: &str) -> io::Result<bool> {
        let path = self.0.join(name);
        let parent = match open_directory(self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            opened => opened?,
        };
        let opened = match open_child(&parent, name.as_ref()) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(false),
            opened => opened.map_err(at(&path))?,
        };
        let is_own = fs::symlink_metadata(&path).map_err(at(&path))?.uid() == rustix::process::geteuid().as_raw();
        Ok(is_own && mount_id(&opened).map_err(at(&path))? == mount_id(&parent).map_err(at(self.0))?)
    }

    /// Creates a directory for which [`Self::is_private`] holds, unless it exists.
    pub(crate) fn create_private(self, name: &str) -> io::Result<()> {
        let path = self.0.join(name);
        match fs::DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => sync(self.0)?,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(at(&path)(error)),
        }
        let refusal = || at(&path)(io::Error::other("it is a link, a mount point or another user's; remove it"));
        self.is_private(name)?.then_some(()).ok_or_else(refusal)
    }
}

impl Files for Root<'_> {
    fn root(&self) -> &Path {
        self.0
    }

    fn now(&self) -> u64 {
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
    }

    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        let is_trusted = directory.is_empty() || self.is_private(directory)?;
        if is_trusted { directories::names(&self.0.join(directory)) } else { Ok(Vec::new()) }
    }

    fn stat(&self, name: &str) -> io::Result<Option<Stat>> {
        let path = self.0.join(name);
        let read = |path: &Path, flags| statx(CWD, path, flags, StatxFlags::BASIC_STATS | StatxFlags::BTIME);
        // A link that leads nowhere counts like the mount point of a missing disk.
        let own = match read(&path, AtFlags::empty()).or_else(|error| match error {
            Errno::NOENT => read(&path, AtFlags::SYMLINK_NOFOLLOW),
            _ => Err(error),
        }) {
            Err(Errno::NOENT) => return Ok(None),
            found => found.map_err(at(&path))?,
        };
        let parent = read(self.0, AtFlags::empty()).map_err(at(self.0))?;
        let is_empty = match fs::read_dir(&path) {
            Ok(mut entries) => entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found")),
            // Where root is squashed, as on NFS, a pod may have closed its directory to the node.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => false,
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => true,
            Err(error) => return Err(at(&path)(error)),
        };
        let born = u64::try_from(own.stx_btime.tv_sec).ok().filter(|_| own.stx_mask & StatxFlags::BTIME.bits() != 0);
        let born =
            born.and_then(|seconds| seconds.checked_mul(1_000_000_000)?.checked_add(own.stx_btime.tv_nsec.into()));
        let mark =
            attribute(&path, MARK_ATTRIBUTE)?.and_then(|value| serde_json::from_slice::<StoredMark>(&value).ok());
        Ok(Some(Stat {
            stamp: Stamp { inode: own.stx_ino, born },
            empty_since: is_empty.then_some(own.stx_mtime.tv_sec),
            // Kernels before 5.8 do not report the attribute. The device shows all but a bind mount of the same disk.
            is_mount_point: !path.is_symlink()
                && (own.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
                    || (own.stx_attributes_mask & StatxAttributes::MOUNT_ROOT).is_empty()
                        && (own.stx_dev_major, own.stx_dev_minor) != (parent.stx_dev_major, parent.stx_dev_minor)),
            is_marked: attribute(&path, NAME_ATTRIBUTE)?.is_some_and(|value| value == name.as_bytes()),
            mark: mark.filter(|stored| stored.inode == own.stx_ino && stored.volume == name).map(|stored| stored.mark),
        }))
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let path = self.0.join(name);
        if !self.is_private(RECORDS)? {
            return Ok(None);
        }
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(at(&path)),
        }
    }

    fn write(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let path = self.0.join(name);
        self.create_private(RECORDS)?;
        atomic_file::replace(&path, content, 0o600).map_err(at(&path))?;
        // A disk that is full later may have no room for the trash itself. Without one, a deletion says why it fails.
        let _ = self.create_private(TRASH);
        Ok(())
    }

    fn remove_file(&self, name: &str) -> io::Result<()> {
        directories::remove_entry(&self.0.join(name))
    }

    fn create(&self, name: &str) -> io::Result<()> {
        // The claim's pods need not run as root.
        directories::create(&self.0.join(name), 0o777)?;
        sync(self.0)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        if to.starts_with(TRASH) {
            self.create_private(TRASH)?;
        }
        let [from, to] = [from, to].map(|name| self.0.join(name));
        // It replaces nothing but an empty directory.
        fs::rename(&from, &to).map_err(at(&from))?;
        [from, to].iter().filter_map(|path| path.parent()).try_for_each(sync)
    }
}

fn sync(directory: &Path) -> io::Result<()> {
    atomic_file::sync_directory(directory).map_err(at(directory))
}

fn attribute(path: &Path, name: &str) -> io::Result<Option<Vec<u8>>> {
    let mut value = [0; 255];
    match lgetxattr(path, name, &mut value[..]) {
        Ok(length) => Ok(Some(value[..length].to_vec())),
        Err(Errno::NODATA | Errno::NOENT | Errno::NOTSUP | Errno::RANGE | Errno::ACCESS) => Ok(None),
        Err(error) => Err(at(path)(error)),
    }
}

#[cfg(test)]
mod tests;
