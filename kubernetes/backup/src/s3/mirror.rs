//! A series in a bucket: the upload that follows the directory, and the download of what a command needs.
//!
//! A file is stored in pieces, `NAME` and `NAME.at-OFFSET`, so that a growing log costs one small request per upload and
//! no file needs a multipart upload. A manifest is uploaded after what it describes, and deleted before it. A chain's
//! directory is named by the time at which it began, because its number repeats if the local directory is emptied.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use anyhow::Context as _;
use cluster_config::options::s3_location;
use offline::backup::{
    archive::{BASE, CHAIN, CHAIN_MANIFEST},
    base::MANIFEST,
    manifest::{ChainManifest, read_json},
};
use terminal::progress::Step;
use time::OffsetDateTime;
use tokio::task::spawn_blocking;

use super::{Bucket, Listed};
use crate::series::{self, INFO_FILE, Info};

const PIECE_MAX_BYTES: u64 = 8 << 20;
/// A smaller last piece is uploaded again with the new bytes, which bounds the number of objects.
const PIECE_MIN_BYTES: u64 = 256 << 10;
const OFFSET_MARK: &str = ".at-";
/// How often the bucket is listed, to notice lost objects and ended series.
const LIST_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// The files of a series in the bucket, each with the offsets and lengths of its pieces.
#[derive(Default)]
pub struct UploadedSeries(BTreeMap<String, BTreeMap<u64, u64>>);

fn piece_name(series: &str, file: &str, offset: u64) -> String {
    if offset == 0 { format!("{series}/{file}") } else { format!("{series}/{file}{OFFSET_MARK}{offset}") }
}

/// The name of the manifest that a log segment gets when it is complete.
fn manifest_of(file: &str) -> Option<String> {
    file.strip_suffix(".log").map(|stem| format!("{stem}.json"))
}

/// The series in a listing, by name.
pub fn group(objects: &[Listed]) -> BTreeMap<&str, UploadedSeries> {
    let mut all = BTreeMap::<&str, UploadedSeries>::new();
    for object in objects {
        let Some((name, piece)) = object.name.split_once('/').filter(|(name, _)| series::is_name(name)) else {
            continue;
        };
        let split = piece.rsplit_once(OFFSET_MARK).and_then(|(file, offset)| Some((file, offset.parse().ok()?)));
        let (file, offset) =
            split.filter(|(file, _)| file.split('/').all(s3_location::is_plain_name)).unwrap_or((piece, 0));
        all.entry(name).or_default().0.entry(file.to_owned()).or_default().insert(offset, object.bytes);
    }
    all
}

impl UploadedSeries {
    pub fn bytes(&self) -> u64 {
        self.0.values().flat_map(BTreeMap::values).sum()
    }

    /// Downloads what a catalog is read from: the manifests and the unfinished log segments. Complete segments become
    /// empty files until [`fetch`](Self::fetch) is called.
    pub async fn fetch_index(&self, bucket: &Bucket, dir: &Path) -> anyhow::Result<()> {
        for file in self.0.keys() {
            let is_open = manifest_of(file).map(|manifest| !self.0.contains_key(&manifest));
            if file.ends_with(".json") || is_open == Some(true) {
                self.download(bucket, dir, file).await?;
            } else if is_open == Some(false) {
                create(&dir.join(file))?;
            }
        }
        Ok(())
    }

    /// Downloads the wanted files that are not in `dir` yet.
    pub async fn fetch(&self, bucket: &Bucket, dir: &Path, is_wanted: impl Fn(&Path) -> bool) -> anyhow::Result<()> {
        let is_missing = |file: &String| {
            let path = dir.join(file);
            // The files of a full backup without a manifest are still being uploaded, or are being deleted.
            let is_stray = path.parent().is_some_and(|base| series::name(base).starts_with(BASE) && !base.exists());
            is_wanted(&path) && !is_stray && !path.metadata().is_ok_and(|found| found.len() > 0)
        };
        let missing: Vec<_> = self.0.iter().filter(|(file, _)| is_missing(file)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let total = missing.iter().flat_map(|(_, pieces)| pieces.values()).sum();
        let mut step = Step::with_bytes("Downloading the backup", total);
        for (file, pieces) in missing {
            self.download(bucket, dir, file).await?;
            step.add_bytes(pieces.values().sum());
        }
        Ok(())
    }

    /// A missing piece leaves a hole, which the file's checksums reveal.
    async fn download(&self, bucket: &Bucket, dir: &Path, file: &str) -> anyhow::Result<()> {
        let target = create(&dir.join(file))?;
        for &offset in self.0[file].keys() {
            let name = piece_name(series::name(dir), file, offset);
            target.write_all_at(&bucket.get(&name).await.context(name)?, offset)?;
        }
        Ok(())
    }

    /// Where the upload of a file of this size continues. None if it is whole.
    fn resume_at(&self, file: &str, bytes: u64) -> Option<u64> {
        let Some(pieces) = self.0.get(file) else { return Some(0) };
        let (mut last, mut end) = (0, 0);
        for (&offset, &length) in pieces {
            if offset <= end && offset + length > end {
                (last, end) = (offset, offset + length);
            }
        }
        (end < bytes).then_some(if end - last < PIECE_MIN_BYTES { last } else { end })
    }

    /// Deletes the pieces of a file, except those at the offsets in `kept`.
    async fn delete(&mut self, bucket: &Bucket, series: &str, file: &str, kept: &BTreeSet<u64>) -> anyhow::Result<()> {
        let mut pieces = self.0.remove(file).unwrap_or_default();
        for offset in pieces.keys().filter(|offset| !kept.contains(offset)) {
            bucket.delete(&piece_name(series, file, *offset)).await?;
        }
        pieces.retain(|offset, _| kept.contains(offset));
        self.0.extend((!pieces.is_empty()).then(|| (file.to_owned(), pieces)));
        Ok(())
    }

    /// Deletes all files but those that `stays` names.
    async fn retain(&mut self, bucket: &Bucket, series: &str, stays: impl Fn(&str) -> bool) -> anyhow::Result<()> {
        let mut files: Vec<String> = self.0.keys().filter(|file| !stays(file)).cloned().collect();
        files.sort_by_key(|file| std::cmp::Reverse(rank(file)));
        for file in files {
            self.delete(bucket, series, &file, &BTreeSet::new()).await?;
        }
        Ok(())
    }
}

fn create(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    File::create(path)
}

/// Files are uploaded in this order: each needs only those before it.
fn rank(file: &str) -> u8 {
    match file.rsplit_once('/').map(|(_, name)| name) {
        None if file == INFO_FILE => 0,
        None => 1,
        Some(CHAIN_MANIFEST) => 2,
        Some(name) if name.ends_with(".log") && name.starts_with("log-") => 3,
        Some(MANIFEST) => 6,
        Some(name) if name.ends_with(".json") => 4,
        Some(_) => 5,
    }
}

struct LocalFile {
    /// The name in the bucket.
    name: String,
    path: PathBuf,
    bytes: u64,
}

/// Lists the finished files below `dir`. Directories come first and in order, so that the files that a manifest or a log
/// entry needs, which were written before it, are in the list too.
fn scan(dir: &Path, prefix: &str, found: &mut Vec<LocalFile>) -> anyhow::Result<()> {
    let is_finished = |path: &PathBuf| path.extension().is_none_or(|end| end != "partial" && end != "new");
    for path in series::entries(dir)?.into_iter().filter(|path| is_finished(path) && path.is_dir()) {
        let mut name = series::name(&path).to_owned();
        if name.starts_with(CHAIN) {
            let Ok(Some(chain)) = read_json::<ChainManifest>(&path.join(CHAIN_MANIFEST)) else { continue };
            name = format!("{CHAIN}{}", chain.began.unix_ms);
        }
        scan(&path, &format!("{prefix}{name}/"), found)?;
    }
    for path in series::entries(dir)?.into_iter().filter(is_finished) {
        let name = format!("{prefix}{}", series::name(&path));
        if let Some(file) =
            path.metadata().ok().filter(|file| file.is_file() && name.split('/').all(s3_location::is_plain_name))
        {
            found.push(LocalFile { name, path, bytes: file.len() });
        }
    }
    Ok(())
}

/// Keeps a series in the bucket equal to its directory.
pub struct Mirror {
    dir: PathBuf,
    /// What the bucket holds, and when it was listed. None after a failure.
    known: Option<(UploadedSeries, Instant)>,
}

impl Mirror {
    pub fn new(dir: PathBuf) -> Self {
        Self { dir, known: None }
    }

    /// Uploads what is new, then deletes what is gone. Returns up to when the copy is complete.
    pub async fn update(
        &mut self,
        bucket: &Bucket,
        info: &Info,
        retention: Option<Duration>,
    ) -> anyhow::Result<Option<SystemTime>> {
        let (dir, own) = (self.dir.clone(), series::name(&self.dir));
        let (written, mut files) = spawn_blocking(move || {
            let (written, mut files) = (series::last_write(&dir), Vec::new());
            scan(&dir, "", &mut files).map(|()| (written, files))
        })
        .await??;
        let (mut stored, listed, listing) =
            match self.known.take().filter(|(_, listed)| listed.elapsed() < LIST_INTERVAL) {
                Some((stored, listed)) => (stored, listed, Vec::new()),
                None => {
                    let listing = bucket.list("").await?;
                    (group(&listing).remove(own).unwrap_or_default(), Instant::now(), listing)
                }
            };
        files.sort_by_key(|file| rank(&file.name));
        let names: BTreeSet<&str> = files.iter().map(|file| file.name.as_str()).collect();
        for file in &files {
            // After a crash the store may have cut a segment's end, so a complete one is uploaded anew, in large pieces.
            let is_completed =
                manifest_of(&file.name).is_some_and(|name| names.contains(&*name) && !stored.0.contains_key(&name));
            let Some(from) = (if is_completed { Some(0) } else { stored.resume_at(&file.name, file.bytes) }) else {
                continue;
            };
            let offsets: BTreeSet<u64> = (from..file.bytes.max(1)).step_by(PIECE_MAX_BYTES as usize).collect();
            for &offset in &offsets {
                let length = PIECE_MAX_BYTES.min(file.bytes - offset);
                let Some(bytes) = read(file.path.clone(), offset, length).await? else {
                    // The store has removed an old backup meanwhile. The next round sees the rest.
                    return Ok(None);
                };
                bucket.put(&piece_name(own, &file.name, offset), bytes).await?;
                stored.0.entry(file.name.clone()).or_default().insert(offset, length);
            }
            if is_completed {
                stored.delete(bucket, own, &file.name, &offsets).await?;
            }
        }
        // Nothing is deleted before the bucket has a whole backup to replace it.
        let written = written.filter(|_| names.iter().any(|name| name.starts_with("keys-")));
        if written.is_some() {
            stored.retain(bucket, own, |file| names.contains(file)).await?;
            if let Some(retention) = retention {
                expire(bucket, &listing, own, info, retention).await?;
            }
        }
        self.known = Some((stored, listed));
        Ok(written)
    }
}

/// None if the file is gone or has become shorter.
async fn read(path: PathBuf, offset: u64, length: u64) -> anyhow::Result<Option<Vec<u8>>> {
    spawn_blocking(move || {
        let mut bytes = vec![0; length as usize];
        match File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, offset)) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => Ok(None),
            read => read.map(|()| Some(bytes)).with_context(|| path.display().to_string()),
        }
    })
    .await?
}

/// Deletes the series of the same cluster that ended longer than `retention` ago.
async fn expire(
    bucket: &Bucket,
    listing: &[Listed],
    own: &str,
    info: &Info,
    retention: Duration,
) -> anyhow::Result<()> {
    let oldest = OffsetDateTime::now_utc() - retention;
    for (name, mut stored) in group(listing) {
        let is_recent = listing.iter().any(|object| object.name.starts_with(name) && object.modified > oldest);
        if name == own || is_recent || !stored.0.contains_key(INFO_FILE) {
            continue;
        }
        if Info::parse(&bucket.get(&piece_name(name, INFO_FILE, 0)).await?)
            .is_ok_and(|other| other.cluster == info.cluster)
        {
            tracing::info!(series = name, "removing old backups from S3");
            stored.retain(bucket, name, |_| false).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
