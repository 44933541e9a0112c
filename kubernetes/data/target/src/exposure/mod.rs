//! Keeps the cluster's keys out of places that others may read, unless a passphrase seals them.
//!
//! A bucket is such a place, and so is a directory whose [`permissions`] do not take effect. Without a passphrase it
//! gets keys only with `--backup-without-passphrase`, or if it has unsealed keys of this cluster already, as releases
//! up to 0.4 left them. The place itself is the record of that, so it also holds for a server that joins or is
//! restored. A place that cannot be read gives no verdict, and gets no keys until it does.
//!
//! Whatever writes a key asks the [`Policy`] first. [`exposure_check`](crate::exposure_check) gives the same answer before a start.

mod permissions;
#[cfg(test)]
mod tests;

use std::{fs, path::Path, time::Duration};

use anyhow::Context as _;
use bytes::Bytes;
use cluster_config::{
    data_dir::DataDir,
    options::backup::{Options, StorageOptions},
};
use tokio::{sync::Semaphore, task::spawn_blocking, time::timeout};

use crate::{
    keys,
    place::Place,
    s3::{self, Bucket},
    series::{self, INFO_FILE, Info},
};

/// The cure for a place that is refused, and for one that has unsealed keys.
pub const CURE: &str = "create a passphrase with `mkdir -p /etc/rudder; (umask 077; set -C; head -c 32 /dev/urandom | base64 \
    >/etc/rudder/backup-passphrase)`, keep a copy outside the cluster, and name the file in --backup-passphrase-file; \
    or accept the risk with --backup-without-passphrase";

const DISK_TIMEOUT: Duration = Duration::from_secs(10);
const FILE_BYTES_MAX: u64 = 16 << 20;

/// A directory that hangs holds only one thread, however often it is asked about.
static LOOKING: Semaphore = Semaphore::const_new(1);

/// Why a place may get the keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// A passphrase or the directory's permissions protect them, or the settings accept that nothing does.
    Allowed,
    /// It has unsealed keys of this cluster already.
    AlreadyExposed,
}

/// The error for a place that must not get the keys. Any other error means that this is not known.
#[derive(Debug, thiserror::Error)]
#[error("{0}; {CURE}")]
pub struct Refused(pub String);

/// Decides where a server's settings let it write keys. A `cluster` of `None` has no backups anywhere yet.
#[derive(Clone)]
pub struct Policy {
    flags: StorageOptions,
    pub(crate) allows_all: bool,
    pub(crate) data_dir: DataDir,
}

impl Policy {
    pub fn new(flags: &Options, data_dir: &DataDir) -> Self {
        // A passphrase file that cannot be read fails the writes themselves.
        let allows_all = flags.storage.backup_passphrase_file.is_some() || flags.backup_without_passphrase;
        Self { flags: flags.storage.clone(), allows_all, data_dir: data_dir.clone() }
    }

    /// The bucket and the directory that the settings name, in that order.
    pub fn places(&self) -> impl Iterator<Item = Place> + use<> {
        let bucket = self.flags.backup_s3.clone().map(Place::Bucket);
        bucket.into_iter().chain(self.flags.backup_dir.clone().map(Place::Directory))
    }

    pub async fn check(&self, place: &Place, cluster: Option<&str>) -> anyhow::Result<Verdict> {
        match place {
            _ if self.allows_all => Ok(Verdict::Allowed),
            Place::Bucket(location) => {
                let refused = Refused(format!(
                    "{location} needs a passphrase: whoever can read the bucket would get the cluster's keys"
                ));
                let Some(cluster) = cluster else { return Err(refused.into()) };
                let found = self.bucket_has_plain_keys(&Bucket::new(location, &self.flags)?, cluster).await;
                let is_exposed = found.with_context(|| location.to_string())?;
                if is_exposed { Ok(Verdict::AlreadyExposed) } else { Err(refused.into()) }
            }
            Place::Directory(dir) => {
                let policy = self.clone();
                let path = dir.clone();
                let cluster = cluster.map(str::to_owned);
                let look = async {
                    let thread = LOOKING.acquire().await?;
                    spawn_blocking(move || (policy.check_directory(&path, cluster.as_deref()), thread).0).await?
                };
                // A disk that hangs gives no event.
                timeout(DISK_TIMEOUT, look).await.with_context(|| format!("{} does not answer", dir.display()))?
            }
        }
    }

    /// It blocks.
    pub fn check_directory(&self, dir: &Path, cluster: Option<&str>) -> anyhow::Result<Verdict> {
        if self.allows_all {
            return Ok(Verdict::Allowed);
        }
        let is_exposed = || cluster.map_or(Ok(false), |cluster| directory_has_plain_keys(dir, cluster));
        match permissions::take_effect(dir, self.data_dir.path()) {
            Ok(true) => Ok(Verdict::Allowed),
            Ok(false) if is_exposed()? => Ok(Verdict::AlreadyExposed),
            Ok(false) => Err(Refused(format!(
                "{} needs a passphrase: file permissions do not take effect there, so whoever can read the directory \
                 would get the cluster's keys",
                dir.display()
            ))
            .into()),
            // A full disk fails the test, and its backups must go on to remove their oldest.
            Err(_) if is_exposed()? => Ok(Verdict::Allowed),
            Err(error) => Err(error).with_context(|| format!("cannot test the permissions in {}", dir.display())),
        }
    }

    /// Only the newest keys of a series count, since earlier ones may have outlasted the change to a passphrase.
    async fn bucket_has_plain_keys(&self, bucket: &Bucket, cluster: &str) -> anyhow::Result<bool> {
        let (names, _) = bucket.children("").await?;
        for name in names.iter().rev().filter(|name| series::is_name(name)) {
            let info = self.read(bucket, name, INFO_FILE).await?;
            if !info.is_some_and(|json| Info::parse(&json).is_ok_and(|info| info.cluster == cluster)) {
                continue;
            }
            let (_, objects) = bucket.children(&format!("{name}/")).await?;
            let files = objects.iter().filter_map(|object| object.name.rsplit('/').next());
            let Some(newest) = files.filter(|file| keys::is_name(file)).max() else { continue };
            if self.read(bucket, name, newest).await?.is_some_and(|json| keys::is_plain(&json)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// These files are uploaded once, so a lifecycle rule may archive them while their series is still written. The
    /// server then has the originals.
    async fn read(&self, bucket: &Bucket, series: &str, file: &str) -> anyhow::Result<Option<Bytes>> {
        match bucket.read(&format!("{series}/{file}"), None, FILE_BYTES_MAX).await {
            Err(error) if s3::is_archived(&error) => {
                let own = fs::read_link(self.data_dir.backup_link()).ok().filter(|own| series::name(own) == series);
                let Some(original) = own.map(|own| own.join(file)) else { return Ok(None) };
                Ok(spawn_blocking(move || fs::read(original)).await?.ok().map(Bytes::from))
            }
            read => read,
        }
    }
}

fn directory_has_plain_keys(dir: &Path, cluster: &str) -> anyhow::Result<bool> {
    let mut unreadable = None;
    for series in series::list(dir)? {
        let has_plain_keys = || match keys::versions(&series)?.last() {
            Some(newest) => anyhow::Ok(Info::read(&series)?.cluster == cluster && !keys::is_sealed(newest)?),
            None => Ok(false),
        };
        match has_plain_keys() {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) => unreadable = Some(error),
        }
    }
    unreadable.map_or(Ok(false), |error| {
        Err(error.context(format!("cannot tell whether {} may do without --backup-passphrase-file", dir.display())))
    })
}
