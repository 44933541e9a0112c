//! Reads and writes a tree, the listing of one directory, without converting the nodes that stay as they are.
//!
//! A tree is `{"nodes":[NODE,NODE]}` and a newline, with the nodes sorted by name. A stored node keeps its JSON, so a
//! new tree takes it over by copying bytes.

use std::{
    ffi::{OsStr, OsString},
    io,
};

use bytes::Bytes;
use rustic_core::{
    jiff::Timestamp,
    repofile::{Metadata, Node},
};
use serde::Deserialize;

use crate::storage::Id;

const START: &[u8] = br#"{"nodes":["#;
const END: &[u8] = b"]}\n";

/// Yields its nodes in order.
#[derive(Default)]
pub struct StoredTree {
    /// `None` for the default, which stands for a directory that had no tree.
    pub id: Option<Id>,
    nodes: std::vec::IntoIter<StoredNode>,
}

/// The fields of a node that a backup looks at. rustic's `Node` takes several times as long to parse.
#[derive(Deserialize)]
pub struct StoredNode {
    #[serde(skip)]
    pub json: Bytes,
    #[serde(deserialize_with = "unescape")]
    pub name: OsString,
    #[serde(rename = "type")]
    pub kind: Kind,
    mode: Option<u32>,
    mtime: Option<Timestamp>,
    ctime: Option<Timestamp>,
    uid: Option<u32>,
    gid: Option<u32>,
    #[serde(default)]
    inode: u64,
    #[serde(default)]
    device_id: u64,
    #[serde(default)]
    pub size: u64,
    #[serde(default)]
    links: u64,
    pub content: Option<Vec<Id>>,
    pub subtree: Option<Id>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    File,
    Dir,
    #[serde(other)]
    Other,
}

fn unescape<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<OsString, D::Error> {
    let name = String::deserialize(deserializer)?;
    if !name.contains('\\') {
        return Ok(name.into());
    }
    Ok(Node { name, ..Node::default() }.name().into_owned())
}

impl StoredNode {
    /// Whether a regular file with these attributes still has this node's content. Its timestamps must be trusted.
    pub fn has_content_of(&self, file: &Metadata) -> bool {
        self.kind == Kind::File
            && self.content.is_some()
            && (self.inode, self.size, self.mtime, self.ctime) == (file.inode, file.size, file.mtime, file.ctime)
    }

    /// Whether the other attributes that `stat` gives are the same too.
    pub fn has_attributes_of(&self, file: &Metadata) -> bool {
        (self.mode, self.uid, self.gid) == (file.mode, file.uid, file.gid)
            && (self.device_id, self.links) == (file.device_id, file.links)
    }
}

impl StoredTree {
    pub fn parse(id: Id, json: &Bytes) -> io::Result<Self> {
        let invalid = || io::Error::other("it is no list of nodes");
        let mut rest = json.strip_prefix(START).and_then(|rest| rest.strip_suffix(END)).ok_or_else(invalid)?;
        let mut nodes = Vec::new();
        while !rest.is_empty() {
            if !nodes.is_empty() {
                rest = rest.strip_prefix(b",").ok_or_else(invalid)?;
            }
            let mut values = serde_json::Deserializer::from_slice(rest).into_iter::<StoredNode>();
            let node = values.next().ok_or_else(invalid)??;
            let (own, following) = rest.split_at(values.byte_offset());
            nodes.push(StoredNode { json: json.slice_ref(own), ..node });
            rest = following;
        }
        Ok(Self { id: Some(id), nodes: nodes.into_iter() })
    }

    pub fn remaining(&self) -> &[StoredNode] {
        self.nodes.as_slice()
    }

    pub fn next_before(&mut self, name: &OsStr) -> Option<StoredNode> {
        if self.remaining().first()?.name.as_os_str() < name { self.next() } else { None }
    }

    /// Passes over the nodes before `name`, and returns the one with that name.
    pub fn seek(&mut self, name: &OsStr) -> Option<StoredNode> {
        while self.next_before(name).is_some() {}
        if self.remaining().first()?.name == name { self.next() } else { None }
    }
}

impl Iterator for StoredTree {
    type Item = StoredNode;

    fn next(&mut self) -> Option<StoredNode> {
        self.nodes.next()
    }
}

/// Takes the nodes in the order of their names.
pub struct NewTree(Vec<u8>);

impl NewTree {
    pub fn begin() -> Self {
        Self(START.to_vec())
    }

    pub fn push_json(&mut self, node: &[u8]) {
        self.separate();
        self.0.extend_from_slice(node);
    }

    pub fn push(&mut self, node: &Node) -> serde_json::Result<()> {
        self.separate();
        serde_json::to_writer(&mut self.0, node)
    }

    pub fn end(mut self) -> Vec<u8> {
        self.0.extend_from_slice(END);
        self.0
    }

    fn separate(&mut self) {
        if self.0.len() > START.len() {
            self.0.push(b',');
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{os::unix::ffi::OsStrExt, path::Path};

    use rustic_core::repofile::{NodeType, Tree};

    use super::*;

    #[test]
    fn a_tree_has_the_bytes_that_rustic_writes_also_when_its_nodes_are_copied() {
        let names = [&b"\"]},"[..], b"a\\\n", b"\xff"].map(OsStr::from_bytes);
        let types = [NodeType::File, NodeType::Dir, NodeType::from_link(Path::new("}"))];
        let nodes = names.into_iter().zip(types).map(|(name, kind)| Node::new_node(name, kind, Metadata::default()));
        let nodes = Vec::from_iter(nodes);
        for count in 0..=nodes.len() {
            let (expected, _) = Tree { nodes: nodes[..count].to_vec() }.serialize().unwrap();
            let mut written = NewTree::begin();
            nodes[..count].iter().for_each(|node| written.push(node).unwrap());
            assert_eq!(written.end(), expected);

            let mut stored = StoredTree::parse(Id::default(), &expected.clone().into()).unwrap();
            let mut copied = NewTree::begin();
            names[..count].iter().for_each(|name| copied.push_json(&stored.seek(name).unwrap().json));
            assert_eq!(copied.end(), expected);
        }
    }

    #[test]
    fn what_is_no_tree_does_not_pass_for_an_empty_or_shorter_one() {
        let node = r#"{"name":"a","type":"file"}"#;
        for nodes in [",".to_owned(), format!("{node},"), format!("{node}{node}"), format!("{node},{{}}")] {
            let json = [START, nodes.as_bytes(), END].concat();
            assert!(StoredTree::parse(Id::default(), &json.into()).is_err(), "{nodes}");
        }
        for json in ["", "{}\n", r#"{"nodes":["#] {
            assert!(StoredTree::parse(Id::default(), &json.into()).is_err(), "{json}");
        }
    }
}
