//! A series is the backups of one store on one server. A new or restored store begins a new series under a unique name,
//! so servers and clusters can share a directory or a bucket, and an empty cluster never displaces a lost one's backups.
//!
//! ```text
//! <backup-dir>/20261121T180000Z-node1-5f2c01ab/
//!   series.json             which cluster and server
//!   keys-<time>.json        the pki directory
//!   max-bytes               the size limit, which the store reads
//!   <cluster>/<member>/     the store's backups
//! ```

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, ensure};
use cluster_config::data_dir::DataDir;
use host::files;
use offline::backup::{Time, age, archive, room};
use serde::{Deserialize, Serialize};

pub const INFO_FILE: &str = "series.json";
const FORMAT: u32 = 1;
const REMOVING: &str = ".removing";
/// A series that was written to this recently has a running server.
const ACTIVE: Duration = Duration::from_secs(600);
/// The time between the store's full backups.
pub const DAY: Duration = Duration::from_secs(86_400);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Info {
    format: u32,
    /// The uid of the namespace `kube-system`, which outlasts restores and new keys.
    pub cluster: String,
    pub server: String,
    /// Whether it is of a trial that has not been promoted.
    #[serde(default, rename = "isTrial", skip_serializing_if = "std::ops::Not::not")]
    pub is_trial: bool,
}

impl Info {
    pub fn new(cluster: String, server: String) -> Self {
        Self { format: FORMAT, cluster, server, is_trial: false }
    }

    pub fn parse(json: &[u8]) -> anyhow::Result<Self> {
        let info: Self = serde_json::from_slice(json)?;
        ensure!(info.format == FORMAT, "format {} needs a newer release", info.format);
        Ok(info)
    }

    pub fn read(series: &Path) -> anyhow::Result<Self> {
        let path = series.join(INFO_FILE);
        let read = || Self::parse(&fs::read(&path)?);
        read().with_context(|| path.display().to_string())
    }

    pub fn write(&self, series: &Path) -> anyhow::Result<()> {
        if !Self::read(series).is_ok_and(|found| found == *self) {
            files::write(&series.join(INFO_FILE), &serde_json::to_string(self)?, 0o600)?;
        }
        Ok(())
    }
}

/// The name of the series that this data directory writes to. It begins one if there is none.
pub fn current(data_dir: &DataDir, server: &str) -> anyhow::Result<String> {
    if let Some(name) = files::read_if_exists(&data_dir.backup_series())?.filter(|name| is_name(name)) {
        return Ok(name);
    }
    let name = new_name(server);
    files::write(&data_dir.backup_series(), &name, 0o600)?;
    Ok(name)
}

pub fn new_name(server: &str) -> String {
    let time = schema::time::format(schema::time::now()).replace(['-', ':'], "");
    format!("{time}-{server:.40}-{:08x}", rand::random::<u32>())
}

/// Whether the series of that name was begun by this server.
pub fn is_named_after(name: &str, server: &str) -> bool {
    name.get(17..).and_then(|rest| rest.rsplit_once('-')).is_some_and(|(found, _)| found == format!("{server:.40}"))
}

/// The age at which ended series are removed, when `days` are kept and this process has run for `uptime`. None while
/// `own` is too young to replace them, as after a restore from backups that are older than the retention.
pub fn retention(own: &Path, days: u16, uptime: Duration) -> Option<Duration> {
    let times = members(own).filter_map(|member| age::base_times(&member).ok()).max_by_key(Vec::len)?;
    retention_at(&times, days, uptime, Time::now())
}

/// A clock that is ahead neither makes `own` old, nor removes a series that was written after its oldest full backup.
fn retention_at(bases: &[Time], days: u16, uptime: Duration, now: Time) -> Option<Duration> {
    let retention = DAY * u32::from(days);
    let reach = Duration::from_millis(now.unix_ms.saturating_sub(bases.iter().min()?.unix_ms).max(0) as u64);
    (uptime >= retention || age::reaching_back(bases, days.into(), DAY).is_some()).then(|| retention.max(reach))
}

fn members(series: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(series).into_iter().flatten().filter_map(|cluster| entries(&cluster).ok()).flatten()
}

pub fn is_name(name: &str) -> bool {
    let is_hex = |part: &str| part.len() == 8 && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    name.get(15..17) == Some("Z-")
        && name.bytes().take(8).all(|byte| byte.is_ascii_digit())
        && name.rsplit('-').next().is_some_and(is_hex)
        && !name.contains('/')
}

/// The directory or the prefix that `place` is in, if it names one series.
pub fn place_of(place: &str) -> &str {
    let trimmed = place.trim_end_matches('/');
    let (parent, name) = trimmed.rsplit_once('/').unwrap_or((".", trimmed));
    if is_name(name) && !parent.is_empty() { parent } else { place }
}

pub fn name(series: &Path) -> &str {
    series.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// The entries of a directory, sorted. A missing directory has none.
pub fn entries(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = match paths {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        paths => paths.with_context(|| dir.display().to_string())?,
    };
    paths.sort();
    Ok(paths)
}

/// The series in a directory, oldest first. One whose store has never started is empty, and left out.
pub fn list(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let is_empty = |path: &Path| entries(path).is_ok_and(|entries| entries.is_empty());
    Ok(entries(dir)?.into_iter().filter(|path| is_name(name(path)) && path.is_dir() && !is_empty(path)).collect())
}

/// When the store last added to the series. None unless its current chain has a full backup.
pub fn last_write(series: &Path) -> Option<SystemTime> {
    let of_member = |member: PathBuf| {
        let (_, chain) = archive::chains(&member).ok()?.pop()?;
        let newest = [archive::bases(&chain).ok()?.pop()?].into_iter().chain(archive::segments(&chain).ok()?.pop());
        newest.filter_map(|(_, path)| path.metadata().ok()?.modified().ok()).max()
    };
    members(series).filter_map(of_member).max()
}

pub fn remove(series: &Path) -> anyhow::Result<()> {
    // The name goes first, so that a crash leaves no half of a series.
    let hidden = series.with_file_name(format!("{}{REMOVING}", name(series)));
    fs::rename(series, &hidden).and_then(|()| fs::remove_dir_all(&hidden)).with_context(|| series.display().to_string())
}

/// Removes the series of the same cluster that ended longer than `retention` ago, if that is given, and this server's
/// earlier ones as far as they exceed the size limit. Those of other clusters stay.
pub fn expire(own: &Path, info: &Info, retention: Option<Duration>, limit: u64) -> anyhow::Result<()> {
    let Some((dir, own_write)) = own.parent().zip(last_write(own)) else { return Ok(()) };
    // A share dates its files by its own clock. If that is behind, the series of running servers would look ended.
    let now = own_write.min(SystemTime::now());
    for path in entries(dir)?.iter().filter(|path| name(path).strip_suffix(REMOVING).is_some_and(is_name)) {
        fs::remove_dir_all(path).with_context(|| path.display().to_string())?;
    }
    let mut used = room::size(own);
    for series in list(dir)?.iter().rev().filter(|series| *series != own) {
        let Some(other) = Info::read(series).ok().filter(|other| other.cluster == info.cluster) else { continue };
        let written = last_write(series).or_else(|| series.metadata().ok()?.modified().ok());
        let age = written.and_then(|time| now.duration_since(time).ok()).unwrap_or_default();
        let is_earlier = other.server == info.server && age > ACTIVE;
        used += if is_earlier { room::size(series) } else { 0 };
        if retention.is_some_and(|retention| age > retention) || (is_earlier && used > limit) {
            tracing::info!(series = name(series), "removing old backups");
            remove(series)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_name_of_a_series_is_taken_off_a_place() {
        let name = "20260101T000000Z-a-00000000";
        for parent in ["/mnt/backups", "s3://bucket", "s3://bucket/prefix"] {
            assert_eq!(place_of(parent), parent);
            assert_eq!(place_of(&format!("{parent}/{name}")), parent);
            assert_eq!(place_of(&format!("{parent}/{name}/")), parent);
        }
        assert_eq!(place_of(name), ".");
    }

    #[test]
    fn only_ended_series_of_the_same_cluster_expire() {
        let dir = tempfile::tempdir().unwrap();
        let make = |number: u32, cluster: &str, server: &str, age: Duration| {
            let series = dir.path().join(format!("20260101T00000{number}Z-{server}-00000000"));
            let base = series.join("a/b/chain-0000000001/base-1");
            fs::create_dir_all(&base).unwrap();
            fs::write(base.join("CURRENT"), [0; 1000]).unwrap();
            fs::File::open(base).unwrap().set_modified(SystemTime::now() - age).unwrap();
            Info::new(cluster.into(), server.into()).write(&series).unwrap();
            series
        };
        let foreign = make(1, "other", "a", 30 * DAY);
        let dead = make(2, "ours", "dead", 8 * DAY);
        make(3, "ours", "a", 2 * DAY);
        let earlier = make(4, "ours", "a", DAY);
        let peer = make(5, "ours", "b", DAY);
        let own = make(6, "ours", "a", Duration::ZERO);
        expire(&own, &Info::read(&own).unwrap(), None, 2500).unwrap();
        assert!(dead.exists());
        expire(&own, &Info::read(&own).unwrap(), Some(7 * DAY), 2500).unwrap();
        assert_eq!(entries(dir.path()).unwrap(), [foreign, earlier, peer, own]);

        // The clock of a share falls behind by a month.
        let running = make(5, "ours", "b", 30 * DAY);
        let own = make(6, "ours", "a", 30 * DAY);
        expire(&own, &Info::read(&own).unwrap(), Some(7 * DAY), 2500).unwrap();
        assert!(running.exists());
    }

    #[test]
    fn a_clock_that_is_ahead_expires_nothing_more() {
        let day = |day: i64| Time { unix_ms: day * 86_400_000 };
        let retention = |days: &[i64], uptime: u32, now| {
            retention_at(&days.iter().copied().map(day).collect::<Vec<_>>(), 3, uptime * DAY, day(now))
        };
        assert_eq!(retention(&[10, 11, 12], 0, 12), None);
        assert_eq!(retention(&[10, 11, 12, 13], 0, 13), Some(3 * DAY));
        assert_eq!(retention(&[13], 3, 13), Some(3 * DAY), "the size limit has removed the older ones");
        assert_eq!(retention(&[10, 500], 0, 500), None);
        assert_eq!(retention(&[10, 11, 12, 500], 0, 500), Some(490 * DAY));
    }
}
