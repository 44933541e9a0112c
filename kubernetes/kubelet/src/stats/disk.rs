//! Room that files take.

use std::{
    collections::HashSet,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    time::Duration,
};

use parking_lot::Mutex;

use crate::node::machine::{Disk, disk};

/// How long a file system that may be on the network gets to report its size.
const PATIENCE: Duration = Duration::from_secs(1);

/// Asks file systems that may hang, so that a dead NFS server stops neither eviction nor statistics.
#[derive(Default)]
pub struct RemoteDisks {
    /// The paths whose last query has not returned. Each blocks one thread.
    pending: Arc<Mutex<HashSet<PathBuf>>>,
}

impl RemoteDisks {
    pub fn get(&self, path: &Path) -> Option<Disk> {
        self.ask(path, disk)
    }

    fn ask(&self, path: &Path, query: fn(&Path) -> io::Result<Disk>) -> Option<Disk> {
        if !self.pending.lock().insert(path.to_owned()) {
            return None;
        }
        let (pending, own, (sender, receiver)) = (self.pending.clone(), path.to_owned(), mpsc::channel());
        let thread = std::thread::Builder::new().spawn(move || {
            let found = query(&own);
            pending.lock().remove(&own);
            let _ = sender.send(found);
        });
        if thread.is_err() {
            self.pending.lock().remove(path);
        }
        receiver.recv_timeout(PATIENCE).ok()?.ok()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    pub bytes: u64,
    pub files: u64,
}

impl std::ops::Add for Space {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, files: self.files + other.files }
    }
}

impl std::iter::Sum for Space {
    fn sum<I: Iterator<Item = Self>>(spaces: I) -> Self {
        spaces.fold(Self::default(), |sum, space| sum + space)
    }
}

/// All below a path that lies on the same disk. Files that come and go meanwhile are no error.
pub fn used(path: &Path) -> Space {
    fs::symlink_metadata(path).map_or(Space::default(), |found| below(path, &found, found.dev()))
}

fn below(path: &Path, found: &fs::Metadata, disk: u64) -> Space {
    if found.dev() != disk {
        return Space::default();
    }
    // A file with more names counts for each of them in part.
    let own = Space { bytes: found.blocks() * 512 / if found.is_dir() { 1 } else { found.nlink().max(1) }, files: 1 };
    if !found.is_dir() {
        return own;
    }
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let inside =
        entries.map(|entry| entry.metadata().map_or(Space::default(), |found| below(&entry.path(), &found, disk)));
    own + inside.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_folder() {
        let folder = tempfile::tempdir().unwrap();
        let empty = used(folder.path());
        fs::write(folder.path().join("a"), vec![1; 10_000]).unwrap();
        let full = used(folder.path());
        assert_eq!(full.files, empty.files + 1);
        assert!((10_000..20_000).contains(&(full.bytes - empty.bytes)));
        assert_eq!(used(Path::new("/nowhere")), Space::default());
    }

    #[test]
    fn a_hanging_file_system_is_asked_once() {
        let remote = RemoteDisks::default();
        let hang = |_: &Path| loop {
            std::thread::park();
        };
        assert!(remote.ask(Path::new("/share"), hang).is_none());
        assert!(remote.ask(Path::new("/share"), |_| Ok(Disk::default())).is_none());
    }
}
