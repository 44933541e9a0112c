//! A backup that meets a fault fails without a snapshot, and the repository stays usable.

use std::{
    fs::{self, File, Permissions},
    io,
    ops::Range,
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use rudder_restic::{Error, FileKind, Id, OnDamage, Repository, Storage};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::sync::Notify;

use crate::{
    directory::Directory,
    fixture::{Fixture, NO_LIMIT, settle, worker, worker_behind},
    tree::{MIB, assert_same, describe, noise},
};

/// A storage that allows what a node may do, and has one fault.
struct Faulty {
    directory: Directory,
    fault: Fault,
    calls: AtomicUsize,
}

enum Fault {
    FailsCall(usize),
    /// It notifies, and never answers.
    HangsAtIndex(Arc<Notify>),
    /// It confirms this many writes of a kind without storing anything.
    DropsWrites(FileKind, AtomicUsize),
}

impl Faulty {
    fn new(fixture: &Fixture, fault: Fault) -> Arc<Self> {
        Arc::new(Self { directory: fixture.storage.clone(), fault, calls: AtomicUsize::new(0) })
    }

    fn call<'a, T: Send + 'a>(
        &self,
        kind: FileKind,
        call: BoxFuture<'a, io::Result<T>>,
    ) -> BoxFuture<'a, io::Result<T>> {
        assert_ne!(kind, FileKind::Key);
        let number = self.calls.fetch_add(1, Ordering::Relaxed);
        match self.fault {
            Fault::FailsCall(failing) if failing == number => async { Err(io::ErrorKind::StorageFull.into()) }.boxed(),
            _ => call,
        }
    }
}

impl Storage for Faulty {
    fn list(&self, kind: FileKind) -> BoxFuture<'_, io::Result<Vec<(Id, u64)>>> {
        self.call(kind, self.directory.list(kind))
    }

    fn read(&self, kind: FileKind, id: Id, range: Option<Range<u64>>) -> BoxFuture<'_, io::Result<Bytes>> {
        self.call(kind, self.directory.read(kind, id, range))
    }

    fn write(&self, kind: FileKind, id: Id, content: Bytes) -> BoxFuture<'_, io::Result<()>> {
        assert_eq!(id, Id::of(&content));
        if let (Fault::HangsAtIndex(hung), FileKind::Index) = (&self.fault, kind) {
            hung.notify_one();
            return std::future::pending().boxed();
        }
        if let Fault::DropsWrites(dropped, left) = &self.fault
            && *dropped == kind
            && left.load(Ordering::Relaxed) > 0
        {
            left.fetch_sub(1, Ordering::Relaxed);
            return async { Ok(()) }.boxed();
        }
        self.call(kind, self.directory.write(kind, id, content))
    }

    fn remove(&self, _: FileKind, _: Id) -> BoxFuture<'_, io::Result<()>> {
        panic!("a backup removes nothing")
    }
}

#[tokio::test]
async fn a_failure_of_any_call_of_the_storage_fails_the_backup() {
    let fixture = Fixture::new();
    let first = fixture.back_up().await;
    for failing in 0..100 {
        let storage = Faulty::new(&fixture, Fault::FailsCall(failing));
        let repository = Repository::new(&worker(), storage.clone(), fixture.key.clone());
        let backup = async {
            fixture.write("file", format!("first {failing}"));
            let mut backup = repository.begin_backup(&fixture.volume, &fixture.disk, &[]).await?;
            fixture.write("file", format!("second {failing}"));
            backup.capture(NO_LIMIT).await?;
            backup.finish(Vec::new()).await
        };
        match backup.await {
            Err(Error::Storage(error)) => assert_eq!(error.kind(), io::ErrorKind::StorageFull),
            result => {
                let snapshot = result.unwrap();
                assert!(storage.calls.load(Ordering::Relaxed) <= failing, "call {failing} failed unnoticed");
                assert_same(&fixture.restore(&snapshot).await, &describe(&fixture.volume));
                assert_eq!(fixture.repository().snapshots().await.unwrap(), [first, snapshot]);
                return fixture.repository().check(true).await.unwrap();
            }
        }
        // Else each round would have more index files to read than the last, and never reach its end.
        fixture.repository().with_prune_delay(Duration::ZERO).forget_and_prune(&[]).await.unwrap();
    }
    panic!("a backup of one file makes over 100 calls");
}

#[tokio::test]
async fn a_dropped_backup_ends_its_worker_and_leaves_a_usable_repository() {
    let fixture = Fixture::new();
    fixture.write("file", noise(1, MIB));
    let hung = Arc::new(Notify::new());
    let pid_file = fixture.disk.join("pid");
    let worker = worker_behind("sh", &["-c", r#"echo $$ >"$0"; exec "$@""#, pid_file.to_str().unwrap()]);
    let repository =
        Repository::new(&worker, Faulty::new(&fixture, Fault::HangsAtIndex(hung.clone())), fixture.key.clone());
    let process = async {
        hung.notified().await;
        let pid = Pid::from_raw(fs::read_to_string(&pid_file).unwrap().trim().parse().unwrap()).unwrap();
        pidfd_open(pid, PidfdFlags::empty()).unwrap()
    };
    let process = tokio::select! {
        result = fixture.back_up_to(&repository) => panic!("{result:?}"),
        process = process => process,
    };
    let mut ended = libc::pollfd { fd: process.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: the pointer is to one entry.
    while unsafe { libc::poll(&mut ended, 1, 60_000) } < 0 {}
    assert_ne!(ended.revents, 0, "the worker still runs");
    assert!(fixture.bytes(FileKind::Pack) > MIB as u64);
    assert_eq!(fixture.bytes(FileKind::Snapshot), 0);

    assert_same(&fixture.restore(&fixture.back_up().await).await, &describe(&fixture.volume));
    fixture.restic(&["check", "--read-data"]);
    // rustic marks the packs that no index has only when it has index files to rewrite.
    fixture.write("another", "content");
    fixture.back_up().await;
    for _ in 0..2 {
        fixture.repository().with_prune_delay(Duration::ZERO).forget_and_prune(&[]).await.unwrap();
    }
    assert!(fixture.bytes(FileKind::Pack) < 2 * MIB as u64);
}

#[tokio::test]
async fn what_cannot_be_read_fails_the_backup() {
    let fixture = Fixture::new();
    let worker = worker_behind("setpriv", &["--inh-caps=-all", "--bounding-set=-dac_override,-dac_read_search"]);
    let repository = Repository::new(&worker, Arc::new(fixture.storage.clone()), fixture.key.clone());
    fixture.write("closed file", "content");
    fs::create_dir(fixture.volume.join("closed directory")).unwrap();
    for name in ["closed file", "closed directory"] {
        fs::set_permissions(fixture.volume.join(name), Permissions::from_mode(0o000)).unwrap();
        let error = fixture.back_up_to(&repository).await.unwrap_err().to_string();
        assert!(error.contains(name) && error.contains("Permission denied"), "{error}");
        fs::set_permissions(fixture.volume.join(name), Permissions::from_mode(0o700)).unwrap();
    }
    let mut backup = fixture.begin().await;
    fs::remove_dir_all(&fixture.volume).unwrap();
    assert!(matches!(backup.capture(NO_LIMIT).await, Err(Error::Failed(_))));
    assert!(matches!(fixture.back_up_to(&repository).await, Err(Error::Failed(_))));
    assert_eq!(fixture.bytes(FileKind::Snapshot), 0);
}

#[tokio::test]
async fn a_prune_spares_a_running_backup_or_fails_it() {
    let fixture = Fixture::new();
    fixture.write("file", noise(1, 1000));
    let spared = fixture.begin().await;
    let failed = fixture.begin().await;
    for _ in 0..2 {
        fixture.repository().forget_and_prune(&[]).await.unwrap();
    }
    let snapshot = spared.finish(Vec::new()).await.unwrap();
    assert_same(&fixture.restore(&snapshot).await, &describe(&fixture.volume));

    fixture.repository().with_prune_delay(Duration::ZERO).forget_and_prune(&[snapshot.id]).await.unwrap();
    assert!(matches!(failed.finish(Vec::new()).await, Err(Error::Damaged(_))));
    assert_eq!(fixture.bytes(FileKind::Snapshot), 0);
}

#[tokio::test]
async fn a_lost_index_stops_neither_restores_nor_backups() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.volume.join("empty")).unwrap();
    fixture.back_up().await;
    let lost = fixture.storage.files(FileKind::Index).unwrap();
    fixture.write("file", "content");
    let snapshot = fixture.back_up().await;
    lost.iter().for_each(|file| fixture.storage.delete(FileKind::Index, file.0).unwrap());
    assert!(matches!(fixture.repository().check(false).await, Err(Error::Damaged(_))));
    assert_same(&fixture.restore(&snapshot).await, &describe(&fixture.volume));
    assert_same(&fixture.restore_with_restic(&fixture.back_up().await), &describe(&fixture.volume));
}

fn largest_pack(fixture: &Fixture) -> PathBuf {
    let (pack, _) = fixture.storage.files(FileKind::Pack).unwrap().into_iter().max_by_key(|pack| pack.1).unwrap();
    fixture.storage.path.join(FileKind::Pack.path(pack))
}

fn cut(pack: &Path) {
    let file = File::options().write(true).open(pack).unwrap();
    file.set_len(file.metadata().unwrap().len() / 2).unwrap();
}

#[tokio::test]
async fn a_backup_stores_again_what_a_cut_or_missing_pack_had() {
    let damages: [fn(&Path); 2] = [cut, |pack| fs::remove_file(pack).unwrap()];
    // The largest pack has the contents, or else the trees.
    for (damage, bytes) in damages.into_iter().flat_map(|damage| [(damage, MIB), (damage, 1)]) {
        let fixture = Fixture::new();
        fixture.write("file", noise(1, bytes));
        let first = fixture.back_up().await;
        damage(&largest_pack(&fixture));
        let checked = fixture.repository().check_snapshot(first.id).await;
        assert!(matches!(checked, Err(Error::Damaged(_))), "{checked:?}");
        let snapshot = fixture.back_up().await;
        fixture.repository().check_snapshot(snapshot.id).await.unwrap();
        assert_same(&fixture.restore(&snapshot).await, &describe(&fixture.volume));

        let stored = fixture.bytes(FileKind::Pack);
        fixture.back_up().await;
        assert!(fixture.bytes(FileKind::Pack) < stored + MIB as u64 / 2, "it is stored a third time");
    }
}

#[tokio::test]
async fn an_unchanged_file_is_read_again_if_its_pack_is_lost() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.volume.join("directory")).unwrap();
    fixture.write("directory/file", noise(1, MIB));
    settle().await;
    fixture.back_up().await;
    fs::remove_file(largest_pack(&fixture)).unwrap();
    assert_same(&fixture.restore(&fixture.back_up().await).await, &describe(&fixture.volume));
}

#[tokio::test]
async fn a_backup_does_not_build_on_a_tree_that_cannot_be_read() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.volume.join("empty")).unwrap();
    let first = fixture.back_up().await;
    // The only pack begins with the tree of the empty directory.
    File::options().write(true).open(largest_pack(&fixture)).unwrap().write_all_at(&[0; 8], 20).unwrap();
    let result = fixture.back_up_to(&fixture.repository()).await;
    assert!(matches!(result, Err(Error::Damaged(_))), "{result:?}");
    assert_eq!(fixture.repository().snapshots().await.unwrap(), [first]);
}

#[tokio::test]
async fn a_write_that_the_storage_drops_is_repeated_in_the_first_pass_and_fails_the_second() {
    for kind in [FileKind::Pack, FileKind::Index] {
        let fixture = Fixture::new();
        let storage = Faulty::new(&fixture, Fault::DropsWrites(kind, AtomicUsize::new(1)));
        let repository = Repository::new(&worker(), storage.clone(), fixture.key.clone());
        fixture.write("file", "first");
        let first = fixture.back_up_to(&repository).await.unwrap();
        assert_same(&fixture.restore(&first).await, &describe(&fixture.volume));

        let mut backup = repository.begin_backup(&fixture.volume, &fixture.disk, &[]).await.unwrap();
        fixture.write("file", "second");
        backup.capture(NO_LIMIT).await.unwrap();
        let Fault::DropsWrites(_, left) = &storage.fault else { unreachable!() };
        left.store(1, Ordering::Relaxed);
        let result = backup.finish(Vec::new()).await;
        assert!(matches!(result, Err(Error::Damaged(_))), "{kind:?}: {result:?}");
        assert_eq!(fixture.repository().snapshots().await.unwrap(), [first]);
    }
}

#[tokio::test]
async fn a_prune_takes_a_cut_pack_out_of_the_repository() {
    let fixture = Fixture::new();
    fixture.write("file", noise(1, MIB));
    let first = fixture.back_up().await;
    let pack = largest_pack(&fixture);
    cut(&pack);
    let second = fixture.back_up().await;
    assert!(matches!(fixture.repository().check(false).await, Err(Error::Damaged(_))));
    for _ in 0..2 {
        fixture.repository().with_prune_delay(Duration::ZERO).forget_and_prune(&[]).await.unwrap();
    }
    assert!(!pack.exists());
    fixture.repository().check(true).await.unwrap();
    assert_same(&fixture.restore(&first).await, &describe(&fixture.volume));
    assert_same(&fixture.restore_with_restic(&second), &describe(&fixture.volume));
}

#[tokio::test]
async fn a_cut_pack_stops_no_restore_without_an_index() {
    let fixture = Fixture::new();
    fixture.write("file", noise(1, MIB));
    fixture.back_up().await;
    cut(&largest_pack(&fixture));
    fixture.storage.put(FileKind::Pack, Id::of(b"emptied"), b"").unwrap();
    fixture.write("file", "content");
    let snapshot = fixture.back_up().await;
    fs::remove_dir_all(fixture.storage.path.join(FileKind::Index.name())).unwrap();
    assert_same(&fixture.restore(&snapshot).await, &describe(&fixture.volume));
}

#[tokio::test]
async fn a_flipped_bit_fails_the_check_and_the_restore_until_its_pack_is_deleted() {
    let fixture = Fixture::new();
    fixture.write("file", noise(1, MIB));
    let snapshot = fixture.back_up().await;
    let (pack, _) = fixture.storage.files(FileKind::Pack).unwrap().into_iter().max_by_key(|pack| pack.1).unwrap();
    let byte = fixture.storage.get(FileKind::Pack, pack, Some(100..101)).unwrap()[0];
    let file = File::options().write(true).open(fixture.storage.path.join(FileKind::Pack.path(pack))).unwrap();
    file.write_all_at(&[byte ^ 1], 100).unwrap();
    fixture.repository().check(false).await.unwrap();
    let found = fixture.repository().check(true).await;
    assert!(matches!(&found, Err(Error::Damaged(why)) if why.contains(&format!("{pack:.8}"))), "{found:?}");
    let restored = fixture.repository().restore(snapshot.id, &fixture.empty_directory(), OnDamage::Fail).await;
    assert!(matches!(restored, Err(Error::Damaged(_))), "{restored:?}");

    // Its size is right, so a backup avoids the pack only once that is deleted.
    fixture.storage.delete(FileKind::Pack, pack).unwrap();
    assert_same(&fixture.restore(&fixture.back_up().await).await, &describe(&fixture.volume));
}

#[tokio::test]
async fn a_backup_reads_only_its_parent_snapshot_and_does_without_a_missing_one() {
    let fixture = Fixture::new();
    let mut parent = Id::of(b"missing");
    let mut calls = Vec::new();
    for _ in 0..4 {
        let storage = Faulty::new(&fixture, Fault::FailsCall(usize::MAX));
        let repository = Repository::new(&worker(), storage.clone(), fixture.key.clone()).with_parent(Some(parent));
        parent = fixture.back_up_to(&repository).await.unwrap().id;
        calls.push(storage.calls.load(Ordering::Relaxed));
    }
    assert_eq!(calls[2], calls[3]);
}

#[tokio::test]
async fn a_restore_can_give_all_that_is_readable_and_list_the_rest() {
    let overwrite = |pack: &Path| File::options().write(true).open(pack).unwrap().write_all_at(&[0; 8], 100).unwrap();
    let damages: [fn(&Path); 3] = [overwrite, cut, |pack| fs::remove_file(pack).unwrap()];
    for damage in damages {
        let fixture = Fixture::new();
        let first = noise(2, MIB / 2);
        let rest = noise(4, 1000);
        fixture.write("damaged", &first);
        let older = fixture.back_up().await;
        let pack = largest_pack(&fixture);
        fixture.write("damaged", [&first[..], &rest].concat());
        fixture.write("sound", "content");
        let snapshot = fixture.back_up().await;
        let directory = fixture.empty_directory();
        damage(&pack);
        damage(&fixture.storage.path.join(FileKind::Snapshot.path(older.id)));

        let restored = fixture.repository().restore(snapshot.id, &directory, OnDamage::Continue).await.unwrap();
        assert_eq!(restored.incomplete, ["damaged"]);
        assert!(fs::read(directory.join("damaged")).unwrap() == [vec![0; first.len()], rest].concat());
        assert_eq!(fs::read(directory.join("sound")).unwrap(), b"content");
        assert_eq!(fixture.repository().snapshots().await.unwrap(), [snapshot]);
    }
}

#[tokio::test]
async fn a_subdirectory_is_copied_in_the_volumes_place_unless_it_is_a_link() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.volume.join("dump")).unwrap();
    fixture.write("dump/file", "content");
    std::os::unix::fs::symlink("dump", fixture.volume.join("link")).unwrap();
    let [dump, link] = ["dump", "link"].map(|name| fixture.repository().with_subdirectory(Some(name.into())));
    let snapshot = fixture.back_up_to(&dump).await.unwrap();
    assert_same(&fixture.restore(&snapshot).await, &describe(&fixture.volume.join("dump")));
    assert!(matches!(fixture.back_up_to(&link).await, Err(Error::Failed(_))));
}
