//! Collects new blobs in packs, and uploads those and their index files.
//!
//! The thread that has read a blob also compresses and encrypts it. Only whole packs pass to another thread.

use std::{
    collections::HashSet,
    io,
    sync::{Arc, mpsc},
    thread::JoinHandle,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustic_core::repofile::{BlobType, ConfigFile};

use super::{
    backend::Backend,
    codec::Codec,
    pack::{IndexBlob, IndexFile, OpenPack},
    parent,
};
use crate::{
    error::Error,
    protocol::Request,
    storage::{FileKind, Id, MAX_FILE_BYTES},
};

const PACK_BLOBS_MAX: usize = 10_000;
/// Room for the blob that fills a pack, and for the header.
const PACK_SPARE_BYTES: usize = 1 << 20;
/// An index file is written once it has this many blobs. A prune rewrites those with fewer than 10,000.
const INDEX_BLOBS: usize = 16_000;
/// A slow backup writes a pack or an index file of this age even if it is small, so that an interruption loses little.
const AGE_MAX: Duration = Duration::from_secs(300);

pub struct Packer {
    codec: Arc<Codec>,
    added: Mutex<HashSet<(BlobType, Id)>>,
    data: Mutex<Filling>,
    trees: Mutex<Filling>,
    /// It has no buffer: while one pack is uploaded and the next is full, all who add to that one wait.
    full: mpsc::SyncSender<OpenPack>,
    uploader: JoinHandle<Vec<Id>>,
}

struct Filling {
    pack: OpenPack,
    full_bytes: usize,
    since: Instant,
}

impl Packer {
    pub fn start(backend: &Arc<Backend>, codec: &Arc<Codec>, config: &ConfigFile) -> Self {
        let filling = |kind| {
            let full_bytes = (config.packsize(kind).0 as usize).min(MAX_FILE_BYTES / 2);
            Mutex::new(Filling { pack: OpenPack::default(), full_bytes, since: Instant::now() })
        };
        let (full, packs) = mpsc::sync_channel(0);
        let uploader = {
            let backend = backend.clone();
            let codec = codec.clone();
            std::thread::spawn(move || upload(&backend, &codec, packs))
        };
        Self {
            codec: codec.clone(),
            added: Mutex::default(),
            data: filling(BlobType::Data),
            trees: filling(BlobType::Tree),
            full,
            uploader,
        }
    }

    /// Does nothing if the blob has been added before. `id` is the hash of `content`.
    pub fn add(&self, kind: BlobType, id: Id, content: &[u8]) -> Result<(), Error> {
        if !self.added.lock().insert((kind, id)) {
            return Ok(());
        }
        let (message, uncompressed_length) = self.codec.encode_blob(content).map_err(unencodable)?;
        if message.len() > MAX_FILE_BYTES {
            return Err(Error::Failed(format!(
                "a directory's listing has {} bytes, over {MAX_FILE_BYTES}",
                message.len()
            )));
        }
        let mut filling = match kind {
            BlobType::Data => self.data.lock(),
            BlobType::Tree => self.trees.lock(),
        };
        let Filling { pack, full_bytes, since } = &mut *filling;
        if pack.blobs.is_empty() {
            pack.content.reserve_exact(*full_bytes + PACK_SPARE_BYTES);
            *since = Instant::now();
        }
        let offset = pack.content.len() as u32;
        pack.blobs.push(IndexBlob { id, kind, offset, length: message.len() as u32, uncompressed_length });
        pack.content.extend_from_slice(&message);
        if pack.content.len() >= *full_bytes || pack.blobs.len() >= PACK_BLOBS_MAX || since.elapsed() >= AGE_MAX {
            self.full.send(std::mem::take(pack)).expect("the uploader outlives its channel");
        }
        Ok(())
    }

    /// Waits until the storage has all blobs and their index files, and returns the packs.
    pub fn finish(self) -> Vec<Id> {
        let Self { data, trees, full, uploader, .. } = self;
        for filling in [data, trees] {
            let pack = filling.into_inner().pack;
            if !pack.blobs.is_empty() {
                full.send(pack).expect("the uploader outlives its channel");
            }
        }
        drop(full);
        uploader.join().expect("a panic ends the process")
    }
}

fn upload(backend: &Backend, codec: &Codec, packs: mpsc::Receiver<OpenPack>) -> Vec<Id> {
    let write_index = |index: &IndexFile| {
        write_file(codec, FileKind::Index, index).unwrap_or_else(|error| parent::abort(error));
    };
    let mut written = Vec::new();
    let mut index = IndexFile::default();
    let mut since = Instant::now();
    for pack in packs {
        let (content, entry) = pack.close(codec);
        backend.write_pack(entry.id, entry.blobs[0].kind, content);
        written.push(entry.id);
        index.packs.push(entry);
        let blobs: usize = index.packs.iter().map(|pack| pack.blobs.len()).sum();
        if blobs >= INDEX_BLOBS || since.elapsed() >= AGE_MAX {
            write_index(&std::mem::take(&mut index));
            since = Instant::now();
        }
    }
    if !index.packs.is_empty() {
        write_index(&index);
    }
    written
}

/// Stores an index or a snapshot, and returns its id.
pub fn write_file(codec: &Codec, kind: FileKind, value: &impl serde::Serialize) -> Result<Id, Error> {
    let content = codec.encode_file(value).map_err(unencodable)?;
    let id = Id::of(&content);
    parent::request(Request::Write(kind, id), &[content.into()]);
    Ok(id)
}

pub fn unencodable(error: impl Into<io::Error>) -> Error {
    Error::Failed(format!("cannot encode a part of the backup: {}", error.into()))
}
