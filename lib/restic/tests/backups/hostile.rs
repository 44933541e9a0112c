//! Neither a volume's user nor a snapshot's writer reaches a file outside the volume.

use std::{
    ffi::OsStr,
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use rudder_restic::{FileKind, Id, OnDamage};
use rustic_core::{
    BackupOptions, BytesList, Credentials, FileType, ReadBackend, ReadSource, ReadSourceEntry, Repository,
    RepositoryBackends, RepositoryOptions, RusticResult, WriteBackend,
    repofile::{Metadata, Node, NodeType, SnapshotFile},
};
use rustix::fs::{CWD, RenameFlags};

use crate::{
    capture::beside,
    directory::Directory,
    fixture::{Fixture, NO_LIMIT},
    tree::{assert_same, describe},
};

fn outside(fixture: &Fixture) -> PathBuf {
    let outside = fixture.empty_directory();
    fs::write(outside.join("file"), "secret").unwrap();
    outside
}

#[tokio::test]
async fn links_that_are_swapped_in_leak_nothing() {
    let fixture = Fixture::new();
    let outside = outside(&fixture);
    let mut pairs = Vec::new();
    for number in 0..50 {
        let path = |name: &str| fixture.volume.join(format!("{number} {name}"));
        fs::create_dir(path("directory")).unwrap();
        fs::write(path("directory/file"), "public").unwrap();
        fs::write(path("file"), "public").unwrap();
        symlink(&outside, path("directory link")).unwrap();
        symlink(outside.join("file"), path("file link")).unwrap();
        pairs.extend([(path("directory"), path("directory link")), (path("file"), path("file link"))]);
    }
    let swap = move || {
        pairs.iter().for_each(|(a, b)| rustix::fs::renameat_with(CWD, a, CWD, b, RenameFlags::EXCHANGE).unwrap());
    };
    let back_up = async {
        let mut captured = fixture.begin().await;
        captured.capture(NO_LIMIT).await.unwrap();
        [captured.finish(Vec::new()).await.unwrap(), fixture.back_up().await]
    };
    for snapshot in beside(swap, back_up).await {
        let restored = describe(&fixture.restore(&snapshot).await);
        assert!(restored.len() > 200);
        assert!(restored.values().all(|entry| entry.content != Some(Id::of(b"secret"))));
    }
}

#[tokio::test]
async fn a_forged_snapshot_writes_nothing_outside() {
    let fixture = Fixture::new();
    let outside = outside(&fixture);
    let before = describe(&outside);
    let node = |name: &str, node_type| {
        let meta = Metadata { mode: Some(0o777), uid: Some(7), ..Metadata::default() };
        Node { name: name.to_owned(), ..Node::new_node(OsStr::new("x"), node_type, meta) }
    };
    let file = |name: &str| node(name, NodeType::File);
    let link = |target: &Path| node("link", NodeType::from_link(target));
    let linked = |mut node: Node| {
        (node.meta.links, node.meta.inode) = (2, 1);
        node
    };
    let relative = format!("../{}/new", outside.file_name().unwrap().display());
    // Each entry has the directory below the volume that the archiver puts it in, or that it is.
    let forgeries = [
        (false, vec![("", file(&relative))]),
        (false, vec![("", file(&relative.replace('/', "\\x2f")))]),
        (false, vec![("", file(outside.join("new").to_str().unwrap()))]),
        (false, vec![("d", node("..", NodeType::Dir)), ("d", file("new"))]),
        (false, vec![("", link(&outside)), ("", file("link/new"))]),
        (false, vec![("", link(&outside)), ("link", node("link", NodeType::Dir)), ("link", file("new"))]),
        (false, vec![("", link(&outside.join("file"))), ("", file("link"))]),
        (true, vec![("", link(&outside.join("file")))]),
        (true, vec![("", linked(link(&outside.join("file")))), ("", linked(file("same")))]),
    ];
    for (is_harmless, entries) in forgeries {
        let result =
            fixture.repository().restore(forge(&fixture, &entries), &fixture.empty_directory(), OnDamage::Fail).await;
        assert_eq!(result.is_ok(), is_harmless, "{entries:?}: {result:?}");
        assert_same(&outside, &before);
        assert!(!fixture.temporary.path().join("new").exists());
    }
}

/// Writes a snapshot with rustic alone.
fn forge(fixture: &Fixture, entries: &[(&str, Node)]) -> Id {
    let entries = entries.iter().map(|(directory, node)| {
        let path = Path::new("/volume").join(directory).join(if node.is_dir() { "" } else { "x" });
        ReadSourceEntry { path, node: node.clone(), open: Some(&b"forged"[..]) }
    });
    let key = serde_json::from_value(serde_json::to_value(&fixture.key).unwrap()).unwrap();
    let backends = RepositoryBackends::new(Arc::new(fixture.storage.clone()), None);
    let repository = Repository::new(&RepositoryOptions::default().no_cache(true), &backends).unwrap();
    let repository = repository.open(&Credentials::Masterkey(key)).unwrap().to_indexed_ids().unwrap();
    let mut options = BackupOptions::default();
    options.parent_opts.force = true;
    let snapshot =
        repository.archive(&options, &Forgery(entries.collect()), SnapshotFile::default(), &["/volume".into()]);
    snapshot.unwrap().id.to_hex().parse().unwrap()
}

struct Forgery(Vec<ReadSourceEntry<&'static [u8]>>);

impl ReadSource for Forgery {
    type Open = &'static [u8];
    type Iter = std::vec::IntoIter<RusticResult<ReadSourceEntry<Self::Open>>>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        self.0.iter().cloned().map(Ok).collect::<Vec<_>>().into_iter()
    }
}

fn kind(kind: FileType) -> FileKind {
    FileKind::from_name(kind.dirname()).unwrap()
}

impl ReadBackend for Directory {
    fn location(&self) -> String {
        self.path.display().to_string()
    }

    fn warmup_path(&self, _: FileType, _: &rustic_core::Id) -> String {
        self.location()
    }

    fn list_with_size(&self, file_type: FileType) -> RusticResult<Vec<(rustic_core::Id, u32)>> {
        let files = self.files(kind(file_type)).unwrap();
        files.into_iter().map(|(id, size)| Ok((id.to_string().parse()?, size as u32))).collect()
    }

    fn read_full(&self, file_type: FileType, id: &rustic_core::Id) -> RusticResult<Bytes> {
        Ok(self.get(kind(file_type), id.to_hex().parse().unwrap(), None).unwrap())
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &rustic_core::Id,
        _: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        Ok(self.read_full(kind, id)?.slice(offset as usize..(offset + length) as usize))
    }
}

impl WriteBackend for Directory {
    fn write_bytes(&self, file_type: FileType, id: &rustic_core::Id, _: bool, content: BytesList) -> RusticResult<()> {
        self.put(kind(file_type), id.to_hex().parse().unwrap(), &content.slice().concat()).unwrap();
        Ok(())
    }

    fn remove(&self, _: FileType, _: &rustic_core::Id, _: bool) -> RusticResult<()> {
        panic!("a backup removes nothing")
    }
}
