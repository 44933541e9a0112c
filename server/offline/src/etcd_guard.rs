//! Files that make etcd refuse Pintle's directories.
//!
//! etcd takes a log directory without `*.wal` files for unused, and deletes it with all that is in it
//! (`server/storage/wal/wal.go`, `Create`). Every release from 3.4 on stops before that when:
//!
//! - `member/snap`, where it wants a directory, is a file. This guards a data directory.
//! - the log directory has a `*.wal` file and no log that it can read. This guards a separate `--wal-dir`, which etcd
//!   may be given with another data directory. Beside a log of etcd's the file is ignored, so the way back stays open.
//!
//! Earlier releases of Pintle ignore both files.

use std::{ffi::OsStr, fs, io, path::Path};

/// In `member/`.
pub(crate) const SNAP: &str = "snap";
/// Hidden, so that it stays when etcd's `*.wal` files are deleted after a take-over.
pub(crate) const WAL: &str = ".pintle.wal";

const TEXT: &str = "This directory is Pintle's. This file keeps etcd from starting here and deleting Pintle's log.\n";

/// Guards the directory `member` of a data directory. Durable when it returns.
pub fn guard_member(member: &Path) -> io::Result<()> {
    write(member, SNAP)
}

/// Guards a `--wal-dir`. Durable when it returns.
pub fn guard_wal_dir(wal_dir: &Path) -> io::Result<()> {
    write(wal_dir, WAL)
}

/// Whether there are files of etcd's log in `wal_dir`.
pub fn has_etcds_log(wal_dir: &Path) -> bool {
    let is_etcds = |name: &OsStr| name != WAL && Path::new(name).extension().is_some_and(|found| found == "wal");
    fs::read_dir(wal_dir).into_iter().flatten().flatten().any(|entry| is_etcds(&entry.file_name()))
}

/// Whether a directory that has only entries like this one counts as empty: a file system's root has `lost+found`.
pub fn is_no_data(name: &OsStr) -> bool {
    name == WAL || name == "lost+found"
}

/// Only the name matters, so a crash may leave the file empty.
fn write(dir: &Path, name: &str) -> io::Result<()> {
    let path = dir.join(name);
    if !path.is_file() {
        fs::write(&path, TEXT)?;
    }
    atomic_file::sync_directory(dir)
}
