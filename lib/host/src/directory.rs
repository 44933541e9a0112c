//! Polls a directory into which people put files. A watch would miss links, new mounts and network file systems.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use crate::failures::Tracker;

pub const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// This also ends loops of links.
const MAX_DEPTH: usize = 8;

/// What tells one version of a file from the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The time of the last modification, in nanoseconds since 1970.
    pub modified: i64,
    size: u64,
    inode: u64,
}

pub type Listing = BTreeMap<PathBuf, Version>;

/// Whether only root can write to a file or directory.
pub fn is_roots_alone(found: &fs::Metadata) -> bool {
    let others = if found.gid() == 0 { 0o002 } else { 0o022 };
    found.uid() == 0 && found.mode() & others == 0
}

/// The regular files with one of these extensions, also in subdirectories. Hidden files and editors' backups are left
/// out, and a missing directory is empty.
///
/// The files' content runs with all privileges. So what another user can write is left out too, with a message each.
pub fn list(directory: &Path, extensions: &[&str]) -> anyhow::Result<(Listing, Vec<String>)> {
    let mut listing = Listing::new();
    let mut refused = Vec::new();
    let mut pending = vec![(directory.to_owned(), 0)];
    while let Some((path, depth)) = pending.pop() {
        let shown = || path.display().to_string();
        let found = match fs::metadata(&path) {
            Err(error) if depth > 0 || error.kind() == io::ErrorKind::NotFound => continue,
            found => found.with_context(shown)?,
        };
        let has_extension = |known: &&str| path.extension().is_some_and(|end| end.eq_ignore_ascii_case(known));
        let is_file = depth > 0 && found.is_file() && extensions.iter().any(has_extension);
        let is_directory = depth == 0 || found.is_dir() && depth <= MAX_DEPTH;
        if (is_file || is_directory) && !is_roots_alone(&found) {
            refused.push(format!("{} is ignored, since other users can write to it: chown root, chmod go-w", shown()));
        } else if is_file {
            let modified = found.mtime().saturating_mul(1_000_000_000).saturating_add(found.mtime_nsec());
            listing.insert(path, Version { modified, size: found.len(), inode: found.ino() });
        } else if is_directory {
            for entry in fs::read_dir(&path).with_context(shown)? {
                let entry = entry.with_context(shown)?;
                if !entry.file_name().as_encoded_bytes().starts_with(b".") {
                    pending.push((entry.path(), depth + 1));
                }
            }
        }
    }
    Ok((listing, refused))
}

/// Returns a function that calls [`list`], and logs each of its messages once. They are failures of `part`.
pub fn poller(part: &'static str, directory: &Path, extensions: &[&str]) -> impl FnMut() -> anyhow::Result<Listing> {
    let mut logged = Vec::new();
    let tracker = Tracker::new(part);
    move || {
        let (listing, refused) = list(directory, extensions)?;
        refused.iter().filter(|message| !logged.contains(*message)).for_each(|message| tracing::error!("{message}"));
        tracker.set(refused.clone());
        logged = refused;
        Ok(listing)
    }
}
