//! Lists what has changed in a directory since the first pass, in the order of a snapshot. An unchanged entry costs one
//! `stat`.

use std::{
    ffi::OsString,
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
};

use rayon::prelude::*;
use rustic_core::jiff::Timestamp;
use rustix::fs::AtFlags;

use super::{
    entry::{Entry, Inspector},
    files::{self, Root, failed},
    listing::{Listed, Listing, Stamp},
};
use crate::error::Error;

/// Fewer entries are compared faster than another thread wakes.
const ENTRIES_PER_THREAD_MIN: usize = 128;

pub enum Change {
    /// It is new, or may have changed.
    Present(Box<Entry>),
    /// It is gone, with all below it.
    Removed(PathBuf),
}

/// Yields what differs from a listing: the root first, and each directory before its entries, which are sorted by name.
pub struct Walk<'a> {
    known: &'a Listing,
    root: Root,
    /// Until the root has been yielded.
    root_handle: Option<OwnedFd>,
    levels: Vec<Level>,
    inspector: Inspector,
}

struct Level {
    directory: OwnedFd,
    path: PathBuf,
    /// Its subdirectories, and the other entries that may have changed.
    entries: std::vec::IntoIter<Listed>,
}

impl<'a> Walk<'a> {
    pub fn new(root: &Path, known: &'a Listing) -> Result<Self, Error> {
        let (root, handle) = Root::open(root)?;
        Ok(Self { known, root, root_handle: Some(handle), levels: Vec::new(), inspector: Inspector::default() })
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
        let entry = self.inspector.describe(handle, path, &stat, now)?;
        if entry.node.is_dir() {
            self.descend(entry.handle.try_clone()?, path, files::read_names(&entry.handle)?)?;
        }
        Ok(Some(Change::Present(Box::new(entry))))
    }

    /// Queues those of the directory's known entries that need a visit, and those of `names` that are new.
    fn descend(&mut self, directory: OwnedFd, path: &Path, mut names: Vec<OsString>) -> io::Result<()> {
        files::require_depth(self.levels.len())?;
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
        self.levels.push(Level { directory, path: path.to_owned(), entries: entries.into_iter() });
        Ok(())
    }
}

impl Iterator for Walk<'_> {
    type Item = Result<Change, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(handle) = self.root_handle.take()
            && let Some(root) = self.visit(handle, Path::new(""), self.known.root).transpose()
        {
            return Some(root.map_err(|error| failed("read", &self.root.path, error)));
        }
        loop {
            let level = self.levels.last_mut()?;
            let Some(Listed { name, stamp }) = level.entries.next() else {
                self.levels.pop();
                if self.levels.is_empty() {
                    return self.root.require_same().err().map(Err);
                }
                continue;
            };
            let path = level.path.join(&name);
            match files::open_handle(&level.directory, &name).and_then(|handle| self.visit(handle, &path, stamp)) {
                Ok(None) => {}
                Ok(Some(change)) => return Some(Ok(change)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Some(Ok(Change::Removed(path))),
                Err(error) => return Some(Err(failed("read", &self.root.path.join(path), error))),
            }
        }
    }
}
