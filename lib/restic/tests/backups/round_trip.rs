//! What is backed up is restored, and takes no more space than it must.

use std::{
    ffi::OsStr,
    fs::{self, File},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, PermissionsExt, chown, symlink},
    },
    time::{Duration, SystemTime},
};

use rudder_restic::{Error, FileKind, Id, OnDamage};
use rustix::fs::{FileType, XattrFlags};

use crate::{
    fixture::{Fixture, settle},
    tree::{MIB, assert_same, describe, generate, noise, set_mtime, short_path},
};

#[tokio::test]
async fn generated_trees_are_restored_alike_by_restic_also_after_a_prune() {
    let fixture = Fixture::new();
    let repository = fixture.repository().with_prune_delay(Duration::ZERO);
    let mut snapshots = Vec::new();
    for seed in 0..3 {
        fs::remove_dir_all(&fixture.volume).unwrap();
        fs::create_dir(&fixture.volume).unwrap();
        // It shares its pack with what is pruned.
        fixture.write("kept", noise(0, 1000));
        generate(&fixture.volume, seed);
        let snapshot = fixture.back_up().await;
        assert_same(&fixture.restore(&snapshot).await, &describe(&fixture.volume));
        snapshots.push(snapshot);
    }
    assert_eq!(repository.snapshots().await.unwrap(), snapshots);

    let before = fixture.bytes(FileKind::Pack);
    repository.forget_and_prune(&[snapshots[0].id, snapshots[1].id]).await.unwrap();
    assert!(fixture.bytes(FileKind::Pack) >= before, "the first prune only marks");
    fixture.restic(&["check", "--read-data"]);
    repository.forget_and_prune(&[]).await.unwrap();
    assert!(fixture.bytes(FileKind::Pack) < before / 2);
    assert_eq!(repository.snapshots().await.unwrap(), snapshots[2..]);
    repository.check(true).await.unwrap();
    fixture.restic(&["check", "--read-data"]);

    let mut expected = describe(&fixture.volume);
    assert_same(&fixture.restore(&snapshots[2]).await, &expected);
    // restic restores no sockets.
    expected.retain(|_, entry| FileType::from_raw_mode(entry.mode) != FileType::Socket);
    assert_same(&fixture.restore_with_restic(&snapshots[2]), &expected);
}

#[tokio::test]
async fn what_restic_0_14_does_not_restore_is_kept_too() {
    let fixture = Fixture::new();
    let path = |name: &str| fixture.volume.join(name);
    symlink(OsStr::from_bytes(b"\xff"), path("link")).unwrap();
    fs::hard_link(path("link"), path("same link")).unwrap();
    rustix::fs::lsetxattr(path("link"), "trusted.empty", b"", XattrFlags::empty()).unwrap();
    set_mtime(&path("link"), -1_000_000, 5);

    let sparse = File::create(path("sparse")).unwrap();
    sparse.set_len(32 * MIB as u64).unwrap();
    sparse.write_all_at(b"island", 20 * MIB as u64 + 5).unwrap();

    fixture.write("program", "#!/bin/sh");
    chown(path("program"), Some(5), Some(5)).unwrap();
    let net_raw = [0x0200_0001_u32, 1 << 13, 0, 0, 0].map(u32::to_le_bytes).concat();
    rustix::fs::setxattr(path("program"), "security.capability", &net_raw, XattrFlags::empty()).unwrap();

    let mut directory = File::open(&fixture.volume).unwrap();
    for _ in 0..50 {
        let deeper = short_path(&directory).join("d".repeat(200));
        fs::create_dir(&deeper).unwrap();
        directory = File::open(deeper).unwrap();
    }
    fs::write(short_path(&directory).join("beyond PATH_MAX"), "deep").unwrap();
    fs::hard_link(short_path(&directory).join("beyond PATH_MAX"), path("shallow")).unwrap();

    let restored = fixture.restore(&fixture.back_up().await).await;
    assert_same(&restored, &describe(&fixture.volume));
    assert!(fs::metadata(restored.join("sparse")).unwrap().blocks() * 512 <= 64 << 10);
}

#[tokio::test]
async fn a_snapshot_has_its_tags_and_totals() {
    let fixture = Fixture::new();
    fixture.write("file", "12345");
    let start = SystemTime::now();
    let tags = ["claim=a".to_owned(), "namespace=b".to_owned()];
    let backup = fixture.repository().begin_backup(&fixture.volume, &fixture.disk, &tags).await.unwrap();
    assert_eq!(fixture.bytes(FileKind::Snapshot), 0);
    let snapshot = backup.finish(Vec::new()).await.unwrap();
    assert_eq!((&snapshot.tags[..], snapshot.bytes, snapshot.files), (&tags[..], 5, 1));
    assert!((start..SystemTime::now()).contains(&snapshot.time));

    let occupied = fixture.repository().restore(snapshot.id, &fixture.volume, OnDamage::Fail).await.unwrap_err();
    assert!(occupied.to_string().contains("not empty"), "{occupied}");
    let missing = fixture.repository().restore(Id::of(b""), &fixture.empty_directory(), OnDamage::Fail).await;
    assert!(matches!(missing, Err(Error::NoSnapshot(_))), "{missing:?}");
}

#[tokio::test]
async fn a_later_backup_uploads_the_changes_and_misses_none() {
    let fixture = Fixture::new();
    let path = |name: &str| fixture.volume.join(name);
    fixture.write("large", noise(1, 8 * MIB));
    fixture.write("backdated", "old");
    // Files that are written within one tick of the clock differ only in their inodes.
    for name in ["left", "right"] {
        fs::create_dir(path(name)).unwrap();
    }
    for number in 0..10 {
        fixture.write(&format!("left/{number}"), "l");
        fixture.write(&format!("right/{number}"), "r");
    }
    set_mtime(&path("backdated"), 1, 0);
    settle().await;
    fixture.back_up().await;
    let first = fixture.bytes(FileKind::Pack);
    fixture.back_up().await;
    assert!(fixture.bytes(FileKind::Pack) - first < 10_000);

    File::options().write(true).open(path("large")).unwrap().write_all_at(b"changed", 3 * MIB as u64).unwrap();
    fixture.write("backdated", "new");
    set_mtime(&path("backdated"), 1, 0);
    for (from, to) in [("left", "spare"), ("right", "left"), ("spare", "right")] {
        fs::rename(path(from), path(to)).unwrap();
    }
    let snapshot = fixture.back_up().await;
    assert!(fixture.bytes(FileKind::Pack) - first < MIB as u64);
    assert_same(&fixture.restore(&snapshot).await, &describe(&fixture.volume));
}

#[tokio::test]
async fn a_later_backup_has_the_attributes_of_unchanged_files_and_the_new_ones_of_others() {
    let fixture = Fixture::new();
    let path = |name: &str| fixture.volume.join(name);
    let set_xattr =
        |name, value: &[u8]| rustix::fs::setxattr(path(name), "user.a", value, XattrFlags::empty()).unwrap();
    for name in ["idle", "linked", "mode", "owner", "removed", "replaced", "xattr"] {
        fixture.write(name, name);
        set_xattr(name, b"old");
    }
    // More than the archiver takes in one batch.
    fs::create_dir(path("many")).unwrap();
    (0..600).for_each(|number| fixture.write(&format!("many/{number}"), noise(number * 2, number as usize)));
    settle().await;
    fixture.back_up().await;

    fs::hard_link(path("linked"), path("link")).unwrap();
    fs::set_permissions(path("mode"), fs::Permissions::from_mode(0o400)).unwrap();
    chown(path("owner"), Some(5), None).unwrap();
    fs::remove_file(path("removed")).unwrap();
    fs::remove_file(path("replaced")).unwrap();
    fs::create_dir(path("replaced")).unwrap();
    set_xattr("xattr", b"new");
    set_xattr("many", b"new");
    // Else the changed files would be read just because they are recent.
    settle().await;
    let snapshot = fixture.back_up().await;
    assert_eq!(snapshot.files, 606);
    assert_same(&fixture.restore_with_restic(&snapshot), &describe(&fixture.volume));
    fixture.restic(&["check", "--read-data"]);
}

#[tokio::test]
async fn an_attribute_that_the_file_system_does_not_support_is_left_out_and_named() {
    let source = Fixture::new();
    let target = Fixture::on_ramfs();
    source.write("file", "content");
    for path in [source.volume.join("file"), source.volume.clone()] {
        rustix::fs::setxattr(path, "trusted.origin", b"here", XattrFlags::empty()).unwrap();
    }
    let snapshot = source.back_up().await;
    assert_eq!(
        source.repository().restore(snapshot.id, &target.volume, OnDamage::Fail).await.unwrap().unsupported_xattrs,
        ["trusted.origin"]
    );
    assert_eq!(fs::read(target.volume.join("file")).unwrap(), b"content");
    let [before, after] = [&source, &target].map(|fixture| fs::metadata(fixture.volume.join("file")).unwrap());
    assert_eq!((after.mode(), after.mtime()), (before.mode(), before.mtime()));
}
