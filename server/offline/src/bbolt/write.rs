//! Writes a bbolt file as a stream, from buckets whose keys come in order, in little memory.
//!
//! ```text
//! meta, meta | leaves and branches, each written once it is full | free pages | the root bucket
//! ```
//!
//! The meta pages come first and name the root bucket's page and the number of pages, so both are fixed beforehand from
//! an upper bound, the [`Room`]. Pages that turn out not to be needed are zeros. As in etcd's own files there is no
//! freelist: bbolt takes every page that it does not reach for free.
//!
//! A leaf grows into overflow pages until little of it is unused. That makes the bound close for values of any size and
//! in any order. bbolt splits such a leaf when it first writes to it.

use std::io::{self, Write};

use super::{
    BRANCH_PAGE, BUCKET_HEADER_BYTES, ELEMENT_HEADER_BYTES, IS_BUCKET, LEAF_PAGE, MAGIC, META_PAGE, PAGE_HEADER_BYTES,
    PLAIN, VERSION, fnv1a,
};

const PAGE_BYTES: usize = 4096;
const FIRST_DATA_PAGE: u64 = 2;
const NO_FREE_LIST: u64 = u64::MAX;
/// A bucket that is not larger stands within the page that names it.
const INLINE_BYTES_MAX: usize = PAGE_BYTES / 4;
/// bbolt takes a branch that is not the root for damaged when it has a single child.
const BRANCH_CHILDREN_MIN: usize = 2;
/// What a full leaf leaves unused for each of its pages. Every leaf of 32 pages meets that.
const UNUSED_BYTES_MAX: usize = PAGE_BYTES / 32;
static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// An upper bound of what a file holds. It determines the file's length.
#[derive(Debug, Clone, Copy)]
pub struct Room {
    /// The first page behind those of the buckets.
    root_page: u64,
    root_bytes: usize,
}

impl Room {
    /// With room for the content of a bucket that was empty: `count` keys, with values of `value_bytes` in all.
    pub(crate) fn with_content(self, count: u64, key_bytes_max: usize, value_bytes: u64) -> Room {
        let element_bytes = ELEMENT_HEADER_BYTES + key_bytes_max;
        let used_bytes_min = (PAGE_BYTES - UNUSED_BYTES_MAX - PAGE_HEADER_BYTES) as u64;
        // The last leaf may leave a whole page unused, and needs a header too.
        let mut pages = (count * element_bytes as u64 + value_bytes).div_ceil(used_bytes_min) + 2;
        // A full branch gives its last child to the next one.
        let children_min = ((PAGE_BYTES - PAGE_HEADER_BYTES) / element_bytes).saturating_sub(1);
        assert!(children_min > BRANCH_CHILDREN_MIN, "keys are so short that a branch takes one page");
        let mut nodes = pages.min(count);
        while nodes > 1 {
            nodes = nodes / children_min as u64 + 1;
            pages += nodes;
        }
        Room { root_page: self.root_page + pages, root_bytes: self.root_bytes + INLINE_BYTES_MAX }
    }

    /// The length of the file.
    pub fn bytes(self) -> u64 {
        self.page_count() * PAGE_BYTES as u64
    }

    fn page_count(self) -> u64 {
        self.root_page + self.root_bytes.div_ceil(PAGE_BYTES) as u64
    }
}

/// A file in the making. Without [`Writer::finish`] it is no bbolt file.
pub struct Writer<W> {
    pages: Pages<W>,
    /// One leaf, since etcd has few buckets.
    root: Node,
    last_name: Vec<u8>,
    room: Room,
}

/// A bucket in the making. Without [`Bucket::finish`] it is not in the file.
pub struct Bucket<'a, W> {
    file: &'a mut Writer<W>,
    name: Vec<u8>,
    tree: Tree,
}

impl Writer<io::Sink> {
    /// A writer that only finds out the [`Writer::room`] that its buckets need.
    pub fn dry_run() -> Self {
        Writer::behind_meta_pages(io::sink(), Room { root_page: u64::MAX, root_bytes: 0 })
    }

    pub fn room(self) -> Room {
        Room { root_page: self.pages.next, root_bytes: self.root.bytes() }
    }
}

impl<W: Write> Writer<W> {
    /// Begins a file of [`Room::bytes`]. Content that exceeds the room is an error.
    pub fn new(mut out: W, room: Room) -> io::Result<Self> {
        for transaction in [0, 1] {
            let page = [&header(transaction, META_PAGE, 0, 0)[..], &meta(room, transaction)].concat();
            out.write_all(&page)?;
            out.write_all(&ZEROS[page.len()..])?;
        }
        Ok(Writer::behind_meta_pages(out, room))
    }

    fn behind_meta_pages(out: W, room: Room) -> Self {
        let pages = Pages { out, next: FIRST_DATA_PAGE, end: room.root_page };
        Writer { pages, root: Node::default(), last_name: Vec::new(), room }
    }

    /// Begins a bucket. Its name must lie behind those of the buckets before.
    pub fn bucket(&mut self, name: &str) -> Bucket<'_, W> {
        assert!(name.as_bytes() > self.last_name.as_slice(), "buckets come in ascending order");
        self.last_name = name.into();
        Bucket { file: self, name: name.into(), tree: Tree::new() }
    }

    /// Writes the free pages and the root bucket.
    pub fn finish(mut self) -> io::Result<W> {
        self.pages.fill()?;
        self.pages.end = self.room.page_count();
        self.pages.write(&self.root)?;
        self.pages.fill()?;
        self.pages.out.flush()?;
        Ok(self.pages.out)
    }
}

impl<W: Write> Bucket<'_, W> {
    /// Adds a key, which must lie behind those before.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.tree.put(key, value, &mut self.file.pages)
    }

    pub fn finish(self) -> io::Result<()> {
        let Bucket { file, name, tree } = self;
        let (root, inline) = match tree.inline() {
            Some(page) => (0, page),
            None => (tree.write(&mut file.pages)?, Vec::new()),
        };
        // The bucket's header, with a sequence number that etcd does not use; behind it the page, when inline.
        let mut value = Vec::with_capacity(BUCKET_HEADER_BYTES + inline.len());
        value.extend(root.to_le_bytes());
        value.extend(0u64.to_le_bytes());
        value.extend(inline);
        file.root.push(Element { flags: IS_BUCKET, key: &name, value: &value, child: 0 });
        Ok(())
    }
}

/// Where pages go, one behind the other.
struct Pages<W> {
    out: W,
    next: u64,
    /// The first page that may not be written.
    end: u64,
}

impl<W: Write> Pages<W> {
    /// Writes a node as a page with as many overflow pages as it needs; returns its id.
    fn write(&mut self, node: &Node) -> io::Result<u64> {
        let (id, pages) = (self.next, node.pages());
        if id + pages as u64 > self.end {
            return Err(io::Error::other("the content needs more pages than the file has announced"));
        }
        self.out.write_all(&node.headers(id, pages - 1))?;
        self.out.write_all(&node.content)?;
        self.out.write_all(&ZEROS[..node.unused_bytes()])?;
        self.next += pages as u64;
        Ok(id)
    }

    /// Writes free pages up to the end.
    fn fill(&mut self) -> io::Result<()> {
        while self.next < self.end {
            self.out.write_all(&ZEROS)?;
            self.next += 1;
        }
        Ok(())
    }
}

/// A B+tree that grows at its right edge. Only that edge is in memory.
struct Tree {
    /// From the leaf up.
    edge: Vec<Node>,
    last_key: Vec<u8>,
}

impl Tree {
    fn new() -> Self {
        Tree { edge: vec![Node::default()], last_key: Vec::new() }
    }

    fn put<W: Write>(&mut self, key: &[u8], value: &[u8], pages: &mut Pages<W>) -> io::Result<()> {
        assert!(key > self.last_key.as_slice(), "keys come in ascending order, and none is empty");
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        self.add(0, Element { flags: PLAIN, key, value, child: 0 }, pages)
    }

    /// Adds to the node at the edge of `level`, after writing it when it is full.
    fn add<W: Write>(&mut self, level: usize, element: Element<'_>, pages: &mut Pages<W>) -> io::Result<()> {
        if level == self.edge.len() {
            self.edge.push(Node { is_branch: true, ..Node::default() });
        }
        if self.edge[level].is_full_for(element) {
            let mut node = std::mem::take(&mut self.edge[level]);
            let carried = node.is_branch.then(|| node.pop_child());
            self.pass_up(level, &node, pages)?;
            node.slots.clear();
            node.content.clear();
            if let Some((key, child)) = carried {
                node.push(Element::child(&key, child));
            }
            self.edge[level] = node;
        }
        self.edge[level].push(element);
        Ok(())
    }

    /// Writes a node and names it on the level above.
    fn pass_up<W: Write>(&mut self, level: usize, node: &Node, pages: &mut Pages<W>) -> io::Result<()> {
        let child = pages.write(node)?;
        self.add(level + 1, Element::child(&node.content[..node.slots[0].key_bytes], child), pages)
    }

    /// The only page, when it is small enough to stand within another.
    fn inline(&self) -> Option<Vec<u8>> {
        let [leaf] = self.edge.as_slice() else { return None };
        (leaf.bytes() <= INLINE_BYTES_MAX).then(|| [&leaf.headers(0, 0)[..], &leaf.content].concat())
    }

    /// Writes what is left; returns the page of the root.
    fn write<W: Write>(mut self, pages: &mut Pages<W>) -> io::Result<u64> {
        let mut level = 0;
        while level + 1 < self.edge.len() {
            let node = std::mem::take(&mut self.edge[level]);
            self.pass_up(level, &node, pages)?;
            level += 1;
        }
        pages.write(&self.edge[level])
    }
}

#[derive(Clone, Copy)]
struct Element<'a> {
    flags: u32,
    key: &'a [u8],
    /// Of a leaf.
    value: &'a [u8],
    /// Of a branch: the page.
    child: u64,
}

impl<'a> Element<'a> {
    fn child(key: &'a [u8], child: u64) -> Self {
        Element { flags: PLAIN, key, value: &[], child }
    }
}

#[derive(Default)]
struct Node {
    is_branch: bool,
    slots: Vec<Slot>,
    /// The keys and values, one behind the other.
    content: Vec<u8>,
}

/// An [`Element`] whose key and value are in its node's content.
struct Slot {
    flags: u32,
    key_bytes: usize,
    value_bytes: usize,
    child: u64,
}

impl Node {
    /// With the page's header.
    fn bytes(&self) -> usize {
        PAGE_HEADER_BYTES + ELEMENT_HEADER_BYTES * self.slots.len() + self.content.len()
    }

    fn pages(&self) -> usize {
        self.bytes().div_ceil(PAGE_BYTES)
    }

    fn unused_bytes(&self) -> usize {
        self.pages() * PAGE_BYTES - self.bytes()
    }

    fn is_full_for(&self, element: Element<'_>) -> bool {
        let bytes = ELEMENT_HEADER_BYTES + element.key.len() + element.value.len();
        if self.is_branch {
            // A branch gives its last child to the next one, and both must be left with enough.
            self.slots.len() > BRANCH_CHILDREN_MIN && self.bytes() + bytes > PAGE_BYTES
        } else {
            bytes > self.unused_bytes() && self.unused_bytes() <= self.pages() * UNUSED_BYTES_MAX
        }
    }

    fn push(&mut self, Element { flags, key, value, child }: Element<'_>) {
        self.slots.push(Slot { flags, key_bytes: key.len(), value_bytes: value.len(), child });
        self.content.extend_from_slice(key);
        self.content.extend_from_slice(value);
    }

    /// Removes the last child of a branch; returns its key and page.
    fn pop_child(&mut self) -> (Vec<u8>, u64) {
        let last = self.slots.pop().expect("a full branch has children");
        (self.content.split_off(self.content.len() - last.key_bytes), last.child)
    }

    /// The headers of the page and its elements, which the content follows. Positions count from the element's own header.
    fn headers(&self, id: u64, overflow: usize) -> Vec<u8> {
        let mut content = self.bytes() - self.content.len();
        let mut out = Vec::with_capacity(content);
        out.extend(header(id, if self.is_branch { BRANCH_PAGE } else { LEAF_PAGE }, self.slots.len(), overflow));
        for slot in &self.slots {
            let position = length(content - out.len());
            if self.is_branch {
                out.extend(position.to_le_bytes());
                out.extend(length(slot.key_bytes).to_le_bytes());
                out.extend(slot.child.to_le_bytes());
            } else {
                for field in [slot.flags, position, length(slot.key_bytes), length(slot.value_bytes)] {
                    out.extend(field.to_le_bytes());
                }
            }
            content += slot.key_bytes + slot.value_bytes;
        }
        out
    }
}

fn length(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a key or value is shorter than a request")
}

fn header(id: u64, flags: u16, count: usize, overflow: usize) -> [u8; PAGE_HEADER_BYTES] {
    let mut out = [0; PAGE_HEADER_BYTES];
    out[..8].copy_from_slice(&id.to_le_bytes());
    out[8..10].copy_from_slice(&flags.to_le_bytes());
    let count = u16::try_from(count).expect("a page has no room for so many elements");
    out[10..12].copy_from_slice(&count.to_le_bytes());
    out[12..].copy_from_slice(&length(overflow).to_le_bytes());
    out
}

/// Both meta pages name the same root; the newer transaction is the one that bbolt takes.
fn meta(room: Room, transaction: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    for field in [MAGIC, VERSION, length(PAGE_BYTES), 0] {
        out.extend(field.to_le_bytes());
    }
    for field in [room.root_page, 0, NO_FREE_LIST, room.page_count(), transaction] {
        out.extend(field.to_le_bytes());
    }
    out.extend(fnv1a(&out).to_le_bytes());
    out
}

#[cfg(test)]
mod tests;
