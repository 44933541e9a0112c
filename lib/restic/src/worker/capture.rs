//! Pins the state of a directory while its writers are held still, in as little time and space as can be.
//!
//! The list of what has changed since the first pass goes to a file in the staging directory. A changed file
//! is cloned if the file system has reflinks. Else its blocks are hashed, and those that the repository lacks
//! are copied. The second pass needs the other blocks too: it takes each from the live file if its hash still fits, and
//! else from the repository.

use std::{
    collections::HashMap,
    ffi::OsString,
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write},
    os::{fd::OwnedFd, unix::fs::FileExt},
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    time::{Duration, Instant},
};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use rayon::prelude::*;
use rustic_core::{
    DataId,
    jiff::Zoned,
    repofile::{BlobType, Node},
};
use rustix::{
    fs::{AtFlags, Mode, OFlags, SeekFrom},
    io::Errno,
};
use serde::{Deserialize, Serialize};

use super::{
    backend::describe,
    files::{self, failed},
    index::Indexed,
    keys::BLOCK_BYTES,
    listing::Listing,
    parent,
    walk::{Change, Entry, Walk},
};
use crate::{error::Error, storage::Id};

/// Each clone takes a file descriptor.
const CLONES_MAX: usize = 1024;
static ZEROS: LazyLock<(Id, Bytes)> = LazyLock::new(|| {
    let zeros = Bytes::from(vec![0; BLOCK_BYTES]);
    (Id::of(&zeros), zeros)
});

/// A line of the list of changes.
#[derive(Serialize, Deserialize)]
pub struct Captured {
    pub path: OsString,
    /// `None` if it was removed.
    pub node: Option<Node>,
    pub content: Content,
}

#[derive(Serialize, Deserialize)]
pub enum Content {
    /// It is no file, or the first pass has its content.
    NotNeeded,
    /// A position in [`Capture::clones`].
    Clone(usize),
    Blocks(Vec<Id>),
}

pub struct Capture {
    pub time: Zoned,
    /// Whether anything differs from the first pass.
    pub has_changes: bool,
    repository: Arc<Indexed>,
    root: OwnedFd,
    changes: File,
    clones: Vec<File>,
    blocks: Blocks,
}

/// The copied blocks.
struct Blocks {
    file: File,
    /// Each block's offset and length in the file, and the file's length.
    places: Mutex<(HashMap<Id, (u64, usize)>, u64)>,
    bytes_max: u64,
}

impl Capture {
    pub fn take(
        repository: &Arc<Indexed>,
        directory: &Path,
        staging: &OwnedFd,
        first_pass: &Arc<Listing>,
        limit: Duration,
    ) -> Result<Self, Error> {
        let start = Instant::now();
        let is_late = || start.elapsed() >= limit || parent::has_moved_on();
        let staging_failed = |error| Error::Failed(format!("cannot write to the staging directory: {error}"));
        let mut capture = Self::new(repository, files::open_root(directory)?, staging).map_err(staging_failed)?;
        let mut changes = BufWriter::new(capture.changes.try_clone().map_err(staging_failed)?);
        for change in Walk::new(directory, first_pass.clone())? {
            let (path, node, content) = match change? {
                Change::Removed(path) => (path, None, Ok(Content::NotNeeded)),
                Change::Present(mut entry) if entry.node.is_file() => {
                    // Settling it would take a write to the disk.
                    entry.unsettle();
                    let content = capture.pin(&entry, staging, &is_late);
                    (entry.path, Some(entry.node), content)
                }
                Change::Present(entry) => (entry.path, Some(entry.node), Ok(Content::NotNeeded)),
            };
            if is_late() {
                return Err(Error::CaptureTimedOut(limit));
            }
            let content = content.map_err(|error| failed("capture", &directory.join(&path), error))?;
            let line = Captured { path: path.into(), node, content };
            serde_json::to_writer(&mut changes, &line).map_err(|error| staging_failed(error.into()))?;
            changes.write_all(b"\n").map_err(staging_failed)?;
            capture.has_changes = true;
        }
        changes.flush().and_then(|()| capture.changes.rewind()).map_err(staging_failed)?;
        Ok(capture)
    }

    fn new(repository: &Arc<Indexed>, root: OwnedFd, staging: &OwnedFd) -> io::Result<Self> {
        let space = rustix::fs::fstatvfs(staging)?;
        let bytes_max = space.f_bavail.saturating_mul(space.f_frsize) / 2;
        Ok(Self {
            time: Zoned::now(),
            has_changes: false,
            repository: repository.clone(),
            root,
            changes: nameless_file(staging)?,
            clones: Vec::new(),
            blocks: Blocks { file: nameless_file(staging)?, places: Mutex::default(), bytes_max },
        })
    }

    fn pin(&mut self, entry: &Entry, staging: &OwnedFd, is_late: &(impl Fn() -> bool + Sync)) -> io::Result<Content> {
        let file = files::open_content(&entry.handle)?;
        let size = entry.node.meta.size;
        if size > BLOCK_BYTES as u64 && self.clones.len() < CLONES_MAX {
            let clone = nameless_file(staging)?;
            if rustix::fs::ioctl_ficlone(&clone, &file).is_ok() {
                self.clones.push(clone);
                return Ok(Content::Clone(self.clones.len() - 1));
            }
        }
        let pin_block = |number| {
            if is_late() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            let (offset, length) = block_range(number, size);
            if length == BLOCK_BYTES && is_hole(&file, offset) {
                return Ok(ZEROS.0);
            }
            let block = read_at(&file, offset, length)?;
            let id = Id::of(&block);
            if self.repository.get_index_entry(&DataId::from(id.0)).is_err() {
                self.blocks.insert(id, &block)?;
            }
            Ok(id)
        };
        let count = size.div_ceil(BLOCK_BYTES as u64) as usize;
        (0..count).into_par_iter().map(pin_block).collect::<io::Result<_>>().map(Content::Blocks)
    }

    /// The list of changes, which can be read once.
    pub fn changes(&self) -> io::Result<impl Iterator<Item = io::Result<Captured>> + use<>> {
        Ok(BufReader::new(self.changes.try_clone()?).lines().map(|line| Ok(serde_json::from_str(&line?)?)))
    }

    /// A file's content at the time of the capture.
    pub fn open(self: Arc<Self>, path: PathBuf, size: u64, content: Content) -> io::Result<Box<dyn Read + Send>> {
        match content {
            Content::NotNeeded => Err(io::Error::other("the repository has lost its content since the first pass")),
            Content::Clone(position) => Ok(Box::new(self.clones[position].try_clone()?.take(size))),
            Content::Blocks(ids) => {
                let live = files::open_below(&self.root, &path).and_then(|handle| files::open_content(&handle)).ok();
                let blocks = ids.into_iter().enumerate();
                let blocks = blocks.map(move |(number, id)| self.block(id, live.as_ref(), block_range(number, size)));
                Ok(Box::new(Concatenation { blocks, current: Bytes::new() }))
            }
        }
    }

    fn block(&self, id: Id, live: Option<&File>, (offset, length): (u64, usize)) -> io::Result<Bytes> {
        if id == ZEROS.0 {
            return Ok(ZEROS.1.clone());
        }
        let copied = self.blocks.places.lock().0.get(&id).copied();
        if let Some((offset, length)) = copied {
            return read_at(&self.blocks.file, offset, length);
        }
        if let Some(block) =
            live.and_then(|file| read_at(file, offset, length).ok()).filter(|block| Id::of(block) == id)
        {
            return Ok(block);
        }
        self.repository.cat_blob(BlobType::Data, &id.to_string()).map_err(|error| io::Error::other(describe(&error)))
    }
}

impl Blocks {
    fn insert(&self, id: Id, block: &[u8]) -> io::Result<()> {
        let mut guard = self.places.lock();
        let (places, end) = &mut *guard;
        if places.contains_key(&id) {
            return Ok(());
        }
        let offset = *end;
        *end += block.len() as u64;
        if *end > self.bytes_max {
            return Err(io::Error::other("the changes take more than half of the staging directory's free space"));
        }
        places.insert(id, (offset, block.len()));
        drop(guard);
        self.file.write_all_at(block, offset)
    }
}

struct Concatenation<I> {
    blocks: I,
    current: Bytes,
}

impl<I: Iterator<Item = io::Result<Bytes>>> Read for Concatenation<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.current.is_empty() {
            self.current = self.blocks.next().transpose()?.unwrap_or_default();
        }
        (&mut self.current).reader().read(buffer)
    }
}

fn block_range(number: usize, file_bytes: u64) -> (u64, usize) {
    let offset = number as u64 * BLOCK_BYTES as u64;
    (offset, (file_bytes - offset).min(BLOCK_BYTES as u64) as usize)
}

fn is_hole(file: &File, offset: u64) -> bool {
    match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Ok(data) => data >= offset + BLOCK_BYTES as u64,
        Err(error) => error == Errno::NXIO,
    }
}

fn read_at(file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    let mut block = vec![0; length];
    file.read_exact_at(&mut block, offset)?;
    Ok(block.into())
}

/// A file that is gone once it is closed.
fn nameless_file(directory: &OwnedFd) -> io::Result<File> {
    let mode = Mode::RUSR | Mode::WUSR;
    if let Ok(file) = rustix::fs::openat(directory, ".", OFlags::RDWR | OFlags::TMPFILE, mode) {
        return Ok(file.into());
    }
    let name = format!("capture-{}", Id(rustic_core::Id::random()));
    let file = rustix::fs::openat(directory, &name, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL, mode)?;
    rustix::fs::unlinkat(directory, &name, AtFlags::empty())?;
    Ok(file.into())
}
