//! The repository as a backup uses it: blobs to look up, trees to read, and the proof that a snapshot is complete.

use std::{collections::HashSet, sync::Arc};

use bytes::Bytes;
use rustic_core::{
    FileType, ReadBackend,
    repofile::{ConfigFile, SnapshotFile},
};

use super::{
    backend::{Backend, damaged},
    catalog::{Catalog, Refreshed},
    codec::Codec,
    keys::Open,
    packer::{self, Packer},
    tree::StoredTree,
};
use crate::{
    error::Error,
    storage::{FileKind, Id},
};

pub struct Store {
    backend: Arc<Backend>,
    codec: Arc<Codec>,
    config: ConfigFile,
    pub catalog: Catalog,
}

impl Store {
    pub fn load(backend: &Arc<Backend>, repository: &Open) -> Result<Self, Error> {
        let codec = Arc::new(Codec::new(repository)?);
        let mut catalog = Catalog::default();
        catalog.refresh(&codec)?;
        Ok(Self { backend: backend.clone(), codec, config: repository.config().clone(), catalog })
    }

    pub fn packer(&self) -> Packer {
        Packer::start(&self.backend, &self.codec, &self.config)
    }

    pub fn read_tree(&self, id: Id) -> Result<StoredTree, Error> {
        let place = self.catalog.tree(id).ok_or_else(|| Error::Damaged(format!("the tree {id} is lost")))?;
        let message = self.backend.read_partial(FileType::Pack, &place.pack.0, true, place.offset, place.length);
        let json = self.codec.decode_blob(&message.map_err(damaged)?, place.uncompressed_length);
        json.and_then(|json| StoredTree::parse(id, &Bytes::from(json)))
            .map_err(|error| Error::Damaged(format!("the tree {id} in {}: {error}", FileKind::Pack.path(place.pack))))
    }

    /// Fails unless the storage's present index has every blob below `root`. Each of them must have been in the
    /// catalog, or be in one of the `written` packs. So the trees are read only if a prune or a fault has taken
    /// something away.
    pub fn confirm(&mut self, root: Id, written: &[Id]) -> Result<(), Error> {
        let refreshed = self.catalog.refresh(&self.codec)?;
        if refreshed == Refreshed::Extended && written.iter().all(|&pack| self.catalog.has_pack(pack)) {
            return Ok(());
        }
        let mut seen = HashSet::new();
        let mut trees = vec![root];
        while let Some(tree) = trees.pop() {
            for node in self.read_tree(tree)? {
                trees.extend(node.subtree.filter(|&subtree| seen.insert(subtree)));
                if !node.content.iter().flatten().all(|&blob| self.catalog.has_data(blob)) {
                    return Err(Error::Damaged(format!("a part of the file {:?} is lost", node.name)));
                }
            }
        }
        Ok(())
    }

    pub fn write_snapshot(&self, snapshot: &SnapshotFile) -> Result<Id, Error> {
        packer::write_file(&self.codec, FileKind::Snapshot, snapshot)
    }
}
