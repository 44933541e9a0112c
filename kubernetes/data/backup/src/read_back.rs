//! Reads a series back: all of it in the directory, and a share of its copy in the bucket.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    path::Path,
};

use offline::{backup::verify::verify, import::Progress};
use target::{
    keys,
    s3::{Objects, is_archived},
};
use tokio_util::sync::CancellationToken;

use crate::s3::mirror::Piece;

/// In this many days all objects in the bucket are read.
pub const CYCLE_DAYS: u64 = 7;

/// Returns the first damage. It blocks.
pub fn in_directory(series: &Path, stop: CancellationToken) -> anyhow::Result<Option<String>> {
    if let Some(Err(error)) = keys::versions(series)?.last().map(|newest| keys::is_sealed(newest)) {
        return Ok(Some(format!("{error:#}")));
    }
    let progress = Progress::in_silence(stop);
    let first = verify(series, &progress)?.problems;
    if first.is_empty() {
        return Ok(None);
    }
    // What the store has completed or removed during a pass looks like damage, but only once.
    Ok(verify(series, &progress)?.problems.into_iter().find(|problem| first.contains(problem)))
}

/// Compares the pieces whose turn it is on `day` with the directory, and returns the first damage.
pub async fn in_bucket(bucket: &impl Objects, pieces: &[Piece], day: u64) -> anyhow::Result<Option<String>> {
    for piece in pieces {
        let mut hasher = DefaultHasher::new();
        piece.object.hash(&mut hasher);
        if hasher.finish() % CYCLE_DAYS == day % CYCLE_DAYS
            && let Some(original) = piece.original().await?
        {
            let uploaded = match bucket.get(&piece.object).await {
                Err(error) if is_archived(&error) => continue,
                uploaded => uploaded?,
            };
            // The last piece of a log may have grown since.
            if !uploaded.starts_with(&original) {
                return Ok(Some(format!("{} differs from what was uploaded", piece.object)));
            }
        }
    }
    Ok(None)
}
