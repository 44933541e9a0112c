//! Describes an entry of a directory that is in use, and decides whether its timestamps can be trusted.
//!
//! A file counts as unchanged while its inode, size, mtime and ctime are. That holds only if each later write changes
//! the ctime, which takes three conditions:
//!
//! - The ctime is not recent, since the file system's clock is coarse.
//! - Its dirty pages were written back before it was read, since only the first write to a clean page of a mapping
//!   changes the ctime. [`open_settled`] does that.
//! - The file system does that at all. tmpfs, for one, does not.
//!
//! Any other file is given the present time as its ctime, which no later listing has, so it is read again.

use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::fd::{AsRawFd, OwnedFd},
    path::{Path, PathBuf},
};

use rustic_core::{
    jiff::{SignedDuration, Timestamp},
    repofile::{Metadata, Node},
};
use rustix::fs::{SeekFrom, Stat};

use super::{
    files::{self, ROOT_NAME},
    listing::Stamp,
    metadata,
};

/// Some file systems count whole seconds.
const SETTLING_TIME: SignedDuration = SignedDuration::from_secs(2);
/// The magic numbers of ext4, XFS, Btrfs and F2FS.
const TRUSTED_FILE_SYSTEMS: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];

pub struct Entry {
    /// Relative to the root, whose own path is empty.
    pub path: PathBuf,
    pub node: Node,
    pub handle: OwnedFd,
    /// `None` unless the entry is settled.
    pub stamp: Option<Stamp>,
    /// Its device, if the timestamps of that file system are trusted.
    pub trusted_device: Option<u64>,
}

impl Entry {
    /// Makes the next listing differ from this one, so that the file is read again.
    pub fn unsettle(&mut self) {
        self.node.meta.ctime = Some(Timestamp::now());
        self.stamp = None;
    }
}

pub struct Inspector {
    /// The last device that was seen, and whether its file system is trusted.
    device: Option<(u64, bool)>,
    buffer: Vec<u8>,
}

impl Default for Inspector {
    fn default() -> Self {
        Self { device: None, buffer: vec![0; metadata::XATTR_BYTES_MAX] }
    }
}

impl Inspector {
    /// `now` is a time before the handle's `stat` was taken.
    pub fn describe(&mut self, handle: OwnedFd, path: &Path, stat: &Stat, now: Timestamp) -> io::Result<Entry> {
        let name = path.file_name().unwrap_or(OsStr::new(ROOT_NAME));
        let node = metadata::read(&handle, name, stat, &mut self.buffer)?;
        let trusted_device = self.is_trusted(&handle, stat.st_dev)?.then_some(stat.st_dev);
        let is_settled = trusted_device.is_some() && !is_recent(&node.meta, now);
        let stamp = is_settled.then(|| Stamp::of(stat));
        let mut entry = Entry { path: path.to_owned(), node, handle, stamp, trusted_device };
        if entry.node.is_file() && !is_settled {
            entry.unsettle();
        }
        Ok(entry)
    }

    fn is_trusted(&mut self, handle: &OwnedFd, device: u64) -> io::Result<bool> {
        if self.device.is_none_or(|known| known.0 != device) {
            self.device = Some((device, TRUSTED_FILE_SYSTEMS.contains(&(rustix::fs::fstatfs(handle)?.f_type as u32))));
        }
        Ok(self.device == Some((device, true)))
    }
}

pub fn is_recent(entry: &Metadata, now: Timestamp) -> bool {
    entry.ctime.is_none_or(|ctime| now.duration_since(ctime).abs() < SETTLING_TIME)
}

/// Opens a settled file. Any write that a later read does not see changes the ctime.
pub fn open_settled(handle: &OwnedFd) -> io::Result<File> {
    let file = files::open_content(handle)?;
    // A long `write` sets the ctime at its start. This call waits for its lock, whatever it returns.
    let _ = rustix::fs::seek(&file, SeekFrom::Data(0));
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointer, and the file is open.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(file)
}
