//! Lists a directory that is in use, in the order of a snapshot, and decides whose timestamps can be trusted.
//!
//! A file counts as unchanged while its inode, size, mtime and ctime are. That holds only if each later write changes the
//! ctime, which takes three conditions:
//!
//! - The ctime is not recent, since the file system's clock is coarse.
//! - Its dirty pages were written back before it was read, since only the first write to a clean page of a mapping
//!   changes the ctime. [`Entry::open_settled`] does that.
//! - The file system does that at all. tmpfs, for one, does not.
//!
//! Any other file is given the present time as its ctime, which no later listing has, so it is read again.
//!
//! A walk leaves out what is unchanged since an earlier one, at the cost of one `stat` for each such entry.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, Read},
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use rayon::prelude::*;
use rustic_core::{
    jiff::{SignedDuration, Timestamp},
    repofile::Node,
};
use rustix::fs::{AtFlags, Dir, Mode, OFlags, SeekFrom, Stat};

use super::{
    files::{self, DEPTH_MAX, ROOT_NAME, failed},
    listing::{Listed, Listing, Stamp},
    metadata,
};
use crate::error::Error;

/// Some file systems count whole seconds.
const SETTLING_TIME: SignedDuration = SignedDuration::from_secs(2);
/// The magic numbers of ext4, XFS, Btrfs and F2FS.
const TRUSTED_FILE_SYSTEMS: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];
/// Fewer entries are compared faster than another thread wakes.
const ENTRIES_PER_THREAD_MIN: usize = 128;

pub enum Change {
    /// It is new, or may have changed.
    Present(Box<Entry>),
    /// It is gone, with all below it.
    Removed(PathBuf),
}

pub struct Entry {
    /// Relative to the root, whose own path is empty.
    pub path: PathBuf,
    pub node: Node,
    pub handle: OwnedFd,
    /// `None` unless the entry is settled.
    pub stamp: Option<Stamp>,
}

impl Entry {
    /// Makes the next listing differ from this one, so that the file is read again.
    pub fn unsettle(&mut self) {
        self.node.meta.ctime = Some(Timestamp::now());
        self.stamp = None;
    }

    /// The file's content up to its listed size. If the file is settled, any write that it lacks changes the ctime.
    pub fn open_settled(&self) -> io::Result<impl Read + use<>> {
        let file: File = files::open_content(&self.handle)?;
        if self.stamp.is_some() {
            // A long `write` sets the ctime at its start. This call waits for its lock, whatever it returns.
            let _ = rustix::fs::seek(&file, SeekFrom::Data(0));
            rustix::fs::seek(&file, SeekFrom::Start(0))?;
            let flags =
                libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
            // SAFETY: the call takes no pointer, and the file is open.
            if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } != 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(file.take(self.node.meta.size))
    }
}

/// Yields what differs from a listing: the root first, and each directory before its entries, which are sorted by name.
pub struct Walk {
    known: Arc<Listing>,
    root: PathBuf,
    root_stat: Stat,
    /// Until the root has been yielded.
    root_handle: Option<OwnedFd>,
    levels: Vec<Level>,
    /// The last device that was seen, and whether its file system is trusted.
    device: Option<(u64, bool)>,
    buffer: Vec<u8>,
}

struct Level {
    directory: OwnedFd,
    path: PathBuf,
    /// Its subdirectories, and the other entries that may have changed.
    entries: std::vec::IntoIter<Listed>,
}

impl Walk {
    pub fn new(root: &Path, known: Arc<Listing>) -> Result<Self, Error> {
        let handle = files::open_root(root)?;
        Ok(Self {
            known,
            root: root.to_owned(),
            root_stat: rustix::fs::fstat(&handle).map_err(|error| failed("read", root, error))?,
            root_handle: Some(handle),
            levels: Vec::new(),
            device: None,
            buffer: vec![0; metadata::XATTR_BYTES_MAX],
        })
    }

    /// `None` if the entry still has the `known` stamp.
    fn visit(&mut self, handle: OwnedFd, path: &Path, known: Option<Stamp>) -> io::Result<Option<Change>> {
        let now = Timestamp::now();
        let stat = rustix::fs::fstat(&handle)?;
        let stamp = Stamp::of(&stat);
        if known == Some(stamp) {
            if stamp.is_directory {
                self.descend(handle, path, Vec::new())?;
            }
            return Ok(None);
        }
        let name = path.file_name().unwrap_or(OsStr::new(ROOT_NAME));
        let node = metadata::read(&handle, name, &stat, &mut self.buffer)?;
        let is_recent = node.meta.ctime.is_none_or(|ctime| now.duration_since(ctime).abs() < SETTLING_TIME);
        let is_settled = !is_recent && self.is_trusted(&handle, stat.st_dev)?;
        let mut entry = Entry { path: path.to_owned(), node, handle, stamp: is_settled.then_some(stamp) };
        if entry.node.is_dir() {
            self.descend(entry.handle.try_clone()?, path, read_names(&entry.handle)?)?;
        } else if entry.node.is_file() && !is_settled {
            entry.unsettle();
        }
        Ok(Some(Change::Present(Box::new(entry))))
    }

    fn is_trusted(&mut self, handle: &OwnedFd, device: u64) -> io::Result<bool> {
        if self.device.is_none_or(|known| known.0 != device) {
            self.device = Some((device, TRUSTED_FILE_SYSTEMS.contains(&(rustix::fs::fstatfs(handle)?.f_type as u32))));
        }
        Ok(self.device == Some((device, true)))
    }

    /// Queues those of the directory's known entries that need a visit, and those of `names` that are new.
    fn descend(&mut self, directory: OwnedFd, path: &Path, mut names: Vec<OsString>) -> io::Result<()> {
        if self.levels.len() > DEPTH_MAX {
            return Err(io::Error::other(format!("it is more than {DEPTH_MAX} directories deep")));
        }
        let known = self.known.entries(path);
        let needs_visit = |listed: &&Listed| match listed.stamp {
            Some(stamp) if !stamp.is_directory => {
                let found = rustix::fs::statat(&directory, listed.name.as_os_str(), AtFlags::SYMLINK_NOFOLLOW);
                !found.is_ok_and(|stat| Stamp::of(&stat) == stamp)
            }
            _ => true,
        };
        let mut entries: Vec<Listed> =
            known.par_iter().with_min_len(ENTRIES_PER_THREAD_MIN).filter(needs_visit).cloned().collect();
        names.retain(|name| known.binary_search_by(|listed| listed.name.cmp(name)).is_err());
        entries.extend(names.into_iter().map(|name| Listed { name, stamp: None }));
        entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        // A name that is replaced during the listing can appear twice.
        entries.dedup_by(|a, b| a.name == b.name);
        self.levels.push(Level { directory, path: path.to_owned(), entries: entries.into_iter() });
        Ok(())
    }

    /// A root that was removed meanwhile must not pass for one whose files vanished.
    fn require_root(&self) -> Result<(), Error> {
        let stat = rustix::fs::stat(&self.root).map_err(|error| failed("read", &self.root, error))?;
        if (stat.st_dev, stat.st_ino) != (self.root_stat.st_dev, self.root_stat.st_ino) {
            return Err(failed("read", &self.root, "it was replaced during the backup"));
        }
        Ok(())
    }
}

impl Iterator for Walk {
    type Item = Result<Change, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(handle) = self.root_handle.take()
            && let Some(root) = self.visit(handle, Path::new(""), self.known.root).transpose()
        {
            return Some(root.map_err(|error| failed("read", &self.root, error)));
        }
        loop {
            let level = self.levels.last_mut()?;
            let Some(Listed { name, stamp }) = level.entries.next() else {
                self.levels.pop();
                if self.levels.is_empty() {
                    return self.require_root().err().map(Err);
                }
                continue;
            };
            let path = level.path.join(&name);
            match files::open_handle(&level.directory, &name).and_then(|handle| self.visit(handle, &path, stamp)) {
                Ok(None) => {}
                Ok(Some(change)) => return Some(Ok(change)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Some(Ok(Change::Removed(path))),
                Err(error) => return Some(Err(failed("read", &self.root.join(path), error))),
            }
        }
    }
}

fn read_names(directory: &OwnedFd) -> io::Result<Vec<OsString>> {
    let readable = rustix::fs::openat(directory, ".", OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty())?;
    let mut names = Vec::new();
    for child in Dir::new(readable)? {
        let child = child?;
        let name = OsStr::from_bytes(child.file_name().to_bytes());
        if name != "." && name != ".." {
            names.push(name.to_owned());
        }
    }
    Ok(names)
}
