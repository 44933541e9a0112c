//! Loads the index, which says where each blob is, for restores and checks.
//!
//! A backup stores no blob again that the index has. So a pack that is missing, or has another size than its index file
//! says, is *lost*, and is left out: a backup then stores again what the directory still has of it.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use rustic_core::{IndexedFullStatus, RepairIndexOptions, Repository, RusticResult, TreeId, repofile::IndexFile};

use super::{
    backend::{Backend, damaged},
    keys::{self, Open},
    pack::HEADER_LENGTH_BYTES,
    parent,
};
use crate::{
    error::Error,
    protocol::Request,
    storage::{FileKind, Id},
    types::MasterKey,
};

pub type Indexed = Repository<IndexedFullStatus>;

/// Files with their sizes.
type Listing = Vec<(Id, u64)>;

/// How the packs of some index files compare with the storage.
#[derive(Default)]
struct Survey {
    /// Those with the right size, also if a prune has marked them.
    sound: Listing,
    /// Marked ones do not count: the prune that removes them may be running.
    lost: HashSet<Id>,
}

impl Survey {
    /// `stored` must be listed after `files`, since a pack is written before its index file.
    fn of(repository: &Open, files: &[(Id, u64)], stored: &HashMap<Id, u64>) -> RusticResult<Self> {
        let mut survey = Self::default();
        for file in repository.stream_files_list::<IndexFile>(files.iter().map(|(id, _)| id.0.into()).collect())? {
            let (_, IndexFile { packs, packs_to_delete, .. }) = file?;
            for (packs, is_marked) in [(packs, false), (packs_to_delete, true)] {
                for pack in packs {
                    let id = Id(*pack.id);
                    let size = u64::from(pack.pack_size());
                    if stored.get(&id) == Some(&size) {
                        survey.sound.push((id, size));
                    } else if !is_marked {
                        survey.lost.insert(id);
                    }
                }
            }
        }
        Ok(survey)
    }
}

pub fn stored_packs() -> HashMap<Id, u64> {
    parent::list(FileKind::Pack).into_iter().collect()
}

fn load(backend: &Arc<Backend>, key: &MasterKey) -> Result<Indexed, Error> {
    let mut files = parent::list(FileKind::Index);
    loop {
        let repository = keys::open(backend, key)?;
        let without_lost = || {
            let survey = Survey::of(&repository, &files, &stored_packs())?;
            if survey.lost.is_empty() {
                return repository.to_indexed();
            }
            backend.with_listing(FileKind::Pack, survey.sound, || repository.to_indexed_checked())
        };
        let error = match backend.with_listing(FileKind::Index, files.clone(), without_lost) {
            Ok(indexed) => return Ok(indexed),
            Err(error) => error,
        };
        // A prune replaces index files.
        let listed = std::mem::replace(&mut files, parent::list(FileKind::Index));
        if listed.iter().all(|file| files.binary_search(file).is_ok()) {
            return Err(damaged(error));
        }
    }
}

/// An index that has all below `root`. It reads the trees, but not the files' contents.
pub fn load_complete(backend: &Arc<Backend>, key: &MasterKey, root: TreeId) -> Result<Indexed, Error> {
    let complete = |repository| require_complete(&repository, root).map(|()| repository);
    // A prune beside the snapshot's backup may have marked packs that it needs, which only the next prune undoes.
    load(backend, key).and_then(complete).or_else(|_| complete(load_from_packs(backend, key)?))
}

/// Builds the index from the packs' headers. It has the packs that a prune has marked, and needs no index file.
pub fn load_from_packs(backend: &Arc<Backend>, key: &MasterKey) -> Result<Indexed, Error> {
    let build = |packs| {
        let repository = keys::open(backend, key)?;
        let build = || backend.with_listing(FileKind::Pack, packs, || repository.to_indexed_checked());
        backend.with_listing(FileKind::Index, Vec::new(), build).map_err(damaged)
    };
    let mut packs = parent::list(FileKind::Pack);
    // rustic panics at a shorter file.
    packs.retain(|(_, bytes)| *bytes >= HEADER_LENGTH_BYTES);
    // rustic stops at a pack without a header, which the snapshot may not need.
    build(packs.clone()).or_else(|_| build(packs.into_iter().filter(|pack| build(vec![*pack]).is_ok()).collect()))
}

/// Fails unless the index has every blob below `root`.
fn require_complete(repository: &Indexed, root: TreeId) -> Result<(), Error> {
    let mut seen = HashSet::new();
    let mut trees = vec![root];
    while let Some(tree) = trees.pop() {
        for node in repository.get_tree(&tree).map_err(damaged)?.nodes {
            trees.extend(node.subtree.filter(|&subtree| seen.insert(subtree)));
            if node.content.iter().flatten().any(|blob| repository.get_index_entry(blob).is_err()) {
                return Err(Error::Damaged(format!("a part of the file {:?} is lost", node.name())));
            }
        }
    }
    Ok(())
}

/// Rewrites the index files that have lost packs. A backup cannot, since it may not remove files.
pub fn remove_lost(backend: &Backend, repository: &Open) -> Result<(), Error> {
    let files = parent::list(FileKind::Index);
    let stored = stored_packs();
    // One at a time: of a pack that is marked in one file and in use in another, rustic would keep either entry.
    for file in files {
        let survey = Survey::of(repository, &[file], &stored).map_err(damaged)?;
        if !survey.lost.is_empty() {
            let repair = || repository.repair_index(&RepairIndexOptions::default(), false);
            let repair = || backend.with_listing(FileKind::Pack, survey.sound, repair);
            backend.with_listing(FileKind::Index, vec![file], repair).map_err(damaged)?;
        }
    }
    Ok(())
}

pub fn remove_unindexed(repository: &Open, packs: Vec<Id>) -> Result<(), Error> {
    let survey = Survey::of(repository, &parent::list(FileKind::Index), &stored_packs()).map_err(damaged)?;
    let indexed: HashSet<Id> = survey.sound.into_iter().map(|(id, _)| id).chain(survey.lost).collect();
    for id in packs.into_iter().filter(|id| !indexed.contains(id)) {
        parent::request(Request::Remove(FileKind::Pack, id), &[]);
    }
    Ok(())
}
