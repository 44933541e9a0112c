//! A backup's view of the index: which blobs it need not store, and where the trees are.
//!
//! Unlike rustic's index, it can be brought up to date by reading only the new index files. Like
//! [that one](super::index), it leaves out the packs that are lost or marked.

use std::{
    collections::{HashMap, HashSet},
    num::NonZeroU32,
};

use parking_lot::Mutex;
use rayon::prelude::*;
use rustic_core::repofile::BlobType;

use super::{
    backend::{self, damaged},
    codec::Codec,
    index::stored_packs,
    pack::{IndexBlob, IndexFile},
    parent,
};
use crate::{
    error::Error,
    storage::{FileKind, Id},
};

#[derive(Default)]
pub struct Catalog {
    /// The index files that it was read from, with their sizes, sorted.
    files: Vec<(Id, u64)>,
    /// With their sizes.
    packs: HashMap<Id, u64>,
    data: HashSet<Id>,
    trees: HashMap<Id, Place>,
}

pub struct Place {
    pub pack: Id,
    pub offset: u32,
    pub length: u32,
    pub uncompressed_length: Option<NonZeroU32>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Refreshed {
    /// It still has every blob that it had.
    Extended,
    /// An index file or a pack is gone, so it may lack blobs that it had.
    Rebuilt,
}

impl Catalog {
    pub fn has_pack(&self, id: Id) -> bool {
        self.packs.contains_key(&id)
    }

    pub fn has_data(&self, id: Id) -> bool {
        self.data.contains(&id)
    }

    pub fn tree(&self, id: Id) -> Option<&Place> {
        self.trees.get(&id)
    }

    pub fn refresh(&mut self, codec: &Codec) -> Result<Refreshed, Error> {
        let mut refreshed = Refreshed::Extended;
        let mut files = parent::list(FileKind::Index);
        while files != self.files {
            // Listed after the index files, since a pack is written before its index file.
            let stored = stored_packs();
            let has_lost_pack = self.packs.iter().any(|(id, bytes)| stored.get(id) != Some(bytes));
            if has_lost_pack || !is_subset(&self.files, &files) {
                *self = Self::default();
                refreshed = Refreshed::Rebuilt;
            }
            let Err(error) = self.read(codec, &files, &stored) else { break };
            // A prune replaces index files.
            let listed = std::mem::replace(&mut files, parent::list(FileKind::Index));
            *self = Self::default();
            refreshed = Refreshed::Rebuilt;
            if is_subset(&listed, &files) {
                return Err(error);
            }
        }
        Ok(refreshed)
    }

    /// Adds those of `files` that it lacks.
    fn read(&mut self, codec: &Codec, files: &[(Id, u64)], stored: &HashMap<Id, u64>) -> Result<(), Error> {
        let known = std::mem::replace(&mut self.files, files.to_vec());
        let catalog = Mutex::new(self);
        files.par_iter().filter(|file| known.binary_search(file).is_err()).try_for_each(|&(id, _)| {
            let message = backend::read(FileKind::Index, id, None).map_err(damaged)?;
            let invalid = |error| Error::Damaged(format!("{}: {error}", FileKind::Index.path(id)));
            let file = codec.decode_file(&message).map_err(invalid)?;
            catalog.lock().add(file, stored);
            Ok(())
        })
    }

    fn add(&mut self, file: IndexFile, stored: &HashMap<Id, u64>) {
        for pack in file.packs {
            let bytes = pack.bytes();
            if stored.get(&pack.id) != Some(&bytes) {
                continue;
            }
            self.packs.insert(pack.id, bytes);
            for IndexBlob { id, kind, offset, length, uncompressed_length } in pack.blobs {
                if kind == BlobType::Tree {
                    self.trees.insert(id, Place { pack: pack.id, offset, length, uncompressed_length });
                } else {
                    self.data.insert(id);
                }
            }
        }
    }
}

/// `all` is sorted.
fn is_subset(some: &[(Id, u64)], all: &[(Id, u64)]) -> bool {
    some.iter().all(|file| all.binary_search(file).is_ok())
}
