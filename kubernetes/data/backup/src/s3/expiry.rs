//! Deletes from the bucket by age alone, whatever has become of the directory.
//!
//! All times are the bucket's, and "now" is this series' last upload, so no server's clock matters. A backup goes only
//! when one that replaces it has been in the bucket for the whole retention. The last restorable state therefore stays,
//! and so does a timeline that was abandoned after a long pause.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use offline::backup::{
    archive::CHAIN_MANIFEST,
    base::{MANIFEST, SHARED},
    manifest::BaseManifest,
};
use target::{
    keys,
    s3::{Listed, Objects, is_archived},
    series::{INFO_FILE, Info},
};

use super::uploaded::{InChain, UploadedSeries, group, piece_name};

pub struct Retention<'a> {
    /// How long each moment stays restorable.
    pub age: Duration,
    /// The cluster whose ended series may go. None while this server may be behind them.
    pub cluster: Option<&'a str>,
}

/// Deletes what has expired of the series `own`, and the ended series of its cluster. The files in `present` are in the
/// directory, and stay.
pub async fn run(
    bucket: &impl Objects,
    listing: &[Listed],
    own: &str,
    stored: &mut UploadedSeries,
    present: &BTreeSet<String>,
    retention: &Retention<'_>,
) -> anyhow::Result<()> {
    let Some(now) = stored.modified.values().max() else { return Ok(()) };
    let cutoff = now - retention.age.as_secs() as i64;
    let old = [replaced(stored, present, cutoff), old_keys(stored, present, cutoff)].concat();
    delete(bucket, own, stored, old).await?;
    let unused = unused_shared_files(bucket, own, stored, present, cutoff).await?;
    delete(bucket, own, stored, unused).await?;

    let replaces_others = settled_bases(stored, cutoff).next().is_some();
    let Some(cluster) = retention.cluster.filter(|_| replaces_others) else { return Ok(()) };
    for (name, mut other) in group(listing) {
        if name == own || other.modified.values().any(|time| *time > cutoff) || !other.files.contains_key(INFO_FILE) {
            continue;
        }
        let info = match bucket.get(&piece_name(name, INFO_FILE, 0)).await {
            Err(error) if is_archived(&error) => continue,
            info => Info::parse(&info?),
        };
        if info.is_ok_and(|info| info.cluster == cluster) {
            tracing::info!(series = name, "removing old backups from S3");
            let files = other.files.keys().cloned().collect();
            delete(bucket, name, &mut other, files).await?;
        }
    }
    Ok(())
}

/// The manifests of the full backups that were in the bucket by `cutoff`, with their times.
fn settled_bases(stored: &UploadedSeries, cutoff: i64) -> impl Iterator<Item = (InChain<'_>, i64)> {
    let settled = stored.modified.iter().filter(move |(file, time)| is_base_manifest(file) && **time <= cutoff);
    settled.filter_map(|(file, time)| Some((InChain::parse(file)?, *time)))
}

fn is_base_manifest(file: &str) -> bool {
    file.rsplit('/').next() == Some(MANIFEST)
}

/// The files of chains that only moments before `cutoff` need.
fn replaced(stored: &UploadedSeries, present: &BTreeSet<String>, cutoff: i64) -> Vec<String> {
    let mut chains = BTreeMap::<&str, Vec<(&String, InChain<'_>)>>::new();
    for (name, file) in stored.files.keys().filter_map(|name| Some((name, InChain::parse(name)?))) {
        chains.entry(file.dir).or_default().push((name, file));
    }
    let settled: Vec<_> = settled_bases(stored, cutoff).collect();
    let mut old = Vec::new();
    for (dir, files) in chains {
        // A file that was uploaded after the listing has no time yet.
        let written = files.iter().map(|(name, file)| (*stored.modified.get(*name).unwrap_or(&i64::MAX), file.number));
        let end = written.max();
        let is_replaced = settled.iter().any(|(base, time)| Some((*time, base.number)) > end)
            && !files.iter().any(|(name, _)| present.contains(*name));
        let base = settled.iter().filter(|(base, _)| base.dir == dir).filter_map(|(base, _)| base.base()).max();
        let firsts = files.iter().filter_map(|(_, file)| file.segment());
        let segment = firsts.filter(|first| base.is_some_and(|base| *first <= base + 1)).max();
        let is_before = |index: Option<u64>, oldest_kept: Option<u64>| index.is_some() && index < oldest_kept;
        let is_old =
            |file: &InChain<'_>| is_replaced || is_before(file.base(), base) || is_before(file.segment(), segment);
        let files = files.iter().filter(|(name, file)| is_old(file) && !present.contains(*name));
        old.extend(files.map(|(name, _)| (*name).clone()));
    }
    old
}

fn old_keys(stored: &UploadedSeries, present: &BTreeSet<String>, cutoff: i64) -> Vec<String> {
    let versions = stored.modified.iter().rev().filter(|(file, time)| keys::is_name(file) && **time <= cutoff);
    versions.skip(keys::VERSIONS).map(|(file, _)| file.clone()).filter(|file| !present.contains(file)).collect()
}

/// The shared files that no full backup names. A manifest that cannot be read may name any, so it is an error.
async fn unused_shared_files(
    bucket: &impl Objects,
    own: &str,
    stored: &UploadedSeries,
    present: &BTreeSet<String>,
    cutoff: i64,
) -> anyhow::Result<Vec<String>> {
    let is_shared = |file: &str| file.split('/').nth(2) == Some(SHARED);
    let old = stored.modified.iter().filter(|(file, time)| is_shared(file) && **time <= cutoff);
    let mut unused: BTreeSet<String> =
        old.map(|(file, _)| file.clone()).filter(|file| !present.contains(file)).collect();
    for (name, pieces) in &stored.files {
        // The shared files of the directory's full backups are in the directory too.
        let is_needed = !unused.is_empty() && is_base_manifest(name) && !present.contains(name);
        let Some(base) = InChain::parse(name).filter(|_| is_needed) else { continue };
        let mut json = Vec::new();
        for offset in pieces.keys() {
            json.extend_from_slice(&bucket.get(&piece_name(own, name, *offset)).await?);
        }
        for file in serde_json::from_slice::<BaseManifest>(&json)?.files {
            unused.remove(&format!("{}/{SHARED}/{}.sst", base.member, file.sha256));
        }
    }
    Ok(unused.into_iter().collect())
}

/// Once the keys are sealed, their plain versions go at once.
pub async fn delete_plain_keys(
    bucket: &impl Objects,
    own: &str,
    stored: &mut UploadedSeries,
    present: &BTreeSet<String>,
) -> anyhow::Result<()> {
    let mut plain = Vec::new();
    for file in stored.files.keys() {
        if keys::is_name(file)
            && !present.contains(file)
            && keys::is_plain(&bucket.get(&piece_name(own, file, 0)).await?)
        {
            plain.push(file.clone());
        }
    }
    delete(bucket, own, stored, plain).await
}

/// Deletes in an order that can be interrupted: a full backup before its files, and a log from its start.
async fn delete(
    bucket: &impl Objects,
    series: &str,
    stored: &mut UploadedSeries,
    mut files: Vec<String>,
) -> anyhow::Result<()> {
    files.sort_by_key(|file| (file == INFO_FILE, file.ends_with(CHAIN_MANIFEST), !is_base_manifest(file)));
    for file in files {
        stored.delete(bucket, series, &file).await?;
    }
    Ok(())
}
