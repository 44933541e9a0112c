use std::{
    os::unix::fs::MetadataExt as _,
    time::{Duration, Instant},
};

use super::{
    backups::{DAY, compressed_path, is_timestamp, timestamp},
    *,
};

const MODE: u32 = 0o600;
/// Two of these do not fit into one megabyte.
const LINE_BYTES: usize = 700 << 10;

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<String> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Waits for the thread that tidies the backups.
fn names_when(directory: &Path, is_done: impl Fn(&[String]) -> bool) -> Vec<String> {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let names = names(directory);
        if is_done(&names) {
            return names;
        }
        assert!(Instant::now() < deadline, "{names:?}");
        thread::sleep(Duration::from_millis(5));
    }
}

fn unpack(path: &Path) -> String {
    io::read_to_string(flate2::read::GzDecoder::new(File::open(path).unwrap())).unwrap()
}

/// Writes a line of each letter.
fn write_lines(path: &Path, rotation: Rotation, letters: &str) {
    let mut log = Log::open(path, MODE, rotation).unwrap();
    for letter in letters.bytes() {
        log.write_all(&vec![letter; LINE_BYTES]).unwrap();
    }
}

#[test]
fn a_full_log_is_renamed_with_a_timestamp() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app.log");
    let rotation = Rotation { megabytes: 1, ..Rotation::default() };
    write_lines(&path, rotation, "abc");
    let names = names(directory.path());
    let backups = Backups::of(&path, MODE, rotation);
    let are_backups: Vec<bool> = names.iter().map(|name| backups.timestamp_in(name.as_ref()).is_some()).collect();
    assert_eq!(are_backups, [true, true, false], "{names:?}");
    assert!(fs::read(&path).unwrap() == vec![b'c'; LINE_BYTES]);
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, MODE);
}

#[test]
fn an_existing_log_is_continued() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app.log");
    fs::write(&path, "before\n").unwrap();
    Log::open(&path, MODE, Rotation::default()).unwrap().write_all(b"after\n").unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), "before\nafter\n");
}

#[test]
fn the_oldest_backups_are_removed_after_a_rotation() {
    let directory = tempfile::tempdir().unwrap();
    write_lines(&directory.path().join("app.log"), Rotation { megabytes: 1, files: 2, ..Rotation::default() }, "abcde");
    let names = names_when(directory.path(), |names| names.len() == 3);
    let letters: Vec<u8> = names.iter().map(|name| fs::read(directory.path().join(name)).unwrap()[0]).collect();
    assert_eq!(letters, b"cde");
}

#[test]
fn a_rotated_log_is_compressed() {
    let directory = tempfile::tempdir().unwrap();
    let rotation = Rotation { megabytes: 1, is_compressed: true, ..Rotation::default() };
    write_lines(&directory.path().join("app.log"), rotation, "ab");
    let names = names_when(directory.path(), |names| matches!(names, [backup, _] if backup.ends_with(".log.gz")));
    let backup = directory.path().join(&names[0]);
    assert!(unpack(&backup) == "a".repeat(LINE_BYTES));
    assert_eq!(fs::metadata(backup).unwrap().mode() & 0o777, MODE);
}

#[test]
fn backups_that_are_too_old_or_too_many_are_removed_and_other_files_stay() {
    let directory = tempfile::tempdir().unwrap();
    let backups = |rotation| Backups::of(&directory.path().join("app.log"), MODE, rotation);
    let now = SystemTime::now();
    let paths = [1, 2, 3, 4].map(|days| backups(Rotation::default()).unused_path(now - DAY * days));
    for path in &paths {
        fs::write(path, "text").unwrap();
        fs::write(atomic_file::temporary_path(&compressed_path(path)), "interrupted").unwrap();
    }
    let other = directory.path().join("app-other.log");
    fs::write(&other, "not a backup").unwrap();
    let left = || Vec::from_iter(names(directory.path()).iter().map(|name| directory.path().join(name)));

    let by_age = Rotation { days: 3, is_compressed: true, ..Rotation::default() };
    backups(by_age).tidy(now + Duration::from_secs(1)).unwrap();
    assert_eq!(left(), [compressed_path(&paths[1]), compressed_path(&paths[0]), other.clone()]);
    assert_eq!(unpack(&compressed_path(&paths[0])), "text");

    backups(Rotation { files: 1, ..Rotation::default() }).tidy(now).unwrap();
    assert_eq!(left(), [compressed_path(&paths[0]), other]);
}

#[test]
fn names_hold_the_time_in_utc_or_in_local_time() {
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(1_795_259_671_483);
    assert_eq!(timestamp(time, false), "2026-11-21T11-14-31.483");
    assert!(is_timestamp(&timestamp(time, true)));
    assert!(!is_timestamp("2026-11-21T11-14-31"));
}
