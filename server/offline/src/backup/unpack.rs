//! Makes a store from a full backup. If that is damaged, an earlier one of the same span takes its place, since the log
//! leads from there to the same states.

use std::{
    fs::{self, File},
    io::Write as _,
    path::Path,
    sync::Arc,
};

use storage::{Observer, Options, StorageError, Store};

use super::{
    BackupError,
    catalog::{Base, Choice},
    error::At as _,
    file::{path_of, read_file},
};
use crate::import::Progress;

const CACHE_BYTES: usize = 64 << 20;

/// The caller's part in replacing a damaged full backup.
pub trait Fallback {
    /// Reports the `damage`, and makes the files of `next` available if they are not on this machine.
    ///
    /// # Errors
    /// If the files cannot be had. That ends the work.
    fn switch(&self, damage: &BackupError, next: &Choice<'_>) -> Result<(), BackupError>;
}

/// Says which full backup replaces a damaged one.
#[must_use]
pub fn describe_switch(damage: &BackupError, next: &Base) -> String {
    let point = next.point();
    format!(
        "a full backup is damaged, so that of revision {} ({}) and the log are used instead: {damage}",
        point.revision, point.time
    )
}

/// Says that a full backup with a [bypassed](super::catalog::Catalog::is_bypassed) problem is left out.
#[must_use]
pub fn describe_bypassed(problem: &BackupError) -> String {
    format!("a full backup is damaged, so the other full backups and the log are used instead: {problem}")
}

/// Makes a store in `dir` from the chosen full backup, or from the last intact one before it. If there is none, the
/// inner error is the damage in the earliest, and nothing is left behind.
pub(super) fn open(
    dir: &Path,
    choice: &Choice<'_>,
    fallback: &dyn Fallback,
    observer: Arc<dyn Observer>,
    progress: &Progress,
) -> Result<Result<Store, BackupError>, BackupError> {
    let checkpoint = dir.with_extension("checkpoint");
    let mut choice = *choice;
    while let Err(error) = copy_and_verify(&choice, &checkpoint, progress) {
        if !is_damage(&error, &checkpoint) {
            return Err(error);
        }
        progress.end();
        fs::remove_dir_all(&checkpoint).at(&checkpoint)?;
        let Some(earlier) = choice.earlier() else { return Ok(Err(error)) };
        fallback.switch(&error, &earlier)?;
        choice = earlier;
    }
    let store = Store::open(dir, Options { observer, cache_bytes: CACHE_BYTES })?;
    let index = store.install_checkpoint(&checkpoint)?.index;
    let revision = store.revision();
    if (index, revision) != (choice.base.manifest.applied_index, choice.base.manifest.revision) {
        let detail = format!("the store in it stands at entry {index} and revision {revision}");
        return Err(BackupError::damaged(&choice.base.dir, 0, detail));
    }
    Ok(Ok(store))
}

/// Whether the backup is at fault, and not the disk of the `checkpoint` that it is copied to.
fn is_damage(error: &BackupError, checkpoint: &Path) -> bool {
    match error {
        BackupError::Damaged { .. } => true,
        BackupError::Io { path, .. } => !path.starts_with(checkpoint),
        _ => false,
    }
}

fn copy_and_verify(choice: &Choice<'_>, to: &Path, progress: &Progress) -> Result<(), BackupError> {
    let base = choice.base;
    progress.begin("copying the backup", base.manifest.bytes());
    fs::create_dir(to).at(to)?;
    let mut done = 0;
    for file in &base.manifest.files {
        // The manifest may come from a bucket that others can write to.
        if Path::new(&file.name).file_name().is_none_or(|name| name != file.name.as_str()) {
            return Err(BackupError::damaged(&base.dir, 0, format!("{:?} is not a file name", file.name)));
        }
        let target = to.join(&file.name);
        let mut copy = File::create_new(&target).at(&target)?;
        read_file(&path_of(&choice.member.dir, &base.dir, file), file, |block| {
            copy.write_all(block).at(&target)?;
            done += block.len() as u64;
            Ok(progress.at(done)?)
        })?;
        copy.sync_all().at(&target)?;
    }
    // Releases up to 0.4.0 backed up a damaged table as it was, so it may match its manifest.
    progress.wait("checking the backup");
    match storage::verify_checkpoint(to, &|| progress.check().is_ok()) {
        Err(StorageError::Damaged { detail, .. }) => Err(BackupError::damaged(&base.dir, 0, detail)),
        verified => {
            verified?;
            Ok(progress.check()?)
        }
    }
}
