//! The first pass: walks the live directory beside the trees of the parent snapshot.
//!
//! A regular file whose `stat` fits its node in the parent keeps that node, and is not opened. That includes its
//! extended attributes, whose change would have changed the ctime. Other nodes have their true ctime even if it was
//! recent, so they prove nothing, and those entries are described again.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::OnceLock,
};

use rustic_core::{jiff::Timestamp, repofile::Node};
use rustix::fs::{AtFlags, FileType};

use super::{
    archiver::{Archived, Archiver, Block, Source},
    entry::{self, Entry, Inspector},
    files::{self, ROOT_NAME, Root, failed},
    listing::{Listed, Listing, Stamp},
    metadata,
    store::Store,
    tree::{StoredNode, StoredTree},
};
use crate::{error::Error, storage::Id};

/// Stores all that the repository lacks of `directory`. `parent` is the top tree of the parent snapshot.
pub fn run(store: &Store, directory: &Path, parent: Option<Id>) -> Result<(Archived, Listing), Error> {
    let (root, handle) = Root::open(directory)?;
    let mut scan = Scan {
        store,
        directory,
        archiver: Archiver::new(store),
        inspector: Inspector::default(),
        levels: Vec::new(),
        listing: Listing::default(),
    };
    let mut top = scan.former_tree(parent);
    let (entry, names) = scan.inspect(handle, Path::new("")).map_err(|error| failed("read", directory, error))?;
    scan.listing.root = entry.stamp;
    scan.add(entry, names, top.seek(OsStr::new(ROOT_NAME)))?;
    while let Some(mut level) = scan.levels.pop() {
        match scan.next_subdirectory(&mut level)? {
            Some((entry, names, former)) => {
                scan.levels.push(level);
                scan.add(entry, names, former)?;
            }
            None => {
                scan.listing.insert(level.path, level.listed);
                scan.archiver.leave(level.node, level.former.id)?;
            }
        }
    }
    let archived = scan.archiver.finish(top.id)?;
    root.require_same()?;
    Ok((archived, scan.listing))
}

struct Scan<'a> {
    store: &'a Store,
    directory: &'a Path,
    archiver: Archiver<'a>,
    inspector: Inspector,
    levels: Vec<Level>,
    listing: Listing,
}

struct Level {
    directory: OwnedFd,
    path: PathBuf,
    node: Node,
    /// The directory's device, if the timestamps of its file system are trusted.
    trusted_device: Option<u64>,
    names: std::vec::IntoIter<OsString>,
    former: StoredTree,
    listed: Vec<Listed>,
}

impl Scan<'_> {
    /// Without its former tree, all files of a directory are read again. So a tree that is lost or damaged is no error.
    fn former_tree(&self, id: Option<Id>) -> StoredTree {
        id.and_then(|id| self.store.read_tree(id).ok()).unwrap_or_default()
    }

    /// Adds a directory's entries up to the next one that is a directory, and returns that.
    fn next_subdirectory(
        &mut self,
        level: &mut Level,
    ) -> Result<Option<(Entry, Vec<OsString>, Option<StoredNode>)>, Error> {
        while let Some(name) = level.names.next() {
            let former = level.former.seek(&name);
            let stamp = former.as_ref().and_then(|former| self.stamp_if_unchanged(level, former));
            let former = match former {
                Some(former) if stamp.is_some() => {
                    level.listed.push(Listed { name, stamp });
                    self.archiver.keep(former)?;
                    continue;
                }
                former => former,
            };
            let path = level.path.join(&name);
            let inspected = files::open_handle(&level.directory, &name).and_then(|handle| self.inspect(handle, &path));
            let (entry, names) = match inspected {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                inspected => inspected.map_err(|error| failed("read", &self.directory.join(&path), error))?,
            };
            level.listed.push(Listed { name, stamp: entry.stamp });
            if entry.node.is_dir() {
                return Ok(Some((entry, names, former)));
            }
            self.add(entry, names, former)?;
        }
        Ok(None)
    }

    /// An error is left for [`Self::inspect`] to meet.
    fn stamp_if_unchanged(&self, level: &Level, former: &StoredNode) -> Option<Stamp> {
        if !self.has_content(former) {
            return None;
        }
        let device = level.trusted_device?;
        let now = Timestamp::now();
        let stat = rustix::fs::statat(&level.directory, former.name.as_os_str(), AtFlags::SYMLINK_NOFOLLOW).ok()?;
        let found = metadata::of_stat(&stat);
        let is_unchanged = FileType::from_raw_mode(stat.st_mode).is_file()
            && stat.st_dev == device
            && !entry::is_recent(&found, now)
            && former.has_content_of(&found)
            && former.has_attributes_of(&found);
        is_unchanged.then(|| Stamp::of(&stat))
    }

    fn has_content(&self, former: &StoredNode) -> bool {
        former.content.as_ref().is_some_and(|blobs| blobs.iter().all(|&blob| self.store.catalog.has_data(blob)))
    }

    /// Also returns the sorted names in it, if it is a directory.
    fn inspect(&mut self, handle: OwnedFd, path: &Path) -> io::Result<(Entry, Vec<OsString>)> {
        let now = Timestamp::now();
        let stat = rustix::fs::fstat(&handle)?;
        let entry = self.inspector.describe(handle, path, &stat, now)?;
        let mut names = Vec::new();
        if entry.node.is_dir() {
            files::require_depth(path.iter().count())?;
            names = files::read_names(&entry.handle)?;
        }
        Ok((entry, names))
    }

    fn add(&mut self, entry: Entry, names: Vec<OsString>, former: Option<StoredNode>) -> Result<(), Error> {
        let Entry { path, mut node, handle, stamp, trusted_device } = entry;
        if node.is_dir() {
            let former = self.former_tree(former.and_then(|former| former.subtree));
            let listed = Vec::with_capacity(names.len());
            let names = names.into_iter();
            self.levels.push(Level { directory: handle, path, node, trusted_device, names, former, listed });
            return self.archiver.enter();
        }
        if !node.is_file() {
            return self.archiver.add(node);
        }
        // A file with several links is unchanged although its device has another number after a reboot.
        match former.filter(|former| former.has_content_of(&node.meta) && self.has_content(former)) {
            Some(former) => {
                node.content = Some(former.content.into_iter().flatten().map(|blob| blob.0.into()).collect());
                self.archiver.add(node)
            }
            None => self.archiver.read(node, live_source(self.directory.join(path), handle, stamp.is_some())),
        }
    }
}

/// The file is opened by the thread that reads its first block, since that may wait for the disk.
fn live_source(path: PathBuf, handle: OwnedFd, is_settled: bool) -> Source<'static> {
    let opened: OnceLock<io::Result<File>> = OnceLock::new();
    Box::new(move |offset, length| {
        let open = || if is_settled { entry::open_settled(&handle) } else { files::open_content(&handle) };
        let file = opened.get_or_init(open).as_ref().map_err(|error| failed("read", &path, error))?;
        files::read_up_to(file, offset, length).map(Block::of).map_err(|error| failed("read", &path, error))
    })
}
