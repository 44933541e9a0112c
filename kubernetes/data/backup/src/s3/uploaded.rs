//! A series as it is stored in a bucket, and the download of what a command needs.
//!
//! The names are those of the directory, except that the bucket numbers the chains itself. A file is stored in pieces,
//! `NAME` and `NAME.at-OFFSET`, so that a growing log costs one small request per upload and no file needs a multipart
//! upload. A manifest is uploaded after what it describes, and deleted before it.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::Path,
};

use anyhow::Context as _;
use cluster_config::options::s3_location;
use offline::backup::archive::{BASE, CHAIN};
use target::{
    s3::{Listed, Objects},
    series,
};
use terminal::progress::Step;

const OFFSET_MARK: &str = ".at-";

#[derive(Default)]
pub struct UploadedSeries {
    /// The offsets and lengths of each file's pieces.
    pub(super) files: BTreeMap<String, BTreeMap<u64, u64>>,
    /// When each file was last written, as of the listing.
    pub(super) modified: BTreeMap<String, i64>,
}

/// The name of a file in a chain, `<cluster>/<member>/chain-<number>/<rest>`.
#[derive(Clone, Copy)]
pub(super) struct InChain<'a> {
    /// Up to the member.
    pub member: &'a str,
    /// Up to the chain's number.
    pub dir: &'a str,
    pub number: u64,
    pub rest: &'a str,
}

impl<'a> InChain<'a> {
    pub fn parse(file: &'a str) -> Option<Self> {
        let [_, _, chain, rest] = file.splitn(4, '/').collect::<Vec<_>>()[..] else { return None };
        let number = chain.strip_prefix(CHAIN)?.parse().ok()?;
        let dir = &file[..file.len() - rest.len() - 1];
        Some(Self { member: &dir[..dir.len() - chain.len() - 1], dir, number, rest })
    }

    /// The first entry of the segment that this file is, or describes.
    pub fn segment(&self) -> Option<u64> {
        self.rest.strip_prefix("log-")?.split_once('.')?.0.parse().ok()
    }

    /// The last entry in the full backup that this file belongs to.
    pub fn base(&self) -> Option<u64> {
        self.rest.strip_prefix(BASE)?.split_once('/')?.0.parse().ok()
    }
}

pub(super) fn piece_name(series: &str, file: &str, offset: u64) -> String {
    if offset == 0 { format!("{series}/{file}") } else { format!("{series}/{file}{OFFSET_MARK}{offset}") }
}

/// The name of the manifest that a log segment gets when it is complete.
pub(super) fn manifest_of(file: &str) -> Option<String> {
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
        let series = all.entry(name).or_default();
        series.files.entry(file.to_owned()).or_default().insert(offset, object.bytes);
        let modified = series.modified.entry(file.to_owned()).or_insert(object.modified);
        *modified = object.modified.max(*modified);
    }
    all
}

impl UploadedSeries {
    pub fn bytes(&self) -> u64 {
        self.files.values().flat_map(BTreeMap::values).sum()
    }

    /// Downloads what a catalog is read from: the manifests and the unfinished log segments. Complete segments become
    /// empty files until [`fetch`](Self::fetch) is called.
    pub async fn fetch_index(&self, bucket: &impl Objects, dir: &Path) -> anyhow::Result<()> {
        for file in self.files.keys() {
            // A full backup has files that end in `.log` too.
            let is_segment = InChain::parse(file).is_some_and(|file| file.segment().is_some());
            let is_open = manifest_of(file).filter(|_| is_segment).map(|manifest| !self.files.contains_key(&manifest));
            if file.ends_with(".json") || is_open == Some(true) {
                self.download(bucket, dir, file).await?;
            } else if is_open == Some(false) {
                create(&dir.join(file))?;
            }
        }
        Ok(())
    }

    /// Downloads the wanted files that are not in `dir` yet.
    pub async fn fetch(
        &self,
        bucket: &impl Objects,
        dir: &Path,
        is_wanted: impl Fn(&Path) -> bool,
    ) -> anyhow::Result<()> {
        let is_missing = |file: &String| {
            let path = dir.join(file);
            // The files of a full backup without a manifest are still being uploaded, or are being deleted.
            let is_stray = path.parent().is_some_and(|base| series::name(base).starts_with(BASE) && !base.exists());
            is_wanted(&path) && !is_stray && !path.metadata().is_ok_and(|found| found.len() > 0)
        };
        let missing: Vec<_> = self.files.iter().filter(|(file, _)| is_missing(file)).collect();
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
    pub(super) async fn download(&self, bucket: &impl Objects, dir: &Path, file: &str) -> anyhow::Result<()> {
        let target = create(&dir.join(file))?;
        for &offset in self.files[file].keys() {
            let name = piece_name(series::name(dir), file, offset);
            target.write_all_at(&bucket.get(&name).await.context(name)?, offset)?;
        }
        Ok(())
    }

    /// The offset of a file's last piece before any hole, and where that piece ends. None if the file is not there.
    pub(super) fn end(&self, file: &str) -> Option<(u64, u64)> {
        let pieces = self.files.get(file).filter(|pieces| pieces.contains_key(&0))?;
        let mut last = 0;
        let mut end = 0;
        for (&offset, &length) in pieces {
            if offset <= end && offset + length > end {
                (last, end) = (offset, offset + length);
            }
        }
        Some((last, end))
    }

    /// Deletes a file from its end, so that an interruption leaves no hole.
    pub(super) async fn delete(&mut self, bucket: &impl Objects, series: &str, file: &str) -> anyhow::Result<()> {
        self.modified.remove(file);
        for offset in self.files.remove(file).unwrap_or_default().into_keys().rev() {
            bucket.delete(&piece_name(series, file, offset)).await?;
        }
        Ok(())
    }
}

fn create(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    File::create(path)
}
