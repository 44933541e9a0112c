//! Loads the index, which says where each blob is.

use std::{collections::HashSet, sync::Arc};

use rustic_core::{IndexedFullStatus, Repository, TreeId};

use super::{
    backend::{Backend, damaged},
    keys, parent,
};
use crate::{
    error::Error,
    storage::{FileKind, Id},
    types::MasterKey,
};

pub type Indexed = Repository<IndexedFullStatus>;

/// Also returns the index files that it read.
pub fn load(backend: &Arc<Backend>, key: &MasterKey) -> Result<(Indexed, Vec<(Id, u64)>), Error> {
    let mut files = parent::list(FileKind::Index);
    loop {
        let repository = keys::open(backend, key)?;
        let error = match backend.with_listing(FileKind::Index, files.clone(), || repository.to_indexed()) {
            Ok(indexed) => return Ok((indexed, files)),
            Err(error) => error,
        };
        // A prune replaces index files.
        let listed = std::mem::replace(&mut files, parent::list(FileKind::Index));
        if listed.iter().all(|file| files.binary_search(file).is_ok()) {
            return Err(damaged(error));
        }
    }
}

/// Builds the index from the packs' headers. It has the packs that a prune has marked, and needs no index file.
pub fn load_from_packs(backend: &Arc<Backend>, key: &MasterKey) -> Result<Indexed, Error> {
    let repository = keys::open(backend, key)?;
    backend.with_listing(FileKind::Index, Vec::new(), || repository.to_indexed_checked()).map_err(damaged)
}

/// Fails unless the index has every blob below `root`. Returns the packs with the files' contents.
pub fn require_complete(repository: &Indexed, root: TreeId) -> Result<HashSet<Id>, Error> {
    let (mut seen, mut packs) = (HashSet::new(), HashSet::new());
    let mut trees = vec![root];
    while let Some(tree) = trees.pop() {
        for node in repository.get_tree(&tree).map_err(damaged)?.nodes {
            trees.extend(node.subtree.filter(|&subtree| seen.insert(subtree)));
            for blob in node.content.iter().flatten() {
                let Ok(entry) = repository.get_index_entry(blob) else {
                    return Err(Error::Damaged(format!("the index lacks a part of the file {:?}", node.name())));
                };
                packs.insert(Id(*entry.pack));
            }
        }
    }
    Ok(packs)
}

/// Fails unless the storage has these packs. rustic stores no blob again that the index has, even if its pack is gone.
pub fn require_stored(mut packs: HashSet<Id>) -> Result<(), Error> {
    for (id, _) in parent::list(FileKind::Pack) {
        packs.remove(&id);
    }
    let Some(&lost) = packs.iter().min() else { return Ok(()) };
    Err(Error::Failed(format!(
        "the repository has lost {} ({} in all); bring that back, or move the rest away to begin anew",
        FileKind::Pack.path(lost),
        packs.len()
    )))
}
