//! What the first pass has seen of each entry, so that a later [walk](super::walk) needs one `stat` to skip it.

use std::{
    collections::HashMap,
    ffi::OsString,
    path::{Path, PathBuf},
};

use rustix::fs::{FileType, Stat};

/// Identifies a state of a settled entry. A change of its attributes, or of a directory's names, changes the ctime too.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    device: u64,
    inode: u64,
    size: i64,
    mtime: (i64, u32),
    ctime: (i64, u32),
    pub is_directory: bool,
}

impl Stamp {
    pub fn of(stat: &Stat) -> Self {
        Self {
            device: stat.st_dev,
            inode: stat.st_ino,
            size: stat.st_size,
            mtime: (stat.st_mtime, stat.st_mtime_nsec as u32),
            ctime: (stat.st_ctime, stat.st_ctime_nsec as u32),
            is_directory: FileType::from_raw_mode(stat.st_mode).is_dir(),
        }
    }
}

#[derive(Clone)]
pub struct Listed {
    pub name: OsString,
    /// `None` if the entry's timestamps cannot be trusted.
    pub stamp: Option<Stamp>,
}

#[derive(Default)]
pub struct Listing {
    pub root: Option<Stamp>,
    /// The entries of each directory that has any, sorted by name.
    directories: HashMap<PathBuf, Vec<Listed>>,
}

impl Listing {
    /// `entries` are sorted by name.
    pub fn insert(&mut self, directory: PathBuf, entries: Vec<Listed>) {
        if !entries.is_empty() {
            self.directories.insert(directory, entries);
        }
    }

    pub fn entries(&self, directory: &Path) -> &[Listed] {
        self.directories.get(directory).map_or(&[], Vec::as_slice)
    }
}
