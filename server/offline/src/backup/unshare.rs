//! Separates the full backups of releases up to 0.4.0 from the store. On the store's file system their tables are hard
//! links to the store's own, so one bad block would damage both.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path};

use tokio_util::sync::CancellationToken;

use super::{
    BackupError,
    base::{SHARED, copy},
    error::{At as _, sync_dir},
    manifest::partial_path,
    retention::shared_files,
    room,
};

/// Replaces each of a member's shared files that has another hard link by a copy. It can be interrupted and repeated.
///
/// # Errors
/// The first file that could not be copied. The others have been tried all the same.
pub fn run(member_dir: &Path, stop: &CancellationToken) -> Result<(), BackupError> {
    let mut result = Ok(());
    for path in shared_files(member_dir)? {
        if path.extension().is_some_and(|extension| extension == "sst") {
            result = result.and(replace_link(member_dir, &path, stop));
        }
    }
    result
}

fn replace_link(member_dir: &Path, path: &Path, stop: &CancellationToken) -> Result<(), BackupError> {
    let metadata = fs::metadata(path).at(path)?;
    if metadata.nlink() <= 1 {
        return Ok(());
    }
    room::check_reserve(member_dir, metadata.len())?;
    let partial = partial_path(path);
    copy(path, &partial, stop)?;
    fs::rename(&partial, path).at(path)?;
    sync_dir(&member_dir.join(SHARED))
}
