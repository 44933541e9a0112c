//! A backup of a directory in use is the state at its capture.

use std::{
    fs::{self, File},
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, PermissionsExt, symlink},
    },
    path::Path,
    sync::Arc,
    time::Duration,
};

use rand::{Rng, SeedableRng, rngs::StdRng};
use rudder_restic::Error;

use crate::{
    fixture::{Fixture, NO_LIMIT, settle},
    tree::{MIB, assert_same, describe, noise},
};

/// A file's first page, mapped for writing.
struct Mapping(*mut u8);

impl Mapping {
    fn new(file: &File) -> Self {
        // SAFETY: the kernel chooses the address.
        let page =
            unsafe { libc::mmap(std::ptr::null_mut(), 1, libc::PROT_WRITE, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        assert_ne!(page, libc::MAP_FAILED);
        Self(page.cast())
    }

    fn set(&self, byte: u8) {
        // SAFETY: the page is mapped, and its file is never truncated.
        unsafe { self.0.write_volatile(byte) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: nothing else points into the page.
        unsafe { libc::munmap(self.0.cast(), 1) };
    }
}

/// Runs `action` while another thread repeats `step`.
pub async fn beside<T>(mut step: impl FnMut() + Send + 'static, action: impl Future<Output = T>) -> T {
    let running = Arc::new(());
    let watched = Arc::downgrade(&running);
    let thread = std::thread::spawn(move || {
        while watched.strong_count() > 0 {
            step();
        }
    });
    let result = action.await;
    drop(running);
    thread.join().unwrap();
    result
}

fn open(fixture: &Fixture, name: &str) -> File {
    File::options().read(true).write(true).open(fixture.volume.join(name)).unwrap()
}

async fn gives_the_state_at_the_capture(fixture: Fixture) {
    for (seed, name) in ["database", "mapped", "idle", "removed", "renamed"].into_iter().enumerate() {
        fixture.write(name, noise(seed as u64 * 2, 2 * MIB + 100));
    }
    let mapping = Mapping::new(&open(&fixture, "mapped"));
    // Further writes to this dirty page change no timestamp.
    mapping.set(1);
    settle().await;

    let volume = fixture.volume.clone();
    let database = open(&fixture, "database");
    let mut random = StdRng::seed_from_u64(0);
    let write = move || {
        database.write_all_at(&random.random::<[u8; 16]>(), random.random_range(0..MIB as u64)).unwrap();
        let directory = volume.join(format!("temporary {}", random.random_range(0..20)));
        match fs::create_dir(&directory) {
            Ok(()) => fs::write(directory.join("file"), random.random::<[u8; 16]>()).unwrap(),
            Err(_) => fs::remove_dir_all(directory).unwrap(),
        }
    };
    let mut backup = beside(write, fixture.begin()).await;
    mapping.set(2);
    fs::remove_file(fixture.volume.join("removed")).unwrap();
    fs::rename(fixture.volume.join("renamed"), fixture.volume.join("moved")).unwrap();
    open(&fixture, "database").set_len(5 * MIB as u64).unwrap();

    backup.capture(NO_LIMIT).await.unwrap();
    let expected = describe(&fixture.volume);
    assert_eq!(fs::read_dir(&fixture.disk).unwrap().count(), 1, "the staged files have no names");
    mapping.set(3);
    fixture.write("database", noise(100, 3 * MIB));
    fixture.write("idle", "later");
    fixture.write("new", "later");
    fs::remove_file(fixture.volume.join("moved")).unwrap();

    let snapshot = backup.finish(Vec::new()).await.unwrap();
    assert_same(&fixture.restore(&snapshot).await, &expected);
    assert_eq!(fixture.repository().snapshots().await.unwrap(), [snapshot]);
    fixture.repository().check(true).await.unwrap();

    mapping.set(4);
    assert_same(&fixture.restore(&fixture.back_up().await).await, &describe(&fixture.volume));
}

#[tokio::test]
async fn a_backup_is_the_state_at_its_capture() {
    gives_the_state_at_the_capture(Fixture::new()).await;
}

#[tokio::test]
async fn a_backup_is_the_state_at_its_capture_with_reflinks() {
    gives_the_state_at_the_capture(Fixture::on_xfs()).await;
}

#[tokio::test]
async fn a_backup_is_the_state_at_its_capture_where_mappings_change_no_timestamps() {
    gives_the_state_at_the_capture(Fixture::on_tmpfs("64m")).await;
}

#[tokio::test]
async fn a_capture_stages_only_changed_blocks_and_leaves_space_for_the_writer() {
    let fixture = Fixture::on_tmpfs("12m");
    fixture.write("database", noise(1, 8 * MIB));
    let first = describe(&fixture.volume);
    let mut refused = fixture.begin().await;
    let mut backup = fixture.begin().await;
    open(&fixture, "database").write_all_at(b"changed", 0).unwrap();
    backup.capture(NO_LIMIT).await.unwrap();
    assert_same(&fixture.restore(&backup.finish(Vec::new()).await.unwrap()).await, &describe(&fixture.volume));

    open(&fixture, "database").write_all_at(&noise(2, 3 * MIB), 0).unwrap();
    let error = refused.capture(NO_LIMIT).await.unwrap_err();
    assert!(error.to_string().contains("free space"), "{error}");
    assert_same(&fixture.restore(&refused.finish(Vec::new()).await.unwrap()).await, &first);
}

/// The names sort differently by themselves and in a path, since `-` is less than `/`.
fn random_path(random: &mut StdRng) -> String {
    let parts: Vec<&str> =
        (0..random.random_range(1..4)).map(|_| ["a", "a-", "b\\\n"][random.random_range(0..3)]).collect();
    parts.join("/")
}

/// It may fail, as for a file below a file.
fn change_at_random(root: &Path, random: &mut StdRng) -> std::io::Result<()> {
    let path = root.join(random_path(random));
    let other = root.join(random_path(random));
    match random.random_range(0..10) {
        0..3 => fs::create_dir_all(path),
        3..5 => fs::write(path, random.random::<[u8; 16]>()),
        5 => fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)),
        6 => fs::rename(path, other),
        7 => fs::hard_link(path, other),
        8 => symlink("/no/such/file", path),
        _ => fs::set_permissions(path, fs::Permissions::from_mode(random.random_range(0o700..=0o777))),
    }
}

#[tokio::test]
async fn any_change_after_the_first_pass_is_noticed_and_captured() {
    let fixture = Fixture::new();
    let mut random = StdRng::seed_from_u64(0);
    let roots: Vec<_> = (0..40).map(|number| fixture.volume.join(number.to_string())).collect();
    for root in &roots {
        fs::create_dir(root).unwrap();
        (0..30).for_each(|_| drop(change_at_random(root, &mut random)));
    }
    settle().await;
    let mut backup = fixture.begin().await;
    assert!(backup.is_unchanged().await.unwrap());
    for (number, root) in roots.iter().enumerate() {
        (0..number).for_each(|_| drop(change_at_random(root, &mut random)));
    }
    assert!(!backup.is_unchanged().await.unwrap());
    backup.capture(NO_LIMIT).await.unwrap();
    let expected = describe(&fixture.volume);
    roots.iter().for_each(|root| fs::remove_dir_all(root).unwrap());
    let snapshot = backup.finish(Vec::new()).await.unwrap();
    let restored = fixture.restore(&snapshot).await;
    assert_same(&restored, &expected);
    let entries = expected.keys().map(|path| fs::symlink_metadata(restored.join(path)).unwrap());
    let entries = Vec::from_iter(entries.filter(|entry| !entry.is_dir()));
    assert_eq!(snapshot.files, entries.len() as u64);
    assert_eq!(snapshot.bytes, entries.iter().filter(|entry| entry.is_file()).map(fs::Metadata::len).sum::<u64>());
    fixture.restic(&["check"]);
}

#[tokio::test]
async fn a_single_change_of_any_kind_is_noticed() {
    let fixture = Fixture::new();
    let changes: [fn(&Path, &Mapping); 6] = [
        |_, mapping| mapping.set(2),
        |file, _| fs::write(file, "other").unwrap(),
        |file, _| fs::remove_file(file).unwrap(),
        |file, _| fs::write(file.with_extension("new"), "").unwrap(),
        |file, _| fs::set_permissions(file, fs::Permissions::from_mode(0o400)).unwrap(),
        |file, _| rustix::fs::setxattr(file, "user.a", b"b", rustix::fs::XattrFlags::empty()).unwrap(),
    ];
    let mut mappings = Vec::new();
    for number in 0..changes.len() {
        let name = format!("{number}/directory/file");
        fs::create_dir_all(fixture.volume.join(&name).parent().unwrap()).unwrap();
        fixture.write(&name, "first");
        let mapping = Mapping::new(&open(&fixture, &name));
        mapping.set(1);
        mappings.push(mapping);
    }
    settle().await;
    for (number, (change, mapping)) in changes.into_iter().zip(&mappings).enumerate() {
        let root = fixture.volume.join(number.to_string());
        let mut backup = fixture.repository().begin_backup(&root, &fixture.disk, &[]).await.unwrap();
        assert!(backup.is_unchanged().await.unwrap(), "before change {number}");
        change(&root.join("directory/file"), mapping);
        assert!(!backup.is_unchanged().await.unwrap(), "after change {number}");
    }
}

#[tokio::test]
async fn nothing_counts_as_unchanged_where_mappings_change_no_timestamps() {
    let fixture = Fixture::on_tmpfs("1m");
    fixture.write("file", "content");
    settle().await;
    assert!(!fixture.begin().await.is_unchanged().await.unwrap());
}

#[tokio::test]
async fn a_capture_that_timed_out_can_be_repeated() {
    let fixture = Fixture::new();
    let mut backup = fixture.begin().await;
    fixture.write("new", "content");
    assert!(matches!(backup.capture(Duration::ZERO).await, Err(Error::CaptureTimedOut(_))));
    backup.capture(NO_LIMIT).await.unwrap();
    assert_same(&fixture.restore(&backup.finish(Vec::new()).await.unwrap()).await, &describe(&fixture.volume));
}
