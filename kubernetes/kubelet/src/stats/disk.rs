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
use rustix::fs::{AtFlags, StatxFlags};

use crate::{
    node::machine::{Disk, disk},
    tree::{self, Kind},
};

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

/// All below a directory that lies on the same mount. A pod may be changing the tree, and may have made it deeper than
/// any path can reach. Files that come and go meanwhile are no error.
pub fn used(path: &Path) -> Space {
    let Ok(root) = fs::symlink_metadata(path) else { return Space::default() };
    let mut total = Space { bytes: root.blocks() * 512, files: 1 };
    let Some(directory) = tree::open_directory(path).ok().filter(|_| root.is_dir()) else { return total };
    let _ = tree::walk(directory, path, |parent, name, kind| {
        if kind != Kind::Mount {
            let wanted = StatxFlags::BLOCKS | StatxFlags::NLINK;
            let found = rustix::fs::statx(parent, name, AtFlags::SYMLINK_NOFOLLOW, wanted)?;
            // A file with more names counts for each of them in part.
            let names = if kind == Kind::Directory { 1 } else { u64::from(found.stx_nlink).max(1) };
            total = total + Space { bytes: found.stx_blocks * 512 / names, files: 1 };
        }
        Ok(())
    });
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_count_at_any_depth() {
        let volume = tempfile::tempdir().unwrap();
        let mut directory = tree::open_directory(volume.path()).unwrap();
        let name = "d".repeat(200);
        for _ in 0..30 {
            fs::create_dir(tree::proc_path(&directory).join(&name)).unwrap();
            directory = tree::open_child(&directory, name.as_ref()).unwrap();
        }
        fs::write(tree::proc_path(&directory).join("file"), vec![1; 1 << 20]).unwrap();
        let found = used(volume.path());
        assert!(found.files == 32 && found.bytes >= 1 << 20, "{found:?}");
    }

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
