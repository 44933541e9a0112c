//! Reads the past. The store has the last few minutes, until it is compacted; the backups have the rest, and the times.

use std::{ops::RangeInclusive, path::PathBuf, time::Duration};

use anyhow::{Context as _, anyhow};
use backup::{
    collection::{Collection, Coverage, each_key},
    scratch::Scratch,
    stored::{self, CLUSTER_KEY},
};
use bytes::Bytes;
use clap::Args;
use client::{
    Client, Error, EtcdError, Get, Keys, Watch,
    mvccpb::{KeyValue, event::EventType},
};
use cluster_config::data_dir::DataDir;
use control_plane::membership;
use credentials::encryption::Decryptor;
use offline::{
    backup::{catalog::Goal, history},
    import::Progress,
};
use schema::Object;
use target::source::SourceOptions;
use tokio::{task::block_in_place, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{
    kinds::DEFINITIONS,
    versions::{self, Record, Version},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a watch is asked whether it has sent everything. It does not answer while it is still sending.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    /// The cluster's id or the beginning of it, if there are backups of several. [default: the running cluster]
    #[arg(long, value_name = "ID")]
    pub(super) cluster: Option<String>,

    /// The EncryptionConfiguration, if the API server has one of yours instead of Rudder's keys.
    #[arg(long, value_name = "FILE")]
    encryption_provider_config: Option<PathBuf>,

    #[command(flatten)]
    pub source: SourceOptions,
}

pub struct Past {
    /// None while the server is not running, or if it runs another cluster than the chosen one.
    store: Option<Client>,
    backups: Collection,
    decryptor: Decryptor,
    data_dir: DataDir,
    stop: CancellationToken,
    /// Where the copies of volumes are.
    pub source: SourceOptions,
}

impl Past {
    pub async fn open(options: &Options, stop: &CancellationToken) -> anyhow::Result<Self> {
        let data_dir = options.source.data_dir();
        let recorded = options.source.or_recorded()?;
        let mut backups = match Collection::open(&recorded, false).await {
            Err(error) if recorded.storage.backup_dir != options.source.storage.backup_dir => {
                eprintln!("Some of the past may be missing: {error:#}");
                Collection::open(&options.source, false).await?
            }
            opened => opened?,
        };
        let connect = async {
            let store = membership::connect(&data_dir)?;
            let found = timeout(CONNECT_TIMEOUT, store.get(Get::key(CLUSTER_KEY))).await??.kvs;
            anyhow::Ok((found.first().and_then(|pair| stored::uid(&pair.value)).context("it has no cluster")?, store))
        };
        let wanted = options.cluster.as_deref().unwrap_or_default();
        let store = match connect.await {
            Ok((cluster, store)) if cluster.starts_with(wanted) => {
                backups.series.retain(|series| series.info.as_ref().is_some_and(|info| info.cluster == cluster));
                Some(store)
            }
            other => {
                if let Err(error) = other {
                    eprintln!("The store cannot be read ({error:#}), so only the backups are.");
                }
                backups.select_cluster(wanted)?;
                None
            }
        };
        for problem in backups.series.iter().flat_map(|series| &series.problems) {
            eprintln!("Some of the past may be missing: {problem}");
        }
        let decryptor = match &options.encryption_provider_config {
            Some(file) => Decryptor::from_file(file).await?,
            None => Decryptor::open(&data_dir.pki()).await?,
        };
        Ok(Self { store, backups, decryptor, data_dir, stop: stop.clone(), source: options.source.clone() })
    }

    pub(crate) fn has_store(&self) -> bool {
        self.store.is_some()
    }

    /// Says how far back the past is known.
    pub(crate) fn extent(&self) -> String {
        match self.backups.coverage().map(|covered| covered.span.first.time).min() {
            Some(time) => format!("the backups begin at {time}"),
            None => "there are no backups, and the store keeps only a few minutes".to_owned(),
        }
    }

    pub async fn decode(&self, key: &str, value: &[u8]) -> anyhow::Result<Object> {
        stored::decode(&self.decryptor.decrypt(key.as_bytes(), value).await?).with_context(|| key.to_owned())
    }

    /// The CustomResourceDefinitions that exist now.
    pub async fn definitions(&self) -> anyhow::Result<Vec<Object>> {
        let Some(store) = &self.store else { return Ok(Vec::new()) };
        let mut definitions = Vec::new();
        for (key, value) in read_range(store, DEFINITIONS, 0, |_| true).await? {
            definitions.push(self.decode(&key, &value).await?);
        }
        Ok(definitions)
    }

    /// All known versions of a key, oldest first.
    pub(super) async fn versions(&self, key: &str) -> anyhow::Result<Vec<Version>> {
        let mut records = Vec::new();
        if let Some(store) = &self.store {
            records.push(recent(store, key).await?);
        }
        // A copy that was restored for a drill has higher revisions than the running cluster, and is not its past.
        let newest = records.first().map_or(i64::MAX, |running| *running.revisions.end());
        let mut all: Vec<(i64, Coverage<'_>)> =
            self.backups.coverage().map(|covered| (self.valid_until(&covered).min(newest), covered)).collect();
        all.retain(|(last, covered)| covered.span.first.revision <= *last);
        all.sort_by_key(|(last, covered)| (covered.span.first.revision, -last));
        let mut read = RangeInclusive::new(0, 0);
        for (last, covered) in all {
            let Coverage { member, span, .. } = &covered;
            // Servers that share a directory have the same revisions.
            if read.contains(&last) {
                continue;
            }
            read = span.first.revision..=last;
            let found = self.versions_in(&covered, key).await?;
            let mut found = found.into_iter().filter(|version| version.revision <= last).peekable();
            let initial = found.next_if(|version| version.time.is_none());
            records.push(Record {
                store: member.cluster,
                revisions: read.clone(),
                began: Some(span.first.time),
                initial: initial.and_then(|version| Some((version.revision, version.value?))),
                writes: found.map(|version| Version::written(version.revision, version.time, version.value)).collect(),
            });
        }
        Ok(versions::merge(records))
    }

    /// The versions of a key in the last timeline that has it and that a rollback has abandoned.
    pub(super) async fn abandoned_versions(&self, key: &str) -> anyhow::Result<Vec<Version>> {
        let is_abandoned = |covered: &Coverage<'_>| self.valid_until(covered) < covered.span.last.revision;
        let mut abandoned: Vec<Coverage<'_>> = self.backups.coverage().filter(is_abandoned).collect();
        while let Some(covered) = abandoned.pop() {
            let found = self.versions_in(&covered, key).await?;
            if !found.is_empty() {
                let version = |old: history::Version| Version {
                    is_initial: old.time.is_none(),
                    ..Version::written(old.revision, old.time, old.value)
                };
                return Ok(found.into_iter().map(version).collect());
            }
        }
        Ok(Vec::new())
    }

    async fn versions_in(&self, covered: &Coverage<'_>, key: &str) -> anyhow::Result<Vec<history::Version>> {
        let Coverage { series, member, chain, span } = covered;
        series.fetch(|path| path.starts_with(&member.dir)).await?;
        self.in_scratch(|dir, progress| {
            history::versions((*member, *chain, span), *series, key.as_bytes(), dir, progress)
                .map_err(|error| anyhow!(series.explain(&error)))
        })
    }

    /// The last revision of a span that the cluster has built on. A server that is rolled back to a disk image uses the
    /// later ones again.
    fn valid_until(&self, covered: &Coverage<'_>) -> i64 {
        let first = covered.span.first.revision;
        let last = covered.span.last.revision;
        let replaces = |other: &Coverage<'_>| {
            // The clock may have been wrong, so it orders only the chains of different series.
            let is_later = if std::ptr::eq(other.member, covered.member) {
                other.chain.number > covered.chain.number
            } else {
                other.chain.manifest.began > covered.chain.manifest.began
            };
            is_later
                && (other.member.cluster, other.member.member) == (covered.member.cluster, covered.member.member)
                && other.span.first.revision < last
                && other.span.last.revision > first
        };
        self.backups.coverage().filter(replaces).map(|other| other.span.first.revision - 1).fold(last, i64::min)
    }

    /// The wanted keys with a prefix, and their values, as they were at a moment.
    pub async fn state(
        &self,
        at: Goal,
        prefix: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> anyhow::Result<Vec<(String, Bytes)>> {
        if let (Some(store), Goal::Revision(_) | Goal::Newest) = (&self.store, at) {
            let revision = if let Goal::Revision(revision) = at { revision } else { 0 };
            match read_range(store, prefix, revision, &is_wanted).await {
                Err(Error::Etcd(EtcdError::Compacted | EtcdError::FutureRev)) => {}
                found => return Ok(found?),
            }
        }
        self.backups.require_any()?;
        let (series, choice) = self.backups.choose(at).await?;
        self.in_scratch(|dir, progress| {
            let store =
                history::state(&choice, series, at, dir, progress).map_err(|error| anyhow!(series.explain(&error)))?;
            let mut found = Vec::new();
            each_key(&store, prefix, |key, value| {
                let key = String::from_utf8_lossy(key);
                found.extend(is_wanted(&key).then(|| (key.into_owned(), Bytes::copy_from_slice(value))));
                Ok(())
            })?;
            Ok(found)
        })
    }

    fn in_scratch<T>(&self, work: impl FnOnce(&std::path::Path, &Progress) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let scratch = Scratch::new(self.data_dir.path())?;
        let progress = Progress::on_terminal(self.stop.clone());
        let result = block_in_place(|| work(&scratch.join("past"), &progress));
        progress.end();
        result
    }
}

/// Reads page by page, and only the values of the wanted keys. Revision 0 is the current one.
async fn read_range(
    store: &Client,
    prefix: &str,
    revision: i64,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<(String, Bytes)>, Error> {
    let all = Keys::prefix(prefix.to_owned());
    let mut found = Vec::new();
    let mut from = all.key().clone();
    let get = |from: Bytes, to: Bytes| Get::new(Keys::range(from, to)).revision(revision);
    let after = |pair: &KeyValue| Bytes::from([&pair.key[..], b"\0"].concat());
    let name = |pair: &KeyValue| String::from_utf8_lossy(&pair.key).into_owned();
    loop {
        let page = store.get(get(from, all.range_end().clone()).keys_only().limit(200)).await?.kvs;
        let Some(last) = page.last() else { return Ok(found) };
        from = after(last);
        for run in page.split(|pair| !is_wanted(&name(pair))) {
            let Some((first, last)) = run.first().zip(run.last()) else { continue };
            let pairs = store.get(get(first.key.clone(), after(last))).await?.kvs;
            found.extend(pairs.into_iter().map(|pair| (name(&pair), pair.value)).filter(|(key, _)| is_wanted(key)));
        }
    }
}

/// The versions that the store still has: the one at its last compaction, and those that a watch from there sends.
async fn recent(store: &Client, key: &str) -> Result<Record, Error> {
    let mut compacted = 0;
    loop {
        match since(store, key, compacted).await {
            Err(Error::WatchCompacted { compact_revision }) => compacted = compact_revision,
            Err(Error::Etcd(EtcdError::Compacted)) if compacted > 0 => compacted = 0,
            result => return result,
        }
    }
}

async fn since(store: &Client, key: &str, compacted: i64) -> Result<Record, Error> {
    let found = store.get(Get::key(key.to_owned()).revision(compacted)).await?;
    let (id, until) = found.header.map_or((0, 0), |header| (header.cluster_id, header.revision));
    let initial = found.kvs.into_iter().next().filter(|_| compacted > 0).map(|pair| (pair.mod_revision, pair.value));
    let mut record = Record { store: id, revisions: compacted..=until, began: None, initial, writes: Vec::new() };
    if compacted >= until {
        return Ok(record);
    }
    let mut watcher = store.watch(Watch::key(key.to_owned()).from_revision(compacted + 1).on_its_own_stream()).await?;
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    loop {
        tokio::select! {
            _ = ticks.tick() => watcher.request_progress(),
            response = watcher.next() => {
                let response = response?;
                if response.events.is_empty() && response.header.is_some_and(|header| header.revision >= until) {
                    return Ok(record);
                }
                for event in response.events {
                    let is_put = event.r#type() == EventType::Put;
                    let Some(pair) = event.kv else { continue };
                    record.writes.push(Version::written(pair.mod_revision, None, is_put.then_some(pair.value)));
                }
            }
        }
    }
}
