//! The upload of a series. It only adds to the bucket: what vanishes from the directory stays until it [expires].
//!
//! Each chain in the bucket is a timeline with one history. A process continues one only after it has seen that the
//! timeline's end is part of its own chain. Otherwise, as after a rollback to a disk image, it copies its chain to a new
//! timeline, which has its parent's id in `chain.json`. So an ordinary restart costs a few requests and no space.
//!
//! ```text
//! chain-0000000001   full backup ── log ──┬── log after the image was taken
//! chain-0000000002   full backup ── log ──┴── log after the rollback ── …
//! ```
//!
//! [expires]: super::expiry

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use cluster_config::options::s3_location;
use offline::backup::{
    archive::{CHAIN, CHAIN_MANIFEST, chain_name},
    base::MANIFEST,
    manifest::{ChainManifest, read_json},
    segment::HEADER_BYTES,
};
use target::{
    keys,
    s3::{Objects, PIECE_MAX_BYTES, is_archived, is_not_implemented},
    series::{self, INFO_FILE},
};
use tokio::task::spawn_blocking;

use super::{
    expiry::{self, Retention},
    uploaded::{InChain, UploadedSeries, group, manifest_of, piece_name},
};

/// A smaller last piece is uploaded again with the new bytes, which bounds the number of objects.
const PIECE_MIN_BYTES: u64 = 256 << 10;
/// How often the bucket is listed, to notice lost objects, other writers, and what has expired.
const LIST_INTERVAL: Duration = Duration::from_secs(600);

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

/// The finished files of a series' directory.
#[derive(Default)]
struct Local {
    /// The size of each, by its name in the series.
    files: BTreeMap<String, u64>,
    /// The directory and the id of each chain, in order.
    chains: Vec<(String, String)>,
}

impl Local {
    /// Directories come first and in order, so that the files that a manifest or a log entry needs, which were written
    /// before it, are in the list too.
    fn scan(&mut self, dir: &Path, prefix: &str) -> anyhow::Result<()> {
        let is_finished = |path: &PathBuf| {
            s3_location::is_plain_name(series::name(path))
                && path.extension().is_none_or(|end| end != "partial" && end != "new")
        };
        for path in series::entries(dir)?.into_iter().filter(|path| is_finished(path) && path.is_dir()) {
            let name = format!("{prefix}{}", series::name(&path));
            if series::name(&path).starts_with(CHAIN) {
                let Ok(Some(manifest)) = read_json::<ChainManifest>(&path.join(CHAIN_MANIFEST)) else { continue };
                self.chains.push((name.clone(), manifest.chain.to_string()));
            }
            self.scan(&path, &format!("{name}/"))?;
        }
        for path in series::entries(dir)?.into_iter().filter(is_finished) {
            let name = format!("{prefix}{}", series::name(&path));
            let Some(file) = path.metadata().ok().filter(|file| file.is_file()) else { continue };
            // A segment without an entry tells nothing of its history, and the store may remove it again.
            let is_empty_segment = rank(&name) == 3 && file.len() <= HEADER_BYTES as u64;
            if !is_empty_segment && (!prefix.is_empty() || name.ends_with(".json")) {
                self.files.insert(name, file.len());
            }
        }
        Ok(())
    }
}

/// What the bucket holds.
struct Known {
    stored: UploadedSeries,
    /// The directory in the bucket of each local chain, by the chain's id.
    timelines: BTreeMap<String, String>,
    listed: Instant,
}

impl Known {
    /// The name in the bucket of a local file.
    fn name(&self, local: &Local, file: &str) -> Option<String> {
        let Some(file) = InChain::parse(file) else { return Some(file.to_owned()) };
        let (_, id) = local.chains.iter().find(|(dir, _)| dir == file.dir)?;
        Some(format!("{}/{}", self.timelines.get(id)?, file.rest))
    }

    /// A new chain needs a free number, and new keys may replace unsealed ones.
    fn is_enough_for(&self, local: &Local) -> bool {
        self.listed.elapsed() < LIST_INTERVAL
            && local.chains.iter().all(|(_, id)| self.timelines.contains_key(id))
            && local.files.keys().all(|file| file.contains('/') || self.stored.files.contains_key(file))
    }
}

/// An object in the bucket, and the part of a local file that it has.
#[derive(Clone)]
pub struct Piece {
    pub object: String,
    path: PathBuf,
    offset: u64,
    length: u64,
}

impl Piece {
    /// None if the directory no longer has it.
    pub async fn original(&self) -> anyhow::Result<Option<Bytes>> {
        read(self.path.clone(), self.offset, self.length).await
    }
}

/// Uploads one series.
pub struct Mirror {
    pub dir: PathBuf,
    /// The directory's files in the bucket, as of the last complete upload.
    pub pieces: Vec<Piece>,
    /// None after a failure.
    known: Option<Known>,
    /// Whether an upload of this process has been completed.
    has_uploaded: bool,
    /// The last piece that this process has written of each open segment. It replaces no others.
    own_pieces: BTreeMap<String, u64>,
    /// Timelines in which another writer was met.
    foreign: BTreeSet<String>,
    /// False once the server has refused a conditional write.
    is_conditional: bool,
}

impl Mirror {
    pub fn new(dir: PathBuf) -> Self {
        let (own_pieces, foreign) = Default::default();
        Self { dir, pieces: Vec::new(), known: None, has_uploaded: false, own_pieces, foreign, is_conditional: true }
    }

    /// Uploads what is new, and now and then deletes what has expired. Returns up to when the copy is complete.
    pub async fn update(
        &mut self,
        bucket: &impl Objects,
        retention: &Retention<'_>,
    ) -> anyhow::Result<Option<SystemTime>> {
        let dir = self.dir.clone();
        let (written, local) = spawn_blocking(move || {
            let written = series::last_write(&dir);
            let mut local = Local::default();
            local.scan(&dir, "").map(|()| (written, local))
        })
        .await??;
        let own = series::name(&self.dir).to_owned();
        let (mut known, listing) = match self.known.take().filter(|known| known.is_enough_for(&local)) {
            Some(known) => (known, None),
            None => {
                let listing = bucket.list().await?;
                let stored = group(&listing).remove(&*own).unwrap_or_default();
                let timelines = self.find_timelines(bucket, &local, &stored).await?;
                (Known { stored, timelines, listed: Instant::now() }, Some(listing))
            }
        };
        let mut files: Vec<(&String, u64)> = local.files.iter().map(|(file, bytes)| (file, *bytes)).collect();
        files.sort_by_key(|(file, _)| rank(file));
        let mut names = BTreeSet::new();
        let mut pieces = Vec::new();
        for (file, bytes) in files {
            let Some(name) = known.name(&local, file) else { continue };
            if !self.upload(bucket, &mut known.stored, file, &name, bytes).await? {
                // The store has removed an old backup meanwhile. The next round sees the rest.
                return Ok(None);
            }
            // `series.json` may change, and is uploaded only once.
            for (&offset, &length) in known.stored.files.get(&name).filter(|_| name != INFO_FILE).into_iter().flatten()
            {
                pieces.push(Piece {
                    object: piece_name(&own, &name, offset),
                    path: self.dir.join(file),
                    offset,
                    length,
                });
            }
            names.insert(name);
        }
        self.pieces = pieces;
        self.own_pieces.retain(|file, _| manifest_of(file).is_some_and(|manifest| !names.contains(&manifest)));
        self.has_uploaded |= !local.chains.is_empty();
        // Nothing is deleted unless the bucket has a whole backup of the present.
        let newest_keys = names.iter().rfind(|name| keys::is_name(name));
        let written = written.filter(|_| newest_keys.is_some());
        if let (Some(listing), Some(keys), Some(_)) = (listing, newest_keys, written) {
            let is_sealed = keys::is_sealed(&self.dir.join(keys)).unwrap_or(false);
            let expire = async {
                if is_sealed {
                    expiry::delete_plain_keys(bucket, &own, &mut known.stored, &names).await?;
                }
                expiry::run(bucket, &listing, &own, &mut known.stored, &names, retention).await
            };
            if let Err(error) = expire.await {
                tracing::warn!("old backups could not be removed from S3: {error:#}");
            }
        }
        self.known = Some(known);
        Ok(written)
    }

    /// Finds the timeline that each local chain continues, or names a new one. The order of their numbers is that of
    /// the chains, and a start makes its chain the last: that is how a restore knows the newest.
    async fn find_timelines(
        &self,
        bucket: &impl Objects,
        local: &Local,
        stored: &UploadedSeries,
    ) -> anyhow::Result<BTreeMap<String, String>> {
        let mut all = BTreeMap::<&str, BTreeMap<u64, String>>::new();
        for file in stored.files.keys().filter_map(|file| InChain::parse(file)) {
            all.entry(file.member).or_default().entry(file.number).or_insert_with(|| file.dir.to_owned());
        }
        let mut timelines = BTreeMap::new();
        let mut previous = BTreeMap::<&str, u64>::new();
        for (index, (chain, id)) in local.chains.iter().enumerate() {
            let member = chain.rsplit_once('/').map_or("", |(member, _)| member);
            let of_member = all.entry(member).or_default();
            let must_be_last = !self.has_uploaded && index + 1 == local.chains.len();
            let after = previous.get(member).map_or(0, |number| number + 1);
            let candidates = of_member.range(after..).rev().take(if must_be_last { 1 } else { usize::MAX });
            let mut found = None;
            for (number, timeline) in candidates {
                if !self.foreign.contains(timeline) && self.continues(bucket, local, chain, stored, timeline).await? {
                    found = Some(*number);
                    break;
                }
            }
            let number = found.unwrap_or_else(|| of_member.keys().next_back().map_or(1, |last| last + 1));
            let timeline = of_member.entry(number).or_insert_with(|| {
                tracing::info!(chain, timeline = number, "a timeline begins in S3");
                format!("{member}/{}", chain_name(number))
            });
            timelines.insert(id.clone(), timeline.clone());
            previous.insert(member, number);
        }
        Ok(timelines)
    }

    /// Whether the end of a timeline is part of the local chain. Its records have the chain's id in their checksums
    /// and the time of their writing, so equal ends have equal histories.
    async fn continues(
        &self,
        bucket: &impl Objects,
        local: &Local,
        chain: &str,
        stored: &UploadedSeries,
        timeline: &str,
    ) -> anyhow::Result<bool> {
        let uploaded = files_in(stored.files.keys(), timeline);
        let present = files_in(local.files.keys(), chain);
        let log = uploaded.iter().filter(|file| file.rest.ends_with(".log")).max_by_key(|file| file.segment());
        let log = log.filter(|file| file.segment().is_some()).map_or(CHAIN_MANIFEST, |file| file.rest);
        let described = manifest_of(log).filter(|name| uploaded.iter().any(|file| file.rest == name));
        // The directory may have lost its older full backups, but no newer ones.
        let oldest = present.iter().filter_map(InChain::base).min();
        let bases = uploaded.iter().filter(|file| file.base().is_some() && file.base() >= oldest);
        let base = bases.max_by_key(|file| (file.base(), file.rest.ends_with(MANIFEST)));

        let mut ends = Vec::new();
        for rest in [Some(log), described.as_deref(), base.map(|file| file.rest)].into_iter().flatten() {
            let name = format!("{timeline}/{rest}");
            let file = format!("{chain}/{rest}");
            let last = stored.files.get(&name).and_then(BTreeMap::last_key_value);
            match (last, local.files.get(&file)) {
                (Some((&offset, &length)), Some(&bytes)) if offset + length <= bytes => {
                    ends.push((name, file, offset, length));
                }
                _ => return Ok(false),
            }
        }
        for (name, file, offset, length) in ends {
            let uploaded = match bucket.get(&piece_name(series::name(&self.dir), &name, offset)).await {
                Err(error) if is_archived(&error) => return Ok(false),
                uploaded => uploaded?,
            };
            if read(self.dir.join(file), offset, length).await? != Some(uploaded) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Uploads what the bucket lacks of a file. Returns false if the file is gone.
    async fn upload(
        &mut self,
        bucket: &impl Objects,
        stored: &mut UploadedSeries,
        file: &str,
        name: &str,
        bytes: u64,
    ) -> anyhow::Result<bool> {
        let is_segment = rank(name) == 3;
        loop {
            let (offset, replaces) = match stored.end(name) {
                None => (0, false),
                // `series.json` and the keys are one piece, and do not grow.
                Some((_, end)) if end >= bytes || !name.contains('/') => return Ok(true),
                Some((last, end)) if end - last < PIECE_MIN_BYTES && self.own_pieces.get(name) == Some(&last) => {
                    (last, true)
                }
                Some((_, end)) => (end, false),
            };
            let Some(mut piece) = read(self.dir.join(file), offset, PIECE_MAX_BYTES.min(bytes - offset)).await? else {
                return Ok(false);
            };
            let object = piece_name(series::name(&self.dir), name, offset);
            if self.write(bucket, &object, piece.clone(), replaces).await? {
                self.own_pieces.extend(is_segment.then(|| (name.to_owned(), offset)));
            } else {
                // The response to an earlier attempt was lost, or a clone of this machine is writing too.
                let found = bucket.get(&object).await?;
                if !piece.starts_with(&found) || found.is_empty() != piece.is_empty() {
                    self.foreign.extend(InChain::parse(name).map(|file| file.dir.to_owned()));
                    bail!("{object} was written by another server; was this machine cloned?");
                }
                piece = found;
            }
            stored.files.entry(name.to_owned()).or_default().insert(offset, piece.len() as u64);
        }
    }

    /// Returns false if the object exists and is not to be replaced.
    async fn write(&mut self, bucket: &impl Objects, name: &str, bytes: Bytes, replaces: bool) -> anyhow::Result<bool> {
        if self.is_conditional && !replaces {
            match bucket.create(name, bytes.clone()).await {
                Err(error) if is_not_implemented(&error) => self.is_conditional = false,
                created => return created,
            }
        }
        bucket.put(name, bytes).await.map(|()| true)
    }
}

fn files_in<'a>(files: impl Iterator<Item = &'a String>, chain: &str) -> Vec<InChain<'a>> {
    files.filter_map(|file| InChain::parse(file)).filter(|file| file.dir == chain).collect()
}

/// None if the file is gone or has become shorter.
async fn read(path: PathBuf, offset: u64, length: u64) -> anyhow::Result<Option<Bytes>> {
    spawn_blocking(move || {
        let mut bytes = vec![0; length as usize];
        match File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, offset)) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => Ok(None),
            read => read.map(|()| Some(bytes.into())).with_context(|| path.display().to_string()),
        }
    })
    .await?
}

#[cfg(test)]
mod tests;
