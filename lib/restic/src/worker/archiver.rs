//! Turns a directory's entries, given in the order of a walk, into blobs and trees.
//!
//! Entries wait in a batch. The batch's files are then read by several threads, block by block, and its trees are built
//! by the calling thread. So threads wake once for a batch, not for each file.
//!
//! Each blob that a new node names is in the catalog or is stored here. For a node that is kept, the caller sees to
//! that.

use bytes::Bytes;
use rayon::prelude::*;
use rustic_core::repofile::{BlobType, Node};

use super::{
    keys::BLOCK_BYTES,
    packer::{Packer, unencodable},
    store::Store,
    tree::{Kind, NewTree, StoredNode},
};
use crate::{error::Error, storage::Id};

/// A file in a batch takes up to two file descriptors.
const BATCH_FILES_MAX: usize = 256;
const BATCH_STEPS_MAX: usize = 4096;
/// Bounds the time between the `stat` of a file and its reading, unless the file itself is larger.
const BATCH_BYTES_MAX: u64 = 64 << 20;

/// Gives the block of a file that has this offset and length. It is shorter if the file has shrunk.
pub type Source<'a> = Box<dyn Fn(u64, usize) -> Result<Block, Error> + Send + Sync + 'a>;

pub struct Block {
    pub id: Id,
    pub length: usize,
    /// It may be `None` if the catalog has the block.
    pub content: Option<Bytes>,
}

impl Block {
    pub fn of(content: Bytes) -> Self {
        Self { id: Id::of(&content), length: content.len(), content: Some(content) }
    }
}

/// Of the entries that are not directories.
#[derive(Clone, Copy, Default)]
pub struct Totals {
    pub files: u64,
    pub bytes: u64,
}

impl Totals {
    pub fn count(&mut self, node: &StoredNode) {
        if node.kind != Kind::Dir {
            self.count_file(node.size);
        }
    }

    fn count_file(&mut self, bytes: u64) {
        self.files += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

pub struct Archived {
    pub root: Id,
    /// Without what is below the directories that were kept.
    pub totals: Totals,
    /// The new packs.
    pub packs: Vec<Id>,
}

enum Step<'a> {
    Keep(Bytes),
    Add(Box<Node>),
    Read(Box<Node>, Source<'a>),
    Enter,
    Leave(Box<Node>, Option<Id>),
}

pub struct Archiver<'a> {
    store: &'a Store,
    packer: Packer,
    batch: Vec<Step<'a>>,
    batch_reads: Totals,
    /// The tree of the present directory, and of those above it.
    tree: NewTree,
    ancestors: Vec<NewTree>,
    totals: Totals,
}

impl<'a> Archiver<'a> {
    /// It begins in the top tree of a snapshot.
    pub fn new(store: &'a Store) -> Self {
        Self {
            store,
            packer: store.packer(),
            batch: Vec::new(),
            batch_reads: Totals::default(),
            tree: NewTree::begin(),
            ancestors: Vec::new(),
            totals: Totals::default(),
        }
    }

    /// Takes a node over, with all below it.
    pub fn keep(&mut self, node: StoredNode) -> Result<(), Error> {
        self.totals.count(&node);
        self.push(Step::Keep(node.json))
    }

    /// Adds a node that is no directory, and has its content if it is a file.
    pub fn add(&mut self, node: Node) -> Result<(), Error> {
        self.totals.count_file(node.meta.size);
        self.push(Step::Add(Box::new(node)))
    }

    /// Adds a regular file, which is read up to the node's size.
    pub fn read(&mut self, node: Node, source: Source<'a>) -> Result<(), Error> {
        self.batch_reads.count_file(node.meta.size);
        self.push(Step::Read(Box::new(node), source))
    }

    /// The entries that follow are those of a subdirectory.
    pub fn enter(&mut self) -> Result<(), Error> {
        self.push(Step::Enter)
    }

    /// Ends a subdirectory. `former` is a tree that the caller has read without an error.
    pub fn leave(&mut self, directory: Node, former: Option<Id>) -> Result<(), Error> {
        self.push(Step::Leave(Box::new(directory), former))
    }

    /// Ends the top tree, and waits until all is stored.
    pub fn finish(mut self, former: Option<Id>) -> Result<Archived, Error> {
        self.run_batch()?;
        assert!(self.ancestors.is_empty());
        let top = std::mem::replace(&mut self.tree, NewTree::begin());
        let root = self.store_tree(top, former)?;
        Ok(Archived { root, totals: self.totals, packs: self.packer.finish() })
    }

    fn push(&mut self, step: Step<'a>) -> Result<(), Error> {
        self.batch.push(step);
        let Totals { files, bytes } = self.batch_reads;
        if self.batch.len() >= BATCH_STEPS_MAX || files >= BATCH_FILES_MAX as u64 || bytes >= BATCH_BYTES_MAX {
            self.run_batch()?;
        }
        Ok(())
    }

    fn run_batch(&mut self) -> Result<(), Error> {
        let mut blocks = self.store_blocks()?.into_iter();
        self.batch_reads = Totals::default();
        for step in std::mem::take(&mut self.batch) {
            let node = match step {
                Step::Keep(json) => {
                    self.tree.push_json(&json);
                    continue;
                }
                Step::Enter => {
                    self.ancestors.push(std::mem::replace(&mut self.tree, NewTree::begin()));
                    continue;
                }
                Step::Add(node) => node,
                Step::Read(mut node, _) => {
                    let count = block_count(node.meta.size);
                    set_content(&mut node, blocks.by_ref().take(count));
                    self.totals.count_file(node.meta.size);
                    node
                }
                Step::Leave(mut node, former) => {
                    let parent = self.ancestors.pop().expect("a directory is entered before it is left");
                    let tree = std::mem::replace(&mut self.tree, parent);
                    node.subtree = Some(self.store_tree(tree, former)?.0.into());
                    node
                }
            };
            self.tree.push(&node).map_err(unencodable)?;
        }
        Ok(())
    }

    /// Returns the id and length of each block of the batch's files, in order.
    fn store_blocks(&self) -> Result<Vec<(Id, usize)>, Error> {
        if self.batch_reads.files == 0 {
            return Ok(Vec::new());
        }
        let files = self.batch.iter().filter_map(|step| match step {
            Step::Read(node, source) => Some((node, source)),
            _ => None,
        });
        let blocks = files.flat_map(|(node, source)| {
            (0..block_count(node.meta.size)).map(move |number| (node, source, block_range(number, node.meta.size)))
        });
        // The bridge hands the blocks out in order, so the disk is read forwards and neighbours share a pack.
        let stored = blocks.enumerate().par_bridge().map(|(position, (node, source, (offset, length)))| {
            let Block { id, length, content } = source(offset, length)?;
            if length > 0 && !self.store.catalog.has_data(id) {
                let lost = || Error::Damaged(format!("a part of the file {:?} is lost", node.name()));
                self.packer.add(BlobType::Data, id, &content.ok_or_else(lost)?)?;
            }
            Ok((position, (id, length)))
        });
        let mut stored = stored.collect::<Result<Vec<_>, Error>>()?;
        stored.sort_unstable_by_key(|(position, _)| *position);
        Ok(stored.into_iter().map(|(_, block)| block).collect())
    }

    fn store_tree(&self, tree: NewTree, former: Option<Id>) -> Result<Id, Error> {
        let json = tree.end();
        let id = Id::of(&json);
        if self.store.catalog.tree(id).is_none() {
            self.packer.add(BlobType::Tree, id, &json)?;
        } else if former != Some(id) {
            // A second copy would not mend a damaged tree, since a restore may choose either.
            self.store.read_tree(id)?;
        }
        Ok(id)
    }
}

/// An empty file has one block too, so that it is opened like any other.
fn block_count(file_bytes: u64) -> usize {
    file_bytes.div_ceil(BLOCK_BYTES as u64).max(1) as usize
}

/// The offset and length of a file's block.
pub fn block_range(number: usize, file_bytes: u64) -> (u64, usize) {
    let offset = number as u64 * BLOCK_BYTES as u64;
    (offset, (file_bytes - offset).min(BLOCK_BYTES as u64) as usize)
}

/// A file that has shrunk ends with its first short block: what was read behind that would be at the wrong offset.
fn set_content(node: &mut Node, blocks: impl Iterator<Item = (Id, usize)>) {
    let mut content = Vec::new();
    let mut has_ended = false;
    node.meta.size = 0;
    for (id, length) in blocks {
        if !has_ended && length > 0 {
            content.push(id.0.into());
            node.meta.size += length as u64;
        }
        has_ended |= length < BLOCK_BYTES;
    }
    node.content = Some(content);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_shrinks_and_grows_while_it_is_read_ends_at_the_gap() {
        for (gap, blobs) in [(0, 1), (5, 2)] {
            let mut node = Node::default();
            let mut blocks = [BLOCK_BYTES, gap, BLOCK_BYTES].map(|length| (Id::default(), length)).into_iter();
            set_content(&mut node, blocks.by_ref());
            assert_eq!(node.meta.size, (BLOCK_BYTES + gap) as u64);
            assert_eq!(node.content.unwrap().len(), blobs);
            assert_eq!(blocks.len(), 0, "the next file would get these blocks");
        }
    }
}
