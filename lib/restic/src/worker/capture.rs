//! Pins the state of a directory while its writers are held still, in as little time and space as can be.
//!
//! The list of what has changed since the first pass goes to a file in the staging directory. A changed file
//! is cloned if the file system has reflinks. Else its blocks are hashed, and those that the repository lacks
//! are copied. The second pass reads only those: for the others, the hash is all that a tree needs.

use std::{
    collections::HashMap,
    ffi::OsString,
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Seek, Write},
    os::{fd::OwnedFd, unix::fs::FileExt},
    path::Path,
    sync::LazyLock,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use rayon::prelude::*;
use rustic_core::{jiff::Zoned, repofile::Node};
use rustix::{
    fs::{AtFlags, Mode, OFlags, SeekFrom},
    io::Errno,
};
use serde::{Deserialize, Serialize};

use super::{
    archiver::{Block, Source, block_range},
    catalog::Catalog,
    entry::Entry,
    files::{self, failed},
    keys::BLOCK_BYTES,
    listing::Listing,
    parent,
    walk::{Change, Walk},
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
    /// It is no regular file.
    NotNeeded,
    /// A position in [`Capture::clones`].
    Clone(usize),
    Blocks(Vec<Id>),
}

pub struct Capture {
    pub time: Zoned,
    /// Whether anything differs from the first pass.
    pub has_changes: bool,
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
        catalog: &Catalog,
        directory: &Path,
        staging: &OwnedFd,
        first_pass: &Listing,
        limit: Duration,
    ) -> Result<Self, Error> {
        let start = Instant::now();
        let is_late = || start.elapsed() >= limit || parent::has_moved_on();
        let staging_failed = |error| Error::Failed(format!("cannot write to the staging directory: {error}"));
        let mut capture = Self::new(staging).map_err(staging_failed)?;
        let mut changes = BufWriter::new(capture.changes.try_clone().map_err(staging_failed)?);
        for change in Walk::new(directory, first_pass)? {
            let (path, node, content) = match change? {
                Change::Removed(path) => (path, None, Ok(Content::NotNeeded)),
                Change::Present(mut entry) if entry.node.is_file() => {
                    // Settling it would take a write to the disk.
                    entry.unsettle();
                    let content = capture.pin(catalog, &entry, staging, &is_late);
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

    fn new(staging: &OwnedFd) -> io::Result<Self> {
        let space = rustix::fs::fstatvfs(staging)?;
        let bytes_max = space.f_bavail.saturating_mul(space.f_frsize) / 2;
        Ok(Self {
            time: Zoned::now(),
            has_changes: false,
            changes: nameless_file(staging)?,
            clones: Vec::new(),
            blocks: Blocks { file: nameless_file(staging)?, places: Mutex::default(), bytes_max },
        })
    }

    fn pin(
        &mut self,
        catalog: &Catalog,
        entry: &Entry,
        staging: &OwnedFd,
        is_late: &(impl Fn() -> bool + Sync),
    ) -> io::Result<Content> {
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
            if !catalog.has_data(id) {
                self.blocks.insert(id, &block)?;
            }
            Ok(id)
        };
        let count = size.div_ceil(BLOCK_BYTES as u64) as usize;
        (0..count).into_par_iter().map(pin_block).collect::<io::Result<_>>().map(Content::Blocks)
    }

    /// The list of changes, which can be read once.
    pub fn changes(&self) -> Result<impl Iterator<Item = Result<Captured, Error>> + use<>, Error> {
        let lines = BufReader::new(self.changes.try_clone().map_err(unreadable)?).lines();
        Ok(lines.map(|line| line.and_then(|line| Ok(serde_json::from_str(&line)?)).map_err(unreadable)))
    }

    /// A file's content at the time of the capture.
    pub fn source(&self, content: Content) -> Source<'_> {
        Box::new(move |offset, length| self.block(&content, offset, length).map_err(unreadable))
    }

    fn block(&self, content: &Content, offset: u64, length: usize) -> io::Result<Block> {
        let unpinned = || io::Error::other("a changed file was not captured");
        let id = match content {
            _ if length == 0 => return Ok(Block::of(Bytes::new())),
            Content::NotNeeded => return Err(unpinned()),
            Content::Clone(position) => {
                return files::read_up_to(&self.clones[*position], offset, length).map(Block::of);
            }
            Content::Blocks(ids) => *ids.get((offset / BLOCK_BYTES as u64) as usize).ok_or_else(unpinned)?,
        };
        if id == ZEROS.0 {
            return Ok(Block { id, length, content: Some(ZEROS.1.clone()) });
        }
        let copied = self.blocks.places.lock().0.get(&id).copied();
        match copied {
            Some((offset, length)) => read_at(&self.blocks.file, offset, length).map(Block::of),
            None => Ok(Block { id, length, content: None }),
        }
    }
}

fn unreadable(error: io::Error) -> Error {
    Error::Failed(format!("cannot read from the staging directory: {error}"))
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
