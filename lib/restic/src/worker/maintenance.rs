//! Lists, prunes and checks snapshots.

use std::time::{Duration, SystemTime};

use rayon::prelude::*;
use rustic_core::{CheckOptions, PruneOptions, jiff::Span, repofile::SnapshotFile};

use super::{
    backend::{Backend, damaged, one_line},
    index,
    keys::Open,
    parent,
};
use crate::{
    error::Error,
    protocol::Request,
    storage::{FileKind, Id},
    types::Snapshot,
};

pub fn read_snapshot(repository: &Open, id: Id) -> Result<SnapshotFile, Error> {
    repository.get_file::<SnapshotFile>(&id.0.into()).map_err(|error| {
        let exists = parent::list(FileKind::Snapshot).iter().any(|file| file.0 == id);
        if exists { damaged(error) } else { Error::NoSnapshot(id) }
    })
}

pub fn summarize(id: Id, file: &SnapshotFile) -> Snapshot {
    let summary = file.summary.clone().unwrap_or_default();
    let mut tags: Vec<_> = file.tags.iter().cloned().collect();
    tags.sort();
    Snapshot {
        id,
        time: SystemTime::from(file.time.timestamp()).max(SystemTime::UNIX_EPOCH),
        tags,
        bytes: summary.total_bytes_processed,
        files: summary.total_files_processed,
    }
}

/// All readable snapshots, in any order.
pub fn read_snapshots(repository: &Open) -> Result<Vec<(Id, SnapshotFile)>, Error> {
    (parent::list(FileKind::Snapshot).into_par_iter())
        .map(|(id, _)| read_snapshot(repository, id).map(|file| (id, file)))
        // One was forgotten after the listing, or is damaged, which must not hide the others.
        .filter(|snapshot| !matches!(snapshot, Err(Error::NoSnapshot(_) | Error::Damaged(_))))
        .collect()
}

pub fn snapshots(repository: &Open) -> Result<Vec<Snapshot>, Error> {
    let mut snapshots = Vec::from_iter(read_snapshots(repository)?.iter().map(|(id, file)| summarize(*id, file)));
    snapshots.sort_by_key(|snapshot| snapshot.time);
    Ok(snapshots)
}

pub fn prune(backend: &Backend, repository: &Open, forget: &[Id], delay: Duration) -> Result<(), Error> {
    for &id in forget {
        parent::request(Request::Remove(FileKind::Snapshot, id), &[]);
    }
    index::remove_lost(backend, repository)?;
    let delay = Span::try_from(delay).map_err(|error| Error::Failed(format!("the delay of pruning: {error}")))?;
    let options = PruneOptions::default().keep_pack(delay).keep_delete(delay).fast_repack(true);
    let plan = repository.prune_plan(&options).map_err(damaged)?;
    repository.prune(&options, plan).map_err(damaged)
}

pub fn check(repository: &Open, read_data: bool) -> Result<(), Error> {
    let results = repository.check(CheckOptions::default().read_data(read_data)).map_err(damaged)?;
    if results.is_ok().is_ok() {
        return Ok(());
    }
    // rustic does not export the type of the levels.
    let findings: Vec<_> = results.0.iter().filter(|(level, _)| format!("{level:?}") != "Warn").collect();
    let first: Vec<_> = findings.iter().take(3).map(|(_, finding)| one_line(&finding.to_string())).collect();
    Err(Error::Damaged(format!("{} ({} findings in all)", first.join("; "), findings.len())))
}
