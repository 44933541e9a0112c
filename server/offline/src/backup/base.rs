//! A full backup: a copy of a checkpoint of the store.
//!
//! ```text
//! chain-0000000003/base-00000000000000000119/              after entry 119
//!   CURRENT, MANIFEST-000005, OPTIONS-000007, 000009.sst   the checkpoint's files
//!   manifest.json                                          written last; then the folder gets its name
//! ```
//!
//! A full backup shares no blocks with the store or with another full backup, so one bad block damages only one of them.

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
};

use ring::digest::{Context, SHA256};
use storage::{Checkpoint, Store};
use tokio_util::sync::CancellationToken;

use super::{
    BackupError, Time,
    archive::{BASE, chains, partials},
    error::{At as _, sync_dir},
    file::{path_of, read_file},
    manifest::{BLOCK_BYTES, BackupFile, BaseManifest, FORMAT, partial_path, read_json, write_json},
    segment::ChainId,
};

pub const MANIFEST: &str = "manifest.json";
/// The folder in which the full backups of releases up to 0.4.0 share their tables.
pub const SHARED: &str = "files";

/// Whose backup it is.
#[derive(Debug, Clone)]
pub struct Owner {
    pub cluster: u64,
    pub member: u64,
    pub name: String,
}

/// Where a full backup goes.
pub struct Place<'a> {
    /// All of the member's.
    pub member_dir: &'a Path,
    pub chain_dir: &'a Path,
    pub chain: ChainId,
    /// Ends the work before it is done.
    pub stop: &'a CancellationToken,
}

pub fn base_name(applied_index: u64) -> String {
    format!("{BASE}{applied_index:020}")
}

pub fn shared_path(member_dir: &Path, sha256: &str) -> PathBuf {
    member_dir.join(SHARED).join(format!("{sha256}.sst"))
}

/// Takes a full backup. `checkpoint` is a path on the store's file system; nothing is left there.
///
/// # Errors
/// Those of the file systems, and damage in the store: a copy of that would displace an intact backup.
pub fn take(store: &Store, owner: &Owner, place: &Place<'_>, checkpoint: &Path) -> Result<BaseManifest, BackupError> {
    remove(checkpoint)?;
    let state = store.checkpoint(checkpoint)?;
    let taken = keep(state, owner, place, checkpoint);
    remove(checkpoint)?;
    taken
}

/// Frees the space of the full backups that a crash has interrupted.
pub fn remove_unfinished(member_dir: &Path) -> Result<(), BackupError> {
    for (_, chain_dir) in chains(member_dir)? {
        partials(&chain_dir, BASE)?.iter().try_for_each(|dir| remove(dir))?;
    }
    Ok(())
}

fn remove(dir: &Path) -> Result<(), BackupError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).at(dir),
        _ => Ok(()),
    }
}

fn keep(state: Checkpoint, owner: &Owner, place: &Place<'_>, checkpoint: &Path) -> Result<BaseManifest, BackupError> {
    let time = Time::now();
    storage::verify_checkpoint(checkpoint, &|| !place.stop.is_cancelled())?;
    let dir = place.chain_dir.join(base_name(state.applied.index));
    match read_intact(&dir, place) {
        // Nothing has been applied since then.
        Ok(Some(manifest)) => return Ok(manifest),
        Ok(None) => {}
        Err(error) => {
            check_running(place.stop)?;
            tracing::warn!(%error, "the newest full backup is damaged, and is taken again");
        }
    }
    let partial = partial_path(&dir);
    remove(&partial)?;
    let taken = copy_all(checkpoint, &partial, place.stop).and_then(|files| {
        let manifest = BaseManifest {
            format: FORMAT,
            chain: place.chain,
            cluster: owner.cluster,
            member: owner.member,
            name: owner.name.clone(),
            pintle_version: env!("CARGO_PKG_VERSION").into(),
            applied_index: state.applied.index,
            applied_term: state.applied.term,
            revision: state.revision,
            compacted_revision: state.compacted,
            time,
            files,
        };
        write_json(&partial.join(MANIFEST), &manifest)?;
        remove(&dir)?;
        fs::rename(&partial, &dir).at(&dir)?;
        sync_dir(place.chain_dir)?;
        Ok(manifest)
    });
    if taken.is_err() {
        // The failure itself is what is told; an empty disk is better than a full one.
        let _ = fs::remove_dir_all(&partial);
    }
    taken
}

/// The manifest of the full backup in `dir`, if there is one, after all its files have been verified.
fn read_intact(dir: &Path, place: &Place<'_>) -> Result<Option<BaseManifest>, BackupError> {
    let manifest = read_json::<BaseManifest>(&dir.join(MANIFEST))?;
    for file in manifest.iter().flat_map(|manifest| &manifest.files) {
        read_file(&path_of(place.member_dir, dir, file), file, |_| check_running(place.stop))?;
    }
    Ok(manifest)
}

fn check_running(stop: &CancellationToken) -> Result<(), BackupError> {
    if stop.is_cancelled() {
        return Err(BackupError::Refused("the member stops before the backup is done".into()));
    }
    Ok(())
}

/// Returns the files in the order of their names.
fn copy_all(checkpoint: &Path, to: &Path, stop: &CancellationToken) -> Result<Vec<BackupFile>, BackupError> {
    fs::create_dir(to).at(to)?;
    let mut files = Vec::new();
    for entry in fs::read_dir(checkpoint).at(checkpoint)? {
        let entry = entry.at(checkpoint)?;
        files.push(copy(&entry.path(), &to.join(entry.file_name()), stop)?);
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

/// Copies a file and describes it. The copy is durable when it returns, but for its name.
pub(super) fn copy(from: &Path, to: &Path, stop: &CancellationToken) -> Result<BackupFile, BackupError> {
    let copied = copy_blocks(from, to, stop);
    if copied.is_err() {
        // The failure itself is what is told; an empty disk is better than a full one.
        let _ = fs::remove_file(to);
    }
    copied
}

/// It reads and writes, because `fs::copy` and `io::copy` make reflinks on XFS and btrfs, which share their blocks.
fn copy_blocks(from: &Path, to: &Path, stop: &CancellationToken) -> Result<BackupFile, BackupError> {
    let mut source = File::open(from).at(from)?;
    let mut target = File::create(to).at(to)?;
    let mut sha256 = Context::new(&SHA256);
    let mut blocks = String::new();
    let mut bytes = 0;
    let mut block = Vec::with_capacity(BLOCK_BYTES as usize);
    loop {
        check_running(stop)?;
        block.clear();
        (&mut source).take(BLOCK_BYTES).read_to_end(&mut block).at(from)?;
        if block.is_empty() {
            break;
        }
        sha256.update(&block);
        blocks.push_str(&format!("{:08x}", crc32c::crc32c(&block)));
        bytes += block.len() as u64;
        target.write_all(&block).at(to)?;
    }
    target.sync_all().at(to)?;
    let sha256 = hex::encode(sha256.finish());
    Ok(BackupFile { name: name_of(from)?, is_shared: false, bytes, sha256, blocks, inode: 0, modified_ns: 0 })
}

fn name_of(path: &Path) -> Result<String, BackupError> {
    let name = path.file_name().and_then(|name| name.to_str());
    name.map(String::from).ok_or_else(|| BackupError::damaged(path, 0, "the file's name is no text"))
}
