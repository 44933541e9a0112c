//! The two passes of a backup: the [first](super::scan) over the live directory, and the [second](super::merge) over
//! what has changed between that and the capture. Only the last one's tree gets a snapshot.

use std::{
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rustic_core::{
    jiff::Zoned,
    repofile::{SnapshotFile, SnapshotSummary},
};

use super::{
    archiver::{Archived, Totals},
    backend::Backend,
    capture::Capture,
    files::{self, ROOT_NAME},
    keys::Open,
    listing::Listing,
    maintenance::{read_snapshot, read_snapshots, summarize},
    merge, scan,
    store::Store,
    walk::Walk,
};
use crate::{error::Error, storage::Id, types::Snapshot};

pub struct Backup {
    store: Store,
    directory: PathBuf,
    staging: OwnedFd,
    /// It lacks its tree and its summary.
    snapshot: SnapshotFile,
    start: Zoned,
    /// The top tree of the first pass, its totals, and what it has seen.
    root: Id,
    totals: Totals,
    listing: Listing,
    capture: Option<Capture>,
}

impl Backup {
    pub fn begin(
        backend: &Arc<Backend>,
        repository: &Open,
        directory: &Path,
        staging: &Path,
        tags: Vec<String>,
        parent: Option<Id>,
    ) -> Result<Self, Error> {
        let staging = files::open_root(staging)?;
        let mut snapshot = SnapshotFile::default();
        snapshot.paths.add(format!("/{ROOT_NAME}"));
        tags.into_iter().for_each(|tag| snapshot.tags.add(tag));
        let parent = find_parent(repository, parent, &snapshot)?;
        snapshot.parent = parent.map(|(id, _)| id.0.into());
        snapshot.parents = Vec::from_iter(snapshot.parent);
        let first_pass = || -> Result<_, Error> {
            let mut store = Store::load(backend, repository)?;
            let (archived, listing) = scan::run(&store, directory, parent.map(|(_, tree)| tree))?;
            store.confirm(archived.root, &archived.packs)?;
            Ok((store, archived, listing))
        };
        let (store, Archived { root, totals, .. }, listing) = match first_pass() {
            // A prune or a fault may have taken a pack meanwhile. With the present index, its blobs are stored again.
            Err(Error::Damaged(_)) => first_pass()?,
            passed => passed?,
        };
        let start = snapshot.time.clone();
        let directory = directory.to_owned();
        Ok(Self { store, directory, staging, snapshot, start, root, totals, listing, capture: None })
    }

    pub fn capture(&mut self, limit: Duration) -> Result<(), Error> {
        self.capture = None;
        self.capture = Some(Capture::take(&self.store.catalog, &self.directory, &self.staging, &self.listing, limit)?);
        Ok(())
    }

    pub fn is_unchanged(&mut self) -> Result<bool, Error> {
        let start = Zoned::now();
        let is_unchanged = Walk::new(&self.directory, &self.listing)?.next().transpose()?.is_none();
        if is_unchanged {
            self.snapshot.time = start;
        }
        Ok(is_unchanged)
    }

    pub fn finish(&mut self, is_captured: bool, tags: Vec<String>) -> Result<Snapshot, Error> {
        let mut snapshot = self.snapshot.clone();
        let mut last = Archived { root: self.root, totals: self.totals, packs: Vec::new() };
        self.listing = Listing::default();
        if let Some(capture) = self.capture.take().filter(|_| is_captured) {
            snapshot.time = capture.time.clone();
            if capture.has_changes {
                last = merge::run(&self.store, self.root, self.totals, &capture)?;
            }
        }
        self.store.confirm(last.root, &last.packs)?;
        snapshot.tree = last.root.0.into();
        snapshot.summary = Some(summary(&self.start, last.totals));
        tags.into_iter().for_each(|tag| snapshot.tags.add(tag));
        Ok(summarize(self.store.write_snapshot(&snapshot)?, &snapshot))
    }
}

/// The id and the top tree of the named snapshot, or else of the newest one of the same origin as `new`. A backup does
/// without one that is missing or damaged.
fn find_parent(repository: &Open, named: Option<Id>, new: &SnapshotFile) -> Result<Option<(Id, Id)>, Error> {
    let parent = match named {
        Some(id) => read_snapshot(repository, id).ok().map(|file| (id, file)),
        None => (read_snapshots(repository)?.into_iter())
            .filter(|(_, file)| (&file.hostname, &file.label, &file.paths) == (&new.hostname, &new.label, &new.paths))
            .max_by_key(|(_, file)| file.time.timestamp()),
    };
    Ok(parent.map(|(id, file)| (id, Id(*file.tree))))
}

fn summary(start: &Zoned, totals: Totals) -> SnapshotSummary {
    let mut summary = SnapshotSummary::default();
    summary.total_files_processed = totals.files;
    summary.total_bytes_processed = totals.bytes;
    summary.backup_start = start.clone();
    summary.backup_end = Zoned::now();
    summary.backup_duration = summary.backup_end.duration_since(start).as_secs_f64();
    summary.total_duration = summary.backup_duration;
    summary
}
