//! The format of a pack, and of its entry in an index file.
//!
//! A pack is its encrypted blobs, its encrypted header, and the length of that as a little-endian `u32`. The header has
//! an entry for each blob: a byte for its type, its length, its uncompressed length if it is compressed, and its id.

use std::num::NonZeroU32;

use rustic_core::{jiff::Timestamp, repofile::BlobType};
use serde::{Deserialize, Serialize};

use super::codec::{self, Codec};
use crate::storage::Id;

/// The last field of a pack.
pub const HEADER_LENGTH_BYTES: u64 = 4;

/// The part of an index file that a backup needs. It leaves out the packs that a prune has marked.
#[derive(Default, Serialize, Deserialize)]
pub struct IndexFile {
    pub packs: Vec<IndexPack>,
}

#[derive(Serialize, Deserialize)]
pub struct IndexPack {
    pub id: Id,
    pub blobs: Vec<IndexBlob>,
    /// A prune spares young packs, which a running backup may need.
    #[serde(skip_deserializing)]
    time: Option<Timestamp>,
    #[serde(skip_serializing)]
    size: Option<u64>,
}

#[derive(Serialize, Deserialize)]
pub struct IndexBlob {
    pub id: Id,
    #[serde(rename = "type")]
    pub kind: BlobType,
    pub offset: u32,
    pub length: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uncompressed_length: Option<NonZeroU32>,
}

impl IndexPack {
    /// The size that the pack's file must have.
    pub fn bytes(&self) -> u64 {
        let blobs: u64 = self.blobs.iter().map(|blob| u64::from(blob.length) + blob.header_entry_bytes()).sum();
        self.size.unwrap_or(blobs + codec::OVERHEAD_BYTES as u64 + HEADER_LENGTH_BYTES)
    }
}

impl IndexBlob {
    fn header_entry_bytes(&self) -> u64 {
        if self.uncompressed_length.is_some() { 41 } else { 37 }
    }

    fn write_header_entry(&self, header: &mut Vec<u8>) {
        header.push(match (self.kind, self.uncompressed_length) {
            (BlobType::Data, None) => 0,
            (BlobType::Tree, None) => 1,
            (BlobType::Data, Some(_)) => 2,
            (BlobType::Tree, Some(_)) => 3,
        });
        header.extend_from_slice(&self.length.to_le_bytes());
        if let Some(length) = self.uncompressed_length {
            header.extend_from_slice(&length.get().to_le_bytes());
        }
        header.extend_from_slice(&self.id.to_bytes());
    }
}

/// A pack without its header.
#[derive(Default)]
pub struct OpenPack {
    pub content: Vec<u8>,
    pub blobs: Vec<IndexBlob>,
}

impl OpenPack {
    /// Returns the pack's file and its entry for the index.
    pub fn close(self, codec: &Codec) -> (Vec<u8>, IndexPack) {
        let Self { mut content, blobs } = self;
        let mut header = Vec::new();
        for blob in &blobs {
            blob.write_header_entry(&mut header);
        }
        let header = codec.encrypt(&header);
        content.extend_from_slice(&header);
        content.extend_from_slice(&(header.len() as u32).to_le_bytes());
        let entry = IndexPack { id: Id::of(&content), blobs, time: Some(Timestamp::now()), size: None };
        assert_eq!(entry.bytes(), content.len() as u64);
        (content, entry)
    }
}
