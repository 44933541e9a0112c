//! Finds out whether a cluster still runs, from its backups alone. A machine on a separate network has no other sign.
//!
//! It compares two looks at a place. The age of the last backup would not do, since it compares two machines' clocks.

use std::{collections::BTreeMap, path::Path, time::Duration};

use anyhow::Context as _;
use clap::Args;
use cluster_config::options::{backup::StorageOptions, parse_duration};
use futures::future::join_all;
use lifecycle::plan::Activity;
use offline::backup::catalog::Catalog;
use target::{
    place::Place,
    s3::{Bucket, Objects as _},
    series::{self, Info},
};
use terminal::progress::Step;
use tokio::{task::spawn_blocking, time::sleep};
use tokio_util::sync::CancellationToken;

/// An idle cluster renews its Leases every 10 s, and its backup directory is at most 5 s behind.
const WRITE_INTERVAL_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct Options {
    /// How often the servers upload to S3. A replacement watches the bucket for that long.
    #[arg(long, env = "RUDDER_BACKUP_S3_INTERVAL", default_value = "1m", value_parser = parse_duration)]
    backup_s3_interval: Duration,
}

/// A number that grows while a store runs, by the name of the series and the id of the store.
type Marks = BTreeMap<(String, u64), u64>;

pub struct Watch<'a> {
    pub options: &'a Options,
    pub flags: &'a StorageOptions,
    /// The id that the cluster's series have.
    pub cluster: &'a str,
    /// The id of a store that is known to run.
    pub own_store: Option<u64>,
}

impl Watch<'_> {
    /// Watches all places at once, and returns what each has shown.
    pub async fn all(&self, places: &[Place], stop: &CancellationToken) -> anyhow::Result<Vec<Activity>> {
        let Some(longest) = places.iter().map(|place| self.duration(place)).max() else { return Ok(Vec::new()) };
        let _step = Step::begin(&format!("Checking for {} s that the backups no longer grow", longest.as_secs()));
        let watch = async |place: &Place| match self.growing_series(place).await {
            Ok(None) => Activity::Quiet,
            Ok(Some(series)) => Activity::Grows(format!("{place}/{series}")),
            Err(error) => Activity::Unreadable(format!("the replacement needs {place}: {error:#}")),
        };
        stop.run_until_cancelled(join_all(places.iter().map(watch))).await.context("interrupted")
    }

    fn duration(&self, place: &Place) -> Duration {
        match place {
            Place::Directory(_) => WRITE_INTERVAL_MAX,
            Place::Bucket(_) => WRITE_INTERVAL_MAX.saturating_add(self.options.backup_s3_interval),
        }
    }

    async fn growing_series(&self, place: &Place) -> anyhow::Result<Option<String>> {
        let before = self.marks(place).await?;
        if before.is_empty() {
            return Ok(None);
        }
        // A server that has stopped gives no event.
        sleep(self.duration(place)).await;
        let after = self.marks(place).await?;
        for name in grown(&before, &after) {
            // A series that names no cluster may be this one's.
            if self.info(place, name).await.is_none_or(|info| info.cluster == self.cluster) {
                return Ok(Some(name.to_owned()));
            }
        }
        Ok(None)
    }

    async fn marks(&self, place: &Place) -> anyhow::Result<Marks> {
        let mut marks = match place {
            Place::Directory(dir) => {
                let dir = dir.clone();
                spawn_blocking(move || revisions(&dir)).await??
            }
            Place::Bucket(location) => log_sizes(&Bucket::new(location, self.flags)?).await?,
        };
        marks.retain(|(_, store), _| Some(*store) != self.own_store);
        Ok(marks)
    }

    async fn info(&self, place: &Place, name: &str) -> Option<Info> {
        match place {
            Place::Directory(dir) => Info::read(&dir.join(name)).ok(),
            Place::Bucket(location) => {
                let bucket = Bucket::new(location, self.flags).ok()?;
                Info::parse(&bucket.get(&format!("{name}/{}", series::INFO_FILE)).await.ok()?).ok()
            }
        }
    }
}

fn grown<'a>(before: &Marks, after: &'a Marks) -> Vec<&'a str> {
    let grown = after.iter().filter(|(key, mark)| before.get(*key) < Some(*mark));
    grown.map(|((name, _), _)| name.as_str()).collect()
}

/// The files are read, because NFS caches their sizes and times for up to a minute.
fn revisions(dir: &Path) -> anyhow::Result<Marks> {
    let mut marks = Marks::new();
    for catalog in series::list(dir)?.iter().filter_map(|series| Catalog::read(series).ok()) {
        for member in &catalog.members {
            let segments = member.chains.iter().flat_map(|chain| &chain.segments);
            let revision = segments.map(|segment| segment.manifest.last_revision).max().unwrap_or_default();
            let mark = marks.entry((series::name(&catalog.dir).to_owned(), member.cluster)).or_default();
            *mark = revision.unsigned_abs().max(*mark);
        }
    }
    Ok(marks)
}

/// Only the listing is read, because an ended series may be archived.
async fn log_sizes(bucket: &Bucket) -> anyhow::Result<Marks> {
    let mut marks = Marks::new();
    for object in bucket.list().await? {
        let [name, store, _member, _chain, file] = object.name.split('/').collect::<Vec<_>>()[..] else { continue };
        if let Ok(store) = u64::from_str_radix(store, 16)
            && series::is_name(name)
            && file.starts_with("log-")
        {
            *marks.entry((name.to_owned(), store)).or_default() += object.bytes;
        }
    }
    Ok(marks)
}
