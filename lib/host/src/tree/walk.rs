//! Visits every entry of a tree, without recursion and with a constant number of descriptors.

use std::{
    ffi::{OsStr, OsString},
    fs, io,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{AtFlags, Dir, FileType, Mode, OFlags, StatxFlags},
    io::Errno,
};

use super::at;

/// How many levels of a path an error shows.
const SHOWN_LEVELS: usize = 32;
/// How many names of files are read before they are visited. A pod can make millions of links at little cost.
const FILES_MAX: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Visited after its entries.
    Directory,
    /// A directory that is a mount point. It is not entered.
    Mount,
    /// Anything else. A file may be a mount point too.
    Other,
}

/// A directory on the way from the root to the current one.
struct Level {
    name: OsString,
    /// Device and inode, to recognize the directory on the way back up.
    identity: (u64, u64),
    /// The entries not visited yet that may be directories.
    pending: Vec<OsString>,
}

impl Level {
    /// Passes the entries that are no directories to `visit`.
    fn read(directory: &OwnedFd, name: &OsStr, mut visit: impl FnMut(&OsStr)) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let mut pending = Vec::new();
        let mut files = Vec::new();
        for entry in Dir::new(rustix::fs::openat(directory, ".", flags, Mode::empty())?)? {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            match entry.file_type() {
                _ if name == "." || name == ".." => {}
                FileType::Directory | FileType::Unknown => pending.push(name.to_owned()),
                _ => files.push(name.to_owned()),
            }
            if files.len() == FILES_MAX {
                files.drain(..).for_each(|file| visit(&file));
            }
        }
        files.iter().for_each(|file| visit(file));
        Ok(Self { name: name.to_owned(), identity: identity(directory)?, pending })
    }
}

/// Calls `visit` with the parent directory and the name of everything below `root`, which `path` names in errors. No
/// link is followed and no mount is entered. The walk goes on after an error and returns the first one; an entry that
/// has vanished is no error.
pub fn walk(
    root: OwnedFd,
    path: &Path,
    mut visit: impl FnMut(BorrowedFd, &OsStr, Kind) -> io::Result<()>,
) -> io::Result<()> {
    let mount = mount_id(&root).map_err(at(path))?;
    let mut first_error = None;
    let mut note = |result: io::Result<()>, path: &dyn Fn() -> PathBuf| {
        if let Err(error) = result
            && error.kind() != io::ErrorKind::NotFound
        {
            first_error.get_or_insert_with(|| at(&path())(error));
        }
    };
    let top = Level::read(&root, path.as_os_str(), |file| {
        note(visit(root.as_fd(), file, Kind::Other), &|| path.join(file));
    });
    let mut levels = vec![top.map_err(at(path))?];
    let mut current = root;
    while let Some(level) = levels.last_mut() {
        let (name, kind) = match level.pending.pop() {
            Some(name) => match enter(&current, &name, mount) {
                Ok(Entered::Directory(directory)) => {
                    let level = Level::read(&directory, &name, |file| {
                        note(visit(directory.as_fd(), file, Kind::Other), &|| shown(&levels, &name).join(file));
                    });
                    match level {
                        Ok(level) => {
                            current = directory;
                            levels.push(level);
                            continue;
                        }
                        Err(error) => (name, Err(error)),
                    }
                }
                Ok(Entered::No(kind)) => (name, Ok(kind)),
                Err(error) => (name, Err(error)),
            },
            None => {
                let name = std::mem::take(&mut level.name);
                levels.pop();
                let Some(parent) = levels.last() else { break };
                current = leave(&current, parent, mount).map_err(|error| at(&shown(&levels, &name))(error))?;
                (name, Ok(Kind::Directory))
            }
        };
        note(kind.and_then(|kind| visit(current.as_fd(), &name, kind)), &|| shown(&levels, &name));
    }
    first_error.map_or(Ok(()), Err)
}

enum Entered {
    Directory(OwnedFd),
    No(Kind),
}

fn enter(parent: &OwnedFd, name: &OsStr, mount: u64) -> io::Result<Entered> {
    match open_child(parent, name) {
        Ok(child) if mount_id(&child)? != mount => Ok(Entered::No(Kind::Mount)),
        Ok(child) => Ok(Entered::Directory(child)),
        Err(Errno::NOTDIR | Errno::LOOP) => Ok(Entered::No(Kind::Other)),
        Err(error) => Err(error.into()),
    }
}

/// Opens the parent again, so that no descriptor has to be kept for each level.
fn leave(directory: &OwnedFd, parent: &Level, mount: u64) -> io::Result<OwnedFd> {
    let above = open_child(directory, OsStr::new("..")).map_err(io::Error::other)?;
    if mount_id(&above)? != mount || identity(&above)? != parent.identity {
        return Err(io::Error::other("the directory was moved meanwhile"));
    }
    Ok(above)
}

/// An `O_PATH` descriptor of a directory in `parent`. A link is `ENOTDIR`.
pub fn open_child(parent: impl AsFd, name: &OsStr) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    rustix::fs::openat(parent, name, flags, Mode::empty())
}

fn identity(directory: &OwnedFd) -> io::Result<(u64, u64)> {
    let stat = rustix::fs::fstat(directory)?;
    Ok((stat.st_dev, stat.st_ino))
}

/// The mount that a descriptor is on. Unlike the device number, it tells a bind mount from its surroundings.
pub fn mount_id(file: impl AsFd) -> io::Result<u64> {
    let stat = rustix::fs::statx(&file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::MNT_ID);
    if let Ok(stat) = stat
        && stat.stx_mask & StatxFlags::MNT_ID.bits() != 0
    {
        return Ok(stat.stx_mnt_id);
    }
    // Before Linux 5.8 only procfs has it. The error must not be NotFound, which callers take for a vanished entry.
    let info = fs::read_to_string(format!("/proc/thread-self/fdinfo/{}", file.as_fd().as_raw_fd())).unwrap_or_default();
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok());
    id.ok_or_else(|| io::Error::other("neither statx nor /proc/self/fdinfo gives the mount id"))
}

fn shown(levels: &[Level], name: &OsStr) -> PathBuf {
    let mut path: PathBuf = levels.iter().take(SHOWN_LEVELS).map(|level| &level.name).collect();
    if levels.len() > SHOWN_LEVELS {
        path.push("...");
    }
    path.join(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::open_directory;

    #[test]
    fn the_names_of_files_are_not_kept_and_each_is_visited_once() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("file");
        fs::create_dir(root.path().join("directory")).unwrap();
        fs::write(&file, "").unwrap();
        (0..FILES_MAX + 100).for_each(|name| fs::hard_link(&file, root.path().join(name.to_string())).unwrap());
        let directory = open_directory(root.path()).unwrap();
        let mut removed = 0;
        let remove = |name: &OsStr| {
            fs::remove_file(root.path().join(name)).unwrap();
            removed += 1;
        };
        assert_eq!(Level::read(&directory, OsStr::new(""), remove).unwrap().pending, ["directory"]);
        assert_eq!(removed, FILES_MAX + 101);
    }
}
