//! One bad block, in the store or in a full backup, and a disk that has no room for another copy.

use std::{collections::HashSet, os::unix::fs::MetadataExt as _};

use ring::digest::{SHA256, digest};
use storage::StorageError;

use super::*;
use crate::backup::{catalog::Catalog, history, restore::Warnings, unshare, verify::verify};

/// Full backups at the revisions 11, 21 and 31, and the log up to 36.
fn member(take: fn(&Member) -> PathBuf) -> (Member, [PathBuf; 3]) {
    let mut member = Member::new();
    member.chain();
    let bases = [(); 3].map(|()| {
        member.segment(10);
        take(&member)
    });
    member.segment(5);
    (member, bases)
}

/// Changes a byte of the first block in place, as a failing disk does.
fn flip(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    bytes[10] ^= 1;
    fs::write(path, bytes).unwrap();
}

fn tables(dir: &Path) -> Vec<PathBuf> {
    let tables: Vec<PathBuf> = files(dir).into_iter().filter(|path| is_table(path)).collect();
    assert!(!tables.is_empty());
    tables
}

fn flip_tables(dir: &Path) {
    for table in tables(dir) {
        flip(&table);
    }
}

fn problems(member: &Member) -> Vec<String> {
    verify(&member.backups(), &Progress::hidden()).unwrap().problems
}

#[test]
fn damage_in_the_store_reaches_no_backup() {
    let (mut member, _) = member(Member::base);
    flip_tables(&member.store_dir());
    assert_eq!(problems(&member), [""; 0]);
    assert_eq!(restore_to(&member.backups(), Goal::Newest).unwrap().revision, 36);

    // The log goes on, but a copy of the damage would displace an intact full backup.
    member.segment(1);
    let before = files(&member.backups());
    let error = member.try_base().unwrap_err();
    assert!(matches!(error, BackupError::Store(StorageError::Damaged { .. })), "{error}");
    assert_eq!(files(&member.backups()), before);
    assert_eq!(restore_to(&member.backups(), Goal::Newest).unwrap().revision, 37);
}

#[test]
fn the_hard_links_of_an_earlier_release_become_copies() {
    let (member, _) = member(Member::linked_base);
    let inodes =
        |dir: &Path| -> HashSet<u64> { files(dir).iter().map(|path| path.metadata().unwrap().ino()).collect() };
    assert!(!inodes(&member.backups()).is_disjoint(&inodes(&member.store_dir())));
    let names = files(&member.backups());
    let stopped = CancellationToken::new();
    stopped.cancel();
    unshare::run(&member.member_dir(), &stopped).unwrap_err();
    unshare::run(&member.member_dir(), &CancellationToken::new()).unwrap();
    assert_eq!(files(&member.backups()), names);
    flip_tables(&member.store_dir());
    assert_eq!(problems(&member), [""; 0]);
    assert_eq!(restore_to(&member.backups(), Goal::Revision(12)).unwrap().revision, 12);
}

#[test]
fn an_earlier_full_backup_replaces_one_with_any_file_damaged_or_missing() {
    let (member, [_, earlier, newest]) = member(Member::base);
    let all = files(&newest);
    let table = tables(&newest).remove(0);
    for path in all.iter().filter(|path| (!is_table(path) || **path == table) && path.metadata().unwrap().len() > 10) {
        let intact = fs::read(path).unwrap();
        let name = path.to_str().unwrap();
        for (goal, revision) in [(Goal::Newest, 36), (Goal::Revision(31), 31)] {
            if goal == Goal::Newest {
                flip(path);
            } else {
                fs::remove_file(path).unwrap();
            }
            let restored = restore_to(&member.backups(), goal).unwrap_or_else(|error| panic!("{name}: {error}"));
            assert_eq!((restored.revision, &restored.base), (revision, &earlier), "{name}");
            assert!(matches!(&restored.warnings[..], [only] if only.contains(name)), "{:?}", restored.warnings);
        }
        fs::write(path, intact).unwrap();
    }
}

#[test]
fn a_restore_goes_back_as_far_as_the_log_leads_to_the_same_state() {
    let (mut member, [first, second, third]) = member(Member::base);
    flip_tables(&third);
    flip_tables(&second);
    let restored = restore_to(&member.backups(), Goal::Newest).unwrap();
    assert_eq!((restored.revision, restored.base, restored.warnings.len()), (36, first, 2));

    // The log lacks the entries between two chains, so an older state must not pass for the newest.
    member.chain();
    let only = member.base();
    flip_tables(&only);
    assert!(matches!(restore_to(&member.backups(), Goal::Newest), Err(BackupError::Damaged { .. })));
    flip(&only.join(MANIFEST));
    assert!(matches!(restore_to(&member.backups(), Goal::Newest), Err(BackupError::Refused(_))));
}

#[test]
fn entries_with_a_later_time_than_their_full_backup_are_restored_without_it_too() {
    let mut member = Member::new();
    member.chain();
    member.base();
    // After a crash, entries get the time at which they are read from the Raft log.
    member.entry_ms = Time::now().unix_ms + 60_000;
    member.segment(10);
    let base = member.base();
    let goal = Goal::Time(Time::now());
    assert_eq!(restore_to(&member.backups(), goal).unwrap().revision, 11);
    flip_tables(&base);
    assert_eq!(restore_to(&member.backups(), goal).unwrap().revision, 11);
}

#[test]
fn a_table_that_an_earlier_release_backed_up_with_its_damage_is_noticed() {
    let (member, [_, earlier, newest]) = member(Member::base);
    flip_tables(&newest);
    let mut manifest: BaseManifest = read_json(&newest.join(MANIFEST)).unwrap().unwrap();
    for file in manifest.files.iter_mut().filter(|file| file.bytes > 0) {
        let bytes = fs::read(newest.join(&file.name)).unwrap();
        file.blocks = format!("{:08x}", crc32c::crc32c(&bytes));
        file.sha256 = hex::encode(digest(&SHA256, &bytes));
    }
    write_json(&newest.join(MANIFEST), &manifest).unwrap();
    assert_eq!(problems(&member), [""; 0]);
    assert_eq!(restore_to(&member.backups(), Goal::Newest).unwrap().base, earlier);
}

#[test]
fn a_history_begins_at_the_first_intact_full_backup() {
    let (member, [first, ..]) = member(Member::base);
    flip_tables(&first);
    let catalog = Catalog::read(&member.backups()).unwrap();
    let backups = &catalog.members[0];
    let chain = &backups.chains[0];
    let warnings = Warnings::default();
    let scratch = member.dir.path().join("scratch");
    let found = history::versions((backups, chain, &chain.spans()[0]), &warnings, b"k", &scratch, &Progress::hidden());
    let revisions: Vec<i64> = found.unwrap().iter().map(|version| version.revision).collect();
    assert_eq!(revisions, Vec::from_iter(21..=36));
    assert_eq!(warnings.0.into_inner().len(), 1);
}

#[test]
fn an_idle_store_replaces_its_damaged_full_backup() {
    let mut member = Member::new();
    member.chain();
    member.segment(10);
    let base = member.base();
    flip_tables(&base);
    assert_eq!(member.base(), base);
    assert_eq!(problems(&member), [""; 0]);
}

#[test]
fn the_oldest_full_backups_make_room_for_a_new_one_but_two_stay() {
    let (mut member, [oldest, ..]) = member(Member::base);
    member.segment(1);
    member.base();
    let chain = oldest.ancestors().find(|dir| dir.parent() == Some(&member.backups().join("1/2"))).unwrap();
    let number = crate::backup::archive::chains(chain.parent().unwrap()).unwrap()[0].0;
    let count = || crate::backup::archive::bases(chain).unwrap().len();
    for (room_below, left) in [(5, 4), (4, 3), (0, 2)] {
        let fits = || if count() < room_below { Ok(()) } else { Err(BackupError::Refused("full".into())) };
        let result = crate::backup::room::prune_until(chain.parent().unwrap(), number, fits);
        assert_eq!((result.is_ok(), count()), (room_below > 0, left));
    }
    assert!(!oldest.exists());
}
