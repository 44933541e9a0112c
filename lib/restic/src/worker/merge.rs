//! The second pass: puts a capture's changes into the trees of the first pass.
//!
//! It reads and writes only the trees on the way to a change. It reads those of a removed directory too, for the
//! totals.

use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
};

use rustic_core::repofile::Node;

use super::{
    archiver::{Archived, Archiver, Totals},
    capture::{Capture, Captured},
    files::ROOT_NAME,
    store::Store,
    tree::{StoredNode, StoredTree},
};
use crate::{error::Error, storage::Id};

/// `root` and `totals` are those of the first pass. The result has the totals of the whole snapshot.
pub fn run(store: &Store, root: Id, totals: Totals, capture: &Capture) -> Result<Archived, Error> {
    let mut merge = Merge {
        store,
        archiver: Archiver::new(store),
        path: PathBuf::new(),
        former: StoredTree::default(),
        ancestors: Vec::new(),
        replaced: Totals::default(),
    };
    merge.former = merge.read_replaced(root)?;
    for change in capture.changes()? {
        let Captured { path, node, content } = change?;
        let path = Path::new(ROOT_NAME).join(path);
        let (directory, name) = path.parent().zip(path.file_name()).expect("a walk gives plain names");
        merge.move_to(directory)?;
        let subtree = merge.seek(name)?.and_then(|former| former.subtree);
        match node {
            Some(node) if node.is_dir() => {
                merge.enter(name, node, subtree)?;
                continue;
            }
            Some(node) if node.is_file() => merge.archiver.read(node, capture.source(content))?,
            Some(node) => merge.archiver.add(node)?,
            None => {}
        }
        merge.count_removed(subtree)?;
    }
    merge.move_to(Path::new(""))?;
    merge.keep_rest()?;
    let replaced = merge.replaced;
    let mut archived = merge.archiver.finish(Some(root))?;
    archived.totals.files += totals.files - replaced.files;
    archived.totals.bytes = archived.totals.bytes.saturating_add(totals.bytes - replaced.bytes);
    Ok(archived)
}

struct Merge<'a> {
    store: &'a Store,
    archiver: Archiver<'a>,
    /// The present directory, from the top of the snapshot, and what is left of its former tree.
    path: PathBuf,
    former: StoredTree,
    /// For each name in `path`: its node, and what is left of the former tree that it is in.
    ancestors: Vec<(Node, StoredTree)>,
    /// Of the former trees that the snapshot no longer has.
    replaced: Totals,
}

impl Merge<'_> {
    fn move_to(&mut self, directory: &Path) -> Result<(), Error> {
        while !directory.starts_with(&self.path) {
            self.leave()?;
        }
        for name in directory.iter().skip(self.ancestors.len()) {
            let missing = || Error::Damaged(format!("the first pass lacks the directory {directory:?}"));
            let former = self.seek(name)?.filter(|former| former.subtree.is_some()).ok_or_else(missing)?;
            let node = serde_json::from_slice(&former.json);
            let node = node.map_err(|error| Error::Damaged(format!("the node of {directory:?}: {error}")))?;
            self.enter(name, node, former.subtree)?;
        }
        Ok(())
    }

    /// Keeps the nodes before `name`, and takes out the one with that name.
    fn seek(&mut self, name: &OsStr) -> Result<Option<StoredNode>, Error> {
        while let Some(node) = self.former.next_before(name) {
            self.archiver.keep(node)?;
        }
        Ok(self.former.seek(name))
    }

    fn enter(&mut self, name: &OsStr, node: Node, former: Option<Id>) -> Result<(), Error> {
        let former = match former {
            Some(id) => self.read_replaced(id)?,
            None => StoredTree::default(),
        };
        self.ancestors.push((node, std::mem::replace(&mut self.former, former)));
        self.path.push(name);
        self.archiver.enter()
    }

    fn leave(&mut self) -> Result<(), Error> {
        self.keep_rest()?;
        let (node, above) = self.ancestors.pop().expect("every path starts with the empty one");
        self.path.pop();
        let former = std::mem::replace(&mut self.former, above);
        self.archiver.leave(node, former.id)
    }

    fn keep_rest(&mut self) -> Result<(), Error> {
        self.former.try_for_each(|node| self.archiver.keep(node))
    }

    fn read_replaced(&mut self, id: Id) -> Result<StoredTree, Error> {
        let tree = self.store.read_tree(id)?;
        for node in tree.remaining() {
            self.replaced.count(node);
        }
        Ok(tree)
    }

    fn count_removed(&mut self, tree: Option<Id>) -> Result<(), Error> {
        let mut trees = Vec::from_iter(tree);
        while let Some(tree) = trees.pop() {
            trees.extend(self.read_replaced(tree)?.filter_map(|node| node.subtree));
        }
        Ok(())
    }
}
