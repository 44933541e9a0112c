//! Writes a snapshot into an empty directory. rustic's own restore goes by paths, which a hostile snapshot can lead
//! anywhere, and plans all files in memory.
//!
//! One thread walks the trees and creates each entry, by a plain name that must not exist yet. It collects the files'
//! blobs in batches, and joins those that are neighbours in a pack to a run. Other threads fetch each run with one
//! request, and write it. Whichever is the last to hold a file gives it its attributes.

use std::{
    collections::{BTreeSet, HashMap},
    ffi::OsStr,
    fs::File,
    io,
    ops::Range,
    os::{fd::OwnedFd, unix::fs::FileExt},
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
};

use parking_lot::Mutex;
use rayon::prelude::*;
use rustic_core::{
    TreeId,
    jiff::Timestamp,
    repofile::{BlobType, Node, NodeType},
};
use rustix::fs::{AtFlags, FileType, Mode, OFlags};

use super::{
    backend::{self, Backend, damaged},
    files::{self, DEPTH_MAX, ROOT_NAME, failed},
    index::{self, Indexed},
    keys::{self, BLOCK_BYTES},
    maintenance::read_snapshot,
    metadata, parent,
};
use crate::{
    error::Error,
    storage::Id,
    types::{MasterKey, OnDamage},
};

/// Also bounds the open files of a batch.
const BATCH_BLOBS: usize = 256;
const RUN_BYTES_MAX: u32 = 4 << 20;
/// Reading over a gap of this size is cheaper than another request.
const GAP_BYTES_MAX: u32 = 128 << 10;
const PAGE_BYTES: usize = 4096;

/// Returns the paths that are incomplete.
pub fn restore(
    backend: &Arc<Backend>,
    key: &MasterKey,
    snapshot: Id,
    directory: &Path,
    on_damage: OnDamage,
) -> Result<Vec<String>, Error> {
    let root = files::open_root(directory)?;
    if std::fs::read_dir(directory).map_err(|error| failed("read", directory, error))?.next().is_some() {
        return Err(failed("restore into", directory, "it is not empty"));
    }
    let tree = read_snapshot(&keys::open(backend, key)?, snapshot)?.tree;
    let repository = match index::load_complete(backend, key, tree) {
        Err(Error::Damaged(_)) if on_damage == OnDamage::Continue => index::load_from_packs(backend, key)?,
        loaded => loaded?,
    };
    let losses = Losses { on_damage, paths: Mutex::default() };
    let top = repository.get_tree(&tree).map_err(damaged)?.nodes;
    let (node, tree) = match &top[..] {
        [node @ Node { subtree: Some(tree), .. }] if node.is_dir() && node.name == ROOT_NAME => (node, *tree),
        _ => return Err(Error::Failed(format!("snapshot {snapshot} is not one of /{ROOT_NAME}"))),
    };
    // New files would inherit these. Mostly there are none, which is an error.
    for name in ["system.posix_acl_default", "system.posix_acl_access"] {
        let _ = rustix::fs::fremovexattr(&root, name);
    }
    std::thread::scope(|scope| {
        let (runs, receiver) = mpsc::sync_channel::<Run>(1);
        scope.spawn(|| {
            let write = |run: Run| run.write(&repository, &losses).unwrap_or_else(|error| parent::abort(error));
            receiver.into_iter().par_bridge().for_each(write);
        });
        let mut creator = Creator {
            repository: &repository,
            losses: &losses,
            root: &root,
            links: HashMap::new(),
            batch: Vec::new(),
            runs,
        };
        creator.fill(&root, Path::new(""), tree, 0)?;
        creator.flush();
        Ok::<_, Error>(())
    })?;
    metadata::write(&root, node).map_err(|error| failed("restore", directory, error))?;
    Ok(losses.paths.into_inner().iter().map(|path| path.display().to_string()).collect())
}

struct Losses {
    on_damage: OnDamage,
    paths: Mutex<BTreeSet<PathBuf>>,
}

impl Losses {
    /// `None` if the restore goes on without this part of `path`. Without the top directory there is nothing to give.
    fn tolerate<T>(&self, path: &Path, part: Result<T, Error>) -> Result<Option<T>, Error> {
        if part.is_ok() || self.on_damage == OnDamage::Fail || path.as_os_str().is_empty() {
            return part.map(Some);
        }
        self.paths.lock().insert(path.to_owned());
        Ok(None)
    }
}

struct Creator<'a> {
    repository: &'a Indexed,
    losses: &'a Losses,
    root: &'a OwnedFd,
    /// The first path of each file with several, by device, inode, size and mtime. An inode's number alone may have been
    /// reused during the backup.
    links: HashMap<(u64, u64, u64, Option<Timestamp>), PathBuf>,
    batch: Vec<Piece>,
    /// The creator waits while it is full.
    runs: mpsc::SyncSender<Run>,
}

impl Creator<'_> {
    fn fill(&mut self, directory: &OwnedFd, path: &Path, tree: TreeId, depth: usize) -> Result<(), Error> {
        if depth > DEPTH_MAX {
            return Err(failed("restore", path, format!("it is more than {DEPTH_MAX} directories deep")));
        }
        let tree = self.losses.tolerate(path, self.repository.get_tree(&tree).map_err(damaged))?;
        for node in tree.into_iter().flat_map(|tree| tree.nodes) {
            let name = node.name().into_owned();
            if name.is_empty() || name == "." || name == ".." || name.as_encoded_bytes().contains(&b'/') {
                return Err(Error::Damaged(format!("the snapshot has an entry with the name {name:?}")));
            }
            let path = path.join(&name);
            let cannot = |error: io::Error| failed("restore", &path, error);
            if self.link(directory, &name, &path, &node).map_err(cannot)? {
                continue;
            }
            let handle = create(directory, &name, &node).map_err(cannot)?;
            if node.is_file() {
                self.enqueue(handle.into(), path, node)?;
                continue;
            }
            if let Some(subtree) = node.subtree.filter(|_| node.is_dir()) {
                self.fill(&handle, &path, subtree, depth + 1)?;
            }
            metadata::write(&handle, &node).map_err(cannot)?;
        }
        Ok(())
    }

    /// Makes a hard link if the file exists under another name, and says whether it did.
    fn link(&mut self, directory: &OwnedFd, name: &OsStr, path: &Path, node: &Node) -> io::Result<bool> {
        let meta = &node.meta;
        if node.is_dir() || meta.links < 2 {
            return Ok(false);
        }
        let identity = (meta.device_id, meta.inode, meta.size, meta.mtime);
        let Some((parent, first)) = self.links.get(&identity).and_then(|first| first.parent().zip(first.file_name()))
        else {
            self.links.insert(identity, path.to_owned());
            return Ok(false);
        };
        rustix::fs::linkat(files::open_below(self.root, parent)?, first, directory, name, AtFlags::empty())?;
        Ok(true)
    }

    fn enqueue(&mut self, file: File, path: PathBuf, mut node: Node) -> Result<(), Error> {
        let content = node.content.take().unwrap_or_default();
        // The listed size is larger if the file shrank while it was read.
        let mut places = Vec::new();
        let mut size = 0;
        for blob in &content {
            match self.losses.tolerate(&path, self.repository.get_index_entry(blob).map_err(damaged))? {
                Some(place) => {
                    places.push((blob, place, size));
                    size += u64::from(place.data_length());
                }
                None => size += node.meta.size.saturating_sub(size).min(BLOCK_BYTES as u64),
            }
        }
        file.set_len(size).map_err(|error| failed("restore", &path, error))?;
        let target = Arc::new(Target { file, path, node });
        for (blob, place, offset) in places {
            let range = place.location.offset..place.location.offset + place.location.length;
            self.batch.push(Piece { pack: Id(*place.pack), range, blob: Id(**blob), target: target.clone(), offset });
            if self.batch.len() == BATCH_BLOBS {
                self.flush();
            }
        }
        Target::release(target)
    }

    fn flush(&mut self) {
        self.batch.sort_by_key(|piece| (piece.pack, piece.range.start));
        let mut runs: Vec<Run> = Vec::new();
        for piece in self.batch.drain(..) {
            match runs.last_mut().filter(|run| run.is_near(&piece)) {
                Some(run) => {
                    run.range.end = run.range.end.max(piece.range.end);
                    run.pieces.push(piece);
                }
                None => runs.push(Run { pack: piece.pack, range: piece.range.clone(), pieces: vec![piece] }),
            }
        }
        // A large file gets fewer extents if it is written from its start.
        runs.sort_by_key(|run| run.pieces[0].offset);
        for run in runs {
            self.runs.send(run).expect("the writers end only with the process");
        }
    }
}

/// Creates an entry that only this user can use so far. A regular file is open for writing.
fn create(directory: &OwnedFd, name: &OsStr, node: &Node) -> io::Result<OwnedFd> {
    let private = Mode::RUSR | Mode::WUSR;
    let special = |kind, device| rustix::fs::mknodat(directory, name, kind, private, device);
    match node.node_type {
        NodeType::File => {
            return Ok(rustix::fs::openat(directory, name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL, private)?);
        }
        NodeType::Dir => rustix::fs::mkdirat(directory, name, Mode::RWXU),
        NodeType::Symlink { .. } => rustix::fs::symlinkat(node.node_type.to_link(), directory, name),
        NodeType::Dev { device } => special(FileType::BlockDevice, device),
        NodeType::Chardev { device } => special(FileType::CharacterDevice, device),
        NodeType::Fifo => special(FileType::Fifo, 0),
        NodeType::Socket => special(FileType::Socket, 0),
    }?;
    files::open_handle(directory, name)
}

/// A file that is being written.
struct Target {
    file: File,
    path: PathBuf,
    node: Node,
}

impl Target {
    fn release(target: Arc<Self>) -> Result<(), Error> {
        let Some(Self { file, path, node }) = Arc::into_inner(target) else { return Ok(()) };
        metadata::write(&file, &node).map_err(|error| failed("restore", &path, error))
    }

    /// Leaves the pages of zeros as holes.
    fn write(&self, content: &[u8], offset: u64) -> io::Result<()> {
        let mut start = 0;
        for (number, page) in content.chunks(PAGE_BYTES).enumerate() {
            if page == &[0; PAGE_BYTES][..page.len()] {
                self.file.write_all_at(&content[start..number * PAGE_BYTES], offset + start as u64)?;
                start = number * PAGE_BYTES + page.len();
            }
        }
        self.file.write_all_at(&content[start..], offset + start as u64)
    }
}

/// A blob, its range in a pack, and its offset in a file.
struct Piece {
    pack: Id,
    range: Range<u32>,
    blob: Id,
    target: Arc<Target>,
    offset: u64,
}

struct Run {
    pack: Id,
    range: Range<u32>,
    pieces: Vec<Piece>,
}

impl Run {
    fn is_near(&self, piece: &Piece) -> bool {
        piece.pack == self.pack
            && piece.range.start.saturating_sub(self.range.end) <= GAP_BYTES_MAX
            && piece.range.end - self.range.start <= RUN_BYTES_MAX
    }

    fn write(self, repository: &Indexed, losses: &Losses) -> Result<(), Error> {
        backend::prefetch(self.pack, self.range).map_err(damaged)?;
        let mut decoded = None;
        let mut content = None;
        for Piece { blob, target, offset, .. } in self.pieces {
            if decoded.replace(blob) != Some(blob) || content.is_none() {
                let read = match repository.cat_blob(BlobType::Data, &blob.to_string()) {
                    Ok(read) if Id::of(&read) != blob => {
                        Err(Error::Damaged(format!("a part of {:?} does not fit its hash", target.path)))
                    }
                    read => read.map_err(damaged),
                };
                content = losses.tolerate(&target.path, read)?;
            }
            if let Some(content) = &content {
                target.write(content, offset).map_err(|error| failed("restore", &target.path, error))?;
            }
            Target::release(target)?;
        }
        Ok(())
    }
}
