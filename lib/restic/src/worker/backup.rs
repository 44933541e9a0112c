//! The two passes of a backup. Each is a run of rustic's archiver: the first over the live directory, and the second
//! over the capture, with the first as its parent. Only the last one's snapshot is stored.

use std::{
    io::{self, Read},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use rustic_core::{
    BackupOptions, ParentOptions, ReadSource, ReadSourceEntry, ReadSourceOpen, RusticResult,
    jiff::Zoned,
    repofile::{Node, SnapshotFile},
};

use super::{
    backend::{Backend, damaged},
    capture::Capture,
    files::{self, ROOT_NAME, failed},
    index::{self, Indexed},
    listing::Listing,
    maintenance::summarize,
    merge::Merge,
    parent,
    walk::{Change, Walk},
};
use crate::{
    error::Error,
    storage::{FileKind, Id},
    types::{MasterKey, Snapshot},
};

pub struct Backup {
    backend: Arc<Backend>,
    key: MasterKey,
    directory: PathBuf,
    staging: OwnedFd,
    first: FirstPass,
    capture: Option<Capture>,
}

struct FirstPass {
    snapshot: SnapshotFile,
    entries: Arc<Listing>,
    /// The index after it, which has all of the snapshot, and the files that it was read from.
    repository: Arc<Indexed>,
    index_files: Vec<(Id, u64)>,
}

impl Backup {
    pub fn begin(
        backend: &Arc<Backend>,
        key: MasterKey,
        directory: &Path,
        staging: &Path,
        tags: Vec<String>,
        parent: Option<Id>,
    ) -> Result<Self, Error> {
        let staging = files::open_root(staging)?;
        let mut snapshot = SnapshotFile::default();
        tags.into_iter().for_each(|tag| snapshot.tags.add(tag));
        let pass = |parent| FirstPass::run(backend, &key, directory, snapshot.clone(), parent);
        let first = match pass(ParentOptions::default().parents(Vec::from_iter(parent.map(|id| id.to_string())))) {
            // rustic takes an unchanged tree over from the parent snapshot, even if the index has lost it.
            Err(Error::Damaged(_)) => pass(ParentOptions::default().force(true))?,
            first => first?,
        };
        Ok(Self { backend: backend.clone(), key, directory: directory.to_owned(), staging, first, capture: None })
    }

    pub fn capture(&mut self, limit: Duration) -> Result<(), Error> {
        self.capture = None;
        let FirstPass { repository, entries, .. } = &self.first;
        self.capture = Some(Capture::take(repository, &self.directory, &self.staging, entries, limit)?);
        Ok(())
    }

    pub fn is_unchanged(&mut self) -> Result<bool, Error> {
        let start = Zoned::now();
        let is_unchanged = Walk::new(&self.directory, self.first.entries.clone())?.next().transpose()?.is_none();
        if is_unchanged {
            self.first.snapshot.time = start;
        }
        Ok(is_unchanged)
    }

    pub fn finish(&mut self, is_captured: bool, tags: Vec<String>) -> Result<Snapshot, Error> {
        let mut snapshot = self.first.snapshot.clone();
        self.first.entries = Arc::default();
        if let Some(capture) = self.capture.take().filter(|_| is_captured) {
            snapshot.time = capture.time.clone();
            if capture.has_changes {
                snapshot = self.second_pass(capture, snapshot)?;
            }
        }
        // The second pass adds to the index, and a prune may have taken from it.
        if snapshot.tree != self.first.snapshot.tree || parent::list(FileKind::Index) != self.first.index_files {
            index::require_complete(&index::load(&self.backend, &self.key)?.0, snapshot.tree)?;
        }
        (snapshot.parent, snapshot.parents) = (self.first.snapshot.parent, self.first.snapshot.parents.clone());
        tags.into_iter().for_each(|tag| snapshot.tags.add(tag));
        self.first.repository.save_snapshots(vec![snapshot.clone()]).map_err(damaged)?;
        Ok(summarize(self.backend.commit_snapshot(), &snapshot))
    }

    fn second_pass(&self, capture: Capture, mut snapshot: SnapshotFile) -> Result<SnapshotFile, Error> {
        let unreadable = |error| Error::Failed(format!("cannot read from the staging directory: {error}"));
        let capture = Arc::new(capture);
        let directory = self.directory.clone();
        let changes = capture.changes().map_err(unreadable)?.map(move |change| change.map_err(unreadable));
        let entries = Merge::new(self.first.repository.clone(), snapshot.tree, changes)?.map(move |entry| {
            let (path, node, content) = entry?;
            let capture = capture.clone();
            let size = node.meta.size;
            Ok(source_entry(&directory, &path.clone(), node, move || capture.open(path, size, content)))
        });
        let parent = ParentOptions::default().parents(vec![Id(*snapshot.id).to_string()]);
        snapshot.summary = None;
        archive(&self.first.repository, entries, snapshot, parent)
    }
}

impl FirstPass {
    fn run(
        backend: &Arc<Backend>,
        key: &MasterKey,
        directory: &Path,
        snapshot: SnapshotFile,
        parent: ParentOptions,
    ) -> Result<Self, Error> {
        let listing = Arc::new(Mutex::new(Listing::default()));
        let listed = listing.clone();
        let root = directory.to_owned();
        let present = Walk::new(directory, Arc::default())?.filter_map(|change| match change {
            Ok(Change::Present(entry)) => Some(Ok(entry)),
            Ok(Change::Removed(_)) => None,
            Err(error) => Some(Err(error)),
        });
        let entries = present.map(move |entry| {
            let entry = entry?;
            listed.lock().add(&entry.path, entry.stamp);
            let path = entry.path.clone();
            let node = entry.node.clone();
            Ok(source_entry(&root, &path, node, move || Ok(Box::new(entry.open_settled()?))))
        });
        let (mut repository, mut index_files) = index::load(backend, key)?;
        let snapshot = archive(&repository, entries, snapshot, parent)?;
        if parent::list(FileKind::Index) != index_files {
            drop(repository);
            (repository, index_files) = index::load(backend, key)?;
        }
        index::require_complete(&repository, snapshot.tree)?;
        let entries = Arc::new(std::mem::take(&mut *listing.lock()));
        Ok(Self { snapshot, entries, repository: Arc::new(repository), index_files })
    }
}

fn archive(
    repository: &Indexed,
    entries: impl Iterator<Item = Result<ReadSourceEntry<Opener>, Error>> + Send + 'static,
    snapshot: SnapshotFile,
    parent: ParentOptions,
) -> Result<SnapshotFile, Error> {
    let entries = entries.map(|entry| Ok(entry.unwrap_or_else(|error| parent::abort(error))));
    // The flag's sense is inverted in rustic 0.13: only with it are inodes compared.
    let options = BackupOptions::default().parent_opts(parent.ignore_inode(true)).no_scan(true);
    let source = Source(Mutex::new(Some(Box::new(entries))));
    repository.archive(&options, &source, snapshot, &[Path::new("/").join(ROOT_NAME)]).map_err(damaged)
}

/// `open` is called only if the parent snapshot does not have the file.
fn source_entry(
    directory: &Path,
    path: &Path,
    node: Node,
    open: impl FnOnce() -> io::Result<Box<dyn Read + Send>> + Send + 'static,
) -> ReadSourceEntry<Opener> {
    let open = node.is_file().then(|| Opener { path: directory.join(path), open: Box::new(open) });
    ReadSourceEntry { path: Path::new("/").join(ROOT_NAME).join(path), node, open }
}

type Entries = Box<dyn Iterator<Item = RusticResult<ReadSourceEntry<Opener>>> + Send>;

struct Source(Mutex<Option<Entries>>);

impl ReadSource for Source {
    type Open = Opener;
    type Iter = Entries;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Entries {
        self.0.lock().take().expect("the archiver lists its source once")
    }
}

struct Opener {
    path: PathBuf,
    open: Box<dyn FnOnce() -> io::Result<Box<dyn Read + Send>> + Send>,
}

impl ReadSourceOpen for Opener {
    type Reader = Reader;

    fn open(self) -> RusticResult<Reader> {
        let content = (self.open)().unwrap_or_else(|error| parent::abort(failed("read", &self.path, error)));
        Ok(Reader { path: self.path, content })
    }
}

/// Aborts the backup at an error.
struct Reader {
    path: PathBuf,
    content: Box<dyn Read + Send>,
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.content.read(buffer) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                parent::abort(failed("read", &self.path, error))
            }
            result => result,
        }
    }
}
