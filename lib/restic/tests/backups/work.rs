//! The work of a backup follows what has changed. These tests count system calls and requests.

use std::{fs, io, ops::Range, os::unix::fs::FileExt, path::PathBuf, sync::Arc};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rudder_restic::{FileKind, Id, Repository, Storage};

use crate::{
    directory::Directory,
    fixture::{Fixture, NO_LIMIT, settle, worker, worker_behind},
    tree::{MIB, assert_same, describe, noise},
};

/// The system calls of a repository's workers that take a file's name or descriptor, with the descriptors' paths.
struct Trace {
    repository: Repository,
    log: PathBuf,
}

impl Trace {
    fn new(fixture: &Fixture) -> Self {
        let log = fixture.temporary.path().join("trace");
        let worker = worker_behind("strace", &["-fqqy", "-e", "trace=%file,%desc", "-o", log.to_str().unwrap()]);
        Self { repository: Repository::new(&worker, Arc::new(fixture.storage.clone()), fixture.key.clone()), log }
    }

    fn calls_with(&self, name: &str) -> usize {
        fs::read_to_string(&self.log).unwrap().lines().filter(|line| line.contains(name)).count()
    }
}

#[tokio::test]
async fn an_unchanged_file_costs_one_system_call_in_each_walk() {
    const FILES: usize = 30;
    let fixture = Fixture::new();
    for number in 0..FILES {
        fs::create_dir_all(fixture.volume.join((number % 3).to_string())).unwrap();
        fixture.write(&format!("{}/idle-{number}", number % 3), number.to_string());
    }
    fixture.write("1/busy", "first");
    settle().await;
    fixture.back_up().await;

    fixture.write("1/busy", "second");
    let trace = Trace::new(&fixture);
    let mut backup = trace.repository.begin_backup(&fixture.volume, &fixture.disk, &[]).await.unwrap();
    assert_eq!(trace.calls_with("idle-"), FILES);
    fixture.write("1/busy", "third");
    backup.capture(NO_LIMIT).await.unwrap();
    let snapshot = backup.finish(Vec::new()).await.unwrap();
    assert_eq!(trace.calls_with("idle-"), 2 * FILES);
    assert_same(&fixture.restore(&snapshot).await, &describe(&fixture.volume));
}

#[tokio::test]
async fn the_second_pass_does_not_read_the_unchanged_blocks_of_a_changed_file() {
    // It has no reflinks, so the capture hashes the blocks.
    let fixture = Fixture::on_tmpfs("16m");
    fixture.write("database", noise(1, 2 * MIB));
    let trace = Trace::new(&fixture);
    let mut backup = trace.repository.begin_backup(&fixture.volume, &fixture.disk, &[]).await.unwrap();
    let database = fs::File::options().write(true).open(fixture.volume.join("database")).unwrap();
    database.write_all_at(b"changed", MIB as u64).unwrap();
    backup.capture(NO_LIMIT).await.unwrap();
    let until_capture = trace.calls_with("/volume/database>");
    assert_ne!(until_capture, 0);
    let snapshot = backup.finish(Vec::new()).await.unwrap();
    assert_eq!(trace.calls_with("/volume/database>"), until_capture);
    assert_same(&fixture.restore(&snapshot).await, &describe(&fixture.volume));
}

/// Records which files are read.
struct Recording {
    directory: Directory,
    reads: Mutex<Vec<(FileKind, Id)>>,
}

impl Storage for Recording {
    fn list(&self, kind: FileKind) -> BoxFuture<'_, io::Result<Vec<(Id, u64)>>> {
        self.directory.list(kind)
    }

    fn read(&self, kind: FileKind, id: Id, range: Option<Range<u64>>) -> BoxFuture<'_, io::Result<Bytes>> {
        self.reads.lock().push((kind, id));
        self.directory.read(kind, id, range)
    }

    fn write(&self, kind: FileKind, id: Id, content: Bytes) -> BoxFuture<'_, io::Result<()>> {
        self.directory.write(kind, id, content)
    }

    fn remove(&self, kind: FileKind, id: Id) -> BoxFuture<'_, io::Result<()>> {
        self.directory.remove(kind, id)
    }
}

#[tokio::test]
async fn a_backup_with_two_passes_reads_no_file_of_the_repository_twice() {
    let fixture = Fixture::new();
    fixture.write("file", "first");
    let parent = fixture.back_up().await;
    let storage = Arc::new(Recording { directory: fixture.storage.clone(), reads: Mutex::default() });
    let repository = Repository::new(&worker(), storage.clone(), fixture.key.clone()).with_parent(Some(parent.id));
    fixture.write("file", "second");
    let mut backup = repository.begin_backup(&fixture.volume, &fixture.disk, &[]).await.unwrap();
    fixture.write("file", "third");
    backup.capture(NO_LIMIT).await.unwrap();
    backup.finish(Vec::new()).await.unwrap();

    let reads = storage.reads.lock().clone();
    let count = |kind| reads.iter().filter(|read| read.0 == kind).count();
    assert_eq!(count(FileKind::Config), 1);
    assert_eq!(count(FileKind::Snapshot), 1);
    assert_eq!(count(FileKind::Pack), 1, "only the parent's trees");
    assert_eq!(count(FileKind::Index), 3, "the parent's, and that of each pass is read back");
}
