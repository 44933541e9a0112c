//! rustic's view of the storage. It saves requests: rustic reads each blob by itself, and each request may be one to
//! S3.

use std::{
    cell::RefCell,
    collections::{HashMap, VecDeque},
    ops::Range,
};

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{
    BytesList, ErrorKind, FileType, ReadBackend, RusticError, RusticResult, WriteBackend, repofile::BlobType,
};

use super::parent;
use crate::{
    error::Error,
    protocol::Request,
    storage::{FileKind, Id},
};

const TREE_CACHE_BYTES: usize = 32 << 20;

thread_local! {
    /// A part of a pack, with its offset.
    static PREFETCHED: RefCell<Option<(Id, u32, Bytes)>> = const { RefCell::new(None) };
}

#[derive(Default)]
pub struct Backend {
    /// The most recently used is first.
    tree_packs: Mutex<VecDeque<(Id, Bytes)>>,
    /// Each is needed several times, and never changes.
    index_files: Mutex<HashMap<Id, Bytes>>,
    /// They replace those of the storage.
    listings: Mutex<HashMap<FileKind, Vec<(Id, u64)>>>,
}

impl Backend {
    pub(crate) fn write_pack(&self, id: Id, kind: BlobType, mut content: Vec<u8>) {
        if kind == BlobType::Tree {
            // The cache counts lengths.
            content.shrink_to_fit();
        }
        let content = Bytes::from(content);
        parent::request(Request::Write(FileKind::Pack, id), std::slice::from_ref(&content));
        if kind == BlobType::Tree {
            remember(&mut self.tree_packs.lock(), id, content);
        }
    }

    /// Runs `action` while rustic sees only these files of a kind.
    pub(crate) fn with_listing<T>(&self, kind: FileKind, files: Vec<(Id, u64)>, action: impl FnOnce() -> T) -> T {
        self.listings.lock().insert(kind, files);
        let result = action();
        self.listings.lock().remove(&kind);
        result
    }

    fn index_file(&self, id: Id) -> RusticResult<Bytes> {
        let cached = self.index_files.lock().get(&id).cloned();
        let content = cached.map_or_else(|| read(FileKind::Index, id, None), Ok)?;
        self.index_files.lock().insert(id, content.clone());
        Ok(content)
    }

    fn tree_pack(&self, id: Id) -> RusticResult<Bytes> {
        let mut packs = self.tree_packs.lock();
        let cached = packs.iter().position(|pack| pack.0 == id).and_then(|position| packs.remove(position));
        let content = match cached {
            Some((_, content)) => content,
            None => read(FileKind::Pack, id, None)?,
        };
        remember(&mut packs, id, content.clone());
        Ok(content)
    }
}

/// Fetches a part of a pack, from which this thread's next reads are served.
pub fn prefetch(pack: Id, range: Range<u32>) -> RusticResult<()> {
    PREFETCHED.set(None);
    let content = read(FileKind::Pack, pack, Some(range.start.into()..range.end.into()))?;
    PREFETCHED.set(Some((pack, range.start, content)));
    Ok(())
}

fn remember(packs: &mut VecDeque<(Id, Bytes)>, id: Id, content: Bytes) {
    let mut bytes = content.len();
    packs.retain(|(_, older)| {
        bytes += older.len();
        bytes <= TREE_CACHE_BYTES
    });
    packs.push_front((id, content));
}

pub fn read(kind: FileKind, id: Id, range: Option<Range<u64>>) -> RusticResult<Bytes> {
    parent::request(Request::Read(kind, id, range), &[])
        .ok_or_else(|| RusticError::new(ErrorKind::Backend, format!("{} does not exist", kind.path(id))))
}

fn part(content: &Bytes, offset: u32, length: u32) -> Option<Bytes> {
    content.get(offset as usize..offset as usize + length as usize).map(|part| content.slice_ref(part))
}

fn file(kind: FileType, id: &rustic_core::Id) -> (FileKind, Id) {
    match kind {
        FileType::Config => (FileKind::Config, Id::default()),
        FileType::Key => (FileKind::Key, Id(*id)),
        FileType::Snapshot => (FileKind::Snapshot, Id(*id)),
        FileType::Index => (FileKind::Index, Id(*id)),
        FileType::Pack => (FileKind::Pack, Id(*id)),
    }
}

/// rustic's error, on one line.
pub fn describe(error: &RusticError) -> String {
    one_line(error.display_log().trim_start_matches("Error: "))
}

/// rustic prints a nested error as a report of many lines, with a backtrace. This keeps only the reports' messages.
pub fn one_line(text: &str) -> String {
    let mut parts = text.split("`rustic_core` experienced an error");
    let mut kept: Vec<&str> = vec![parts.next().unwrap_or_default().trim_end_matches([' ', ':'])];
    for message in parts.filter_map(|report| report.split_once("Message:\n")?.1.lines().next()) {
        let message = message.trim_end_matches('.');
        if !kept.contains(&message) {
            kept.push(message);
        }
    }
    kept.join(": ").replace('\n', " ")
}

/// The storage's errors never reach rustic, so what fails in it has met a missing or invalid file.
pub fn damaged(error: impl AsRef<RusticError>) -> Error {
    Error::Damaged(describe(error.as_ref()))
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        "repository".to_owned()
    }

    fn warmup_path(&self, kind: FileType, id: &rustic_core::Id) -> String {
        let (kind, id) = file(kind, id);
        kind.path(id)
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(rustic_core::Id, u32)>> {
        let (kind, _) = file(kind, &rustic_core::Id::default());
        let replaced = self.listings.lock().get(&kind).cloned();
        let files = replaced.unwrap_or_else(|| parent::list(kind));
        Ok(files.into_iter().map(|(id, size)| (id.0, size.try_into().unwrap_or(u32::MAX))).collect())
    }

    fn read_full(&self, kind: FileType, id: &rustic_core::Id) -> RusticResult<Bytes> {
        let (kind, id) = file(kind, id);
        if kind == FileKind::Index {
            return self.index_file(id);
        }
        read(kind, id, None)
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &rustic_core::Id,
        is_tree: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let (kind, id) = file(kind, id);
        let known = if is_tree {
            part(&self.tree_pack(id)?, offset, length)
        } else {
            PREFETCHED.with_borrow(|prefetched| {
                let (_, start, content) = prefetched.as_ref().filter(|prefetched| prefetched.0 == id)?;
                part(content, offset.checked_sub(*start)?, length)
            })
        };
        known.map_or_else(|| read(kind, id, Some(offset.into()..u64::from(offset) + u64::from(length))), Ok)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, kind: FileType, id: &rustic_core::Id, is_tree: bool, content: BytesList) -> RusticResult<()> {
        let (kind, id) = file(kind, id);
        parent::request(Request::Write(kind, id), content.slice());
        if kind == FileKind::Pack && is_tree {
            remember(&mut self.tree_packs.lock(), id, content.slice().concat().into());
        }
        Ok(())
    }

    fn remove(&self, kind: FileType, id: &rustic_core::Id, _is_tree: bool) -> RusticResult<()> {
        let (kind, id) = file(kind, id);
        parent::request(Request::Remove(kind, id), &[]);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nested_error_gives_only_its_messages() {
        let inner = RusticError::new(ErrorKind::Cryptography, "MAC check failed.").attach_context("nonce", "1");
        let outer = RusticError::with_source(ErrorKind::Internal, "No blob.", inner);
        assert_eq!(one_line(&format!("pack 1 : {outer}")), "pack 1: No blob: MAC check failed");
        assert!(describe(&outer).ends_with("caused by: MAC check failed"));
    }
}
