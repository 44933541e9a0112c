//! Access to files in a directory that somebody else changes, without ever leaving it.
//!
//! Each name is opened alone, with `O_PATH | O_NOFOLLOW`, which follows no link and starts no device. All else is done
//! through that handle, so it reaches the same inode whatever happens to the name.

use std::{
    ffi::{OsStr, OsString},
    fmt::Display,
    fs::File,
    io,
    mem::ManuallyDrop,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::{ffi::OsStrExt, fs::FileExt},
    },
    path::{Path, PathBuf},
    sync::LazyLock,
};

use bytes::Bytes;
use rustix::fs::{Dir, FileType, Mode, OFlags};

use crate::error::Error;

/// The one directory at the top of a snapshot.
pub const ROOT_NAME: &str = "volume";
/// Each level takes a file descriptor and a stack frame.
pub const DEPTH_MAX: usize = 1000;

pub fn failed(action: &str, path: &Path, error: impl Display) -> Error {
    Error::Failed(format!("cannot {action} {path:?}: {error}"))
}

/// Opens a directory that the caller named, so links are followed.
pub fn open_root(path: &Path) -> Result<OwnedFd, Error> {
    rustix::fs::open(path, OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty())
        .map_err(|error| failed("open", path, error))
}

/// The directory that a backup copies.
pub struct Root {
    pub path: PathBuf,
    /// Its device and inode when it was opened.
    identity: (u64, u64),
}

impl Root {
    pub fn open(path: &Path) -> Result<(Self, OwnedFd), Error> {
        let handle = open_root(path)?;
        let stat = rustix::fs::fstat(&handle).map_err(|error| failed("read", path, error))?;
        Ok((Self { path: path.to_owned(), identity: (stat.st_dev, stat.st_ino) }, handle))
    }

    /// A root that was removed meanwhile must not pass for one whose files vanished.
    pub fn require_same(&self) -> Result<(), Error> {
        let stat = rustix::fs::stat(&self.path).map_err(|error| failed("read", &self.path, error))?;
        if (stat.st_dev, stat.st_ino) != self.identity {
            return Err(failed("read", &self.path, "it was replaced during the backup"));
        }
        Ok(())
    }
}

/// Fails if a directory with this many others above it is too deep for a backup.
pub fn require_depth(depth: usize) -> io::Result<()> {
    if depth > DEPTH_MAX {
        return Err(io::Error::other(format!("it is more than {DEPTH_MAX} directories deep")));
    }
    Ok(())
}

/// A path to the subdirectory that stays valid until this process ends, whatever happens to its name.
pub fn pin_subdirectory(directory: &Path, name: &str) -> Result<String, Error> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW;
    let opened = rustix::fs::openat(open_root(directory)?, name, flags, Mode::empty());
    let handle = ManuallyDrop::new(opened.map_err(|error| failed("open", &directory.join(name), error))?);
    Ok(proc_path(&*handle))
}

pub fn open_handle(directory: impl AsFd, name: &OsStr) -> io::Result<OwnedFd> {
    Ok(rustix::fs::openat(directory, name, OFlags::PATH | OFlags::NOFOLLOW, Mode::empty())?)
}

/// Opens a handle by a relative path of plain names, which may be longer than `PATH_MAX`.
pub fn open_below(root: &OwnedFd, path: &Path) -> io::Result<OwnedFd> {
    path.iter().try_fold(root.try_clone()?, open_handle)
}

/// A path to the handle's own inode, also if that is a symbolic link.
pub fn proc_path(handle: impl AsFd) -> String {
    format!("/proc/self/fd/{}", handle.as_fd().as_raw_fd())
}

/// Opens a regular file for reading.
pub fn open_content(handle: &OwnedFd) -> io::Result<File> {
    static IS_ROOT: LazyLock<bool> = LazyLock::new(|| rustix::process::geteuid().is_root());
    if !FileType::from_raw_mode(rustix::fs::fstat(handle)?.st_mode).is_file() {
        return Err(io::Error::other("it is no regular file"));
    }
    let flags = if *IS_ROOT { OFlags::RDONLY | OFlags::NOATIME } else { OFlags::RDONLY };
    Ok(rustix::fs::open(proc_path(handle), flags, Mode::empty())?.into())
}

/// The result is shorter than `length` only if the file ends there.
pub fn read_up_to(file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    let mut content = vec![0; length];
    let mut filled = 0;
    while filled < length {
        match file.read_at(&mut content[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    content.truncate(filled);
    Ok(content.into())
}

/// The names in a directory, sorted.
pub fn read_names(directory: &OwnedFd) -> io::Result<Vec<OsString>> {
    let readable = rustix::fs::openat(directory, ".", OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty())?;
    let mut names = Vec::new();
    for child in Dir::new(readable)? {
        let child = child?;
        let name = OsStr::from_bytes(child.file_name().to_bytes());
        if name != "." && name != ".." {
            names.push(name.to_owned());
        }
    }
    names.sort_unstable();
    // A name that is replaced during the listing can appear twice.
    names.dedup();
    Ok(names)
}
