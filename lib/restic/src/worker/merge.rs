//! The input of the second pass: the entries of the first pass's snapshot, with a capture's changes in their places.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use rustic_core::{TreeId, repofile::Node};

use super::{
    backend::damaged,
    capture::{Captured, Content},
    index::Indexed,
};
use crate::error::Error;

/// Yields the path, node and content of each entry, in the order of a walk. That is also the order of the paths.
pub struct Merge<C> {
    repository: Arc<Indexed>,
    changes: C,
    next_change: Option<Captured>,
    /// The entries of the snapshot that are left in the directories above the present entry, the next one last.
    unvisited: Vec<(PathBuf, Node)>,
}

impl<C: Iterator<Item = Result<Captured, Error>>> Merge<C> {
    pub fn new(repository: Arc<Indexed>, snapshot: TreeId, mut changes: C) -> Result<Self, Error> {
        let top = repository.get_tree(&snapshot).map_err(damaged)?.nodes;
        let unvisited = top.into_iter().map(|root| (PathBuf::new(), root)).collect();
        let next_change = changes.next().transpose()?;
        Ok(Self { repository, changes, next_change, unvisited })
    }

    fn advance(&mut self) -> Result<Option<(PathBuf, Node, Content)>, Error> {
        loop {
            let is_next = |change: &mut Captured| {
                self.unvisited.last().is_none_or(|(path, _)| Path::new(&change.path) <= path.as_path())
            };
            let Some(change) = self.next_change.take_if(is_next) else {
                let Some((path, mut node)) = self.unvisited.pop() else { return Ok(None) };
                self.descend(&path, node.subtree.take())?;
                node.content = None;
                return Ok(Some((path, node, Content::NotNeeded)));
            };
            self.next_change = self.changes.next().transpose()?;
            let path = PathBuf::from(change.path);
            let former = self.unvisited.pop_if(|(former, _)| *former == path);
            let Some(node) = change.node else { continue };
            if node.is_dir() {
                self.descend(&path, former.and_then(|(_, former)| former.subtree))?;
            }
            return Ok(Some((path, node, change.content)));
        }
    }

    fn descend(&mut self, directory: &Path, tree: Option<TreeId>) -> Result<(), Error> {
        let Some(tree) = tree else { return Ok(()) };
        let nodes = self.repository.get_tree(&tree).map_err(damaged)?.nodes;
        self.unvisited.extend(nodes.into_iter().rev().map(|node| (directory.join(node.name()), node)));
        Ok(())
    }
}

impl<C: Iterator<Item = Result<Captured, Error>>> Iterator for Merge<C> {
    type Item = Result<(PathBuf, Node, Content), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.advance().transpose()
    }
}
