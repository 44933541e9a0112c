//! Reads the past. The store has the last few minutes, until it is compacted; the backups have the rest, and the times.

use std::{collections::BTreeMap, ops::RangeInclusive, path::PathBuf, time::Duration};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use clap::Args;
use client::{Client, Error, EtcdError, Get, Keys, Watch, mvccpb::event::EventType};
use cluster_config::data_dir::DataDir;
use control_plane::membership;
use credentials::encryption::Decryptor;
use offline::{
    backup::{Time, catalog::Goal, history},
    import::Progress,
};
use schema::Object;
use tokio::{task::block_in_place, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{CLUSTER_KEY, kinds::DEFINITIONS};
use crate::{
    collection::{Collection, Coverage, each_key},
    scratch::Scratch,
    source::SourceOptions,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a watch is asked whether it has sent everything. It does not answer while it is still sending.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    /// The EncryptionConfiguration, if the API server has one of yours instead of Rudder's keys.
    #[arg(long, value_name = "FILE")]
    encryption_provider_config: Option<PathBuf>,

    #[command(flatten)]
    pub source: SourceOptions,
}

pub struct Version {
    pub revision: i64,
    /// None unless the backups' log has the write.
    pub time: Option<Time>,
    /// As stored. None for a delete.
    pub value: Option<Bytes>,
    /// The last revision of the backups that have this version.
    pub covered_until: i64,
}

pub struct Past {
    /// None while the server is not running.
    store: Option<Client>,
    backups: Collection,
    decryptor: Decryptor,
    data_dir: DataDir,
    stop: CancellationToken,
}

impl Past {
    pub async fn open(options: &Options, stop: &CancellationToken) -> anyhow::Result<Self> {
        let data_dir = options.source.data_dir();
        let mut backups = Collection::open(&options.source, false).await?;
        let connect = async {
            let store = membership::connect(&data_dir)?;
            let found = timeout(CONNECT_TIMEOUT, store.get(Get::key(CLUSTER_KEY))).await??.kvs;
            anyhow::Ok((
                found.first().and_then(|pair| crate::history::uid(&pair.value)).context("it has no cluster")?,
                store,
            ))
        };
        let store = match connect.await {
            Ok((cluster, store)) => {
                backups.series.retain(|series| series.info.as_ref().is_some_and(|info| info.cluster == cluster));
                Some(store)
            }
            Err(error) => {
                eprintln!("The store cannot be read ({error:#}), so only the backups are.");
                backups.select_cluster("")?;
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
        Ok(Self { store, backups, decryptor, data_dir, stop: stop.clone() })
    }

    /// Says how far back the past is known.
    pub fn extent(&self) -> String {
        match self.backups.coverage().map(|covered| covered.span.first.time).min() {
            Some(time) => format!("the backups begin at {time}"),
            None => "there are no backups, and the store keeps only a few minutes".to_owned(),
        }
    }

    pub async fn decode(&self, key: &str, value: &[u8]) -> anyhow::Result<Object> {
        crate::history::decode(&self.decryptor.decrypt(key.as_bytes(), value).await?).with_context(|| key.to_owned())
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
    pub async fn versions(&self, key: &str) -> anyhow::Result<Vec<Version>> {
        let mut versions = BTreeMap::<i64, Version>::new();
        if let Some(store) = &self.store {
            let recent = recent(store, key).await?.into_iter();
            versions.extend(
                recent.map(|(revision, value)| (revision, Version { revision, time: None, value, covered_until: 0 })),
            );
        }
        let mut all: Vec<Coverage<'_>> = self.backups.coverage().collect();
        all.sort_by_key(|covered| (covered.span.first.revision, -covered.span.last.revision));
        let mut read = RangeInclusive::new(0, 0);
        for Coverage { series, member, chain, span } in all {
            // Servers that share a directory have the same revisions.
            if read.contains(&span.last.revision) {
                continue;
            }
            read = span.first.revision..=span.last.revision;
            series.fetch(|path| path.starts_with(&member.dir)).await?;
            let found = self.in_scratch(|dir, progress| {
                history::versions((member, chain, &span), key.as_bytes(), dir, progress)
                    .map_err(|error| anyhow!(series.explain(&error)))
            })?;
            for history::Version { revision, time, value, .. } in found {
                let version = versions.entry(revision).or_insert(Version { revision, time, value, covered_until: 0 });
                (version.time, version.covered_until) = (version.time.or(time), span.last.revision);
            }
        }
        Ok(versions.into_values().collect())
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
            let store = history::state(&choice, at, dir, progress).map_err(|error| anyhow!(series.explain(&error)))?;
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
        let (scratch, progress) = (Scratch::new(self.data_dir.path())?, Progress::on_terminal(self.stop.clone()));
        let result = block_in_place(|| work(&scratch.join("past"), &progress));
        progress.end();
        result
    }
}

/// Reads page by page. Revision 0 is the current one.
async fn read_range(
    store: &Client,
    prefix: &str,
    revision: i64,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<(String, Bytes)>, Error> {
    let all = Keys::prefix(prefix.to_owned());
    let (mut found, mut from) = (Vec::new(), all.key().clone());
    loop {
        let page =
            store.get(Get::new(Keys::range(from, all.range_end().clone())).revision(revision).limit(200)).await?.kvs;
        let Some(last) = page.last() else { return Ok(found) };
        from = [&last.key[..], b"\0"].concat().into();
        let pairs = page.iter().map(|pair| (String::from_utf8_lossy(&pair.key).into_owned(), &pair.value));
        found.extend(pairs.filter(|(key, _)| is_wanted(key)).map(|(key, value)| (key, Bytes::copy_from_slice(value))));
    }
}

/// The versions that the store still has: the one at its last compaction, and those that a watch from there sends.
async fn recent(store: &Client, key: &str) -> Result<Vec<(i64, Option<Bytes>)>, Error> {
    let mut compacted = 0;
    loop {
        match since(store, key, compacted).await {
            Err(Error::WatchCompacted { compact_revision }) => compacted = compact_revision,
            Err(Error::Etcd(EtcdError::Compacted)) if compacted > 0 => compacted = 0,
            result => return result,
        }
    }
}

async fn since(store: &Client, key: &str, compacted: i64) -> Result<Vec<(i64, Option<Bytes>)>, Error> {
    let found = store.get(Get::key(key.to_owned()).revision(compacted)).await?;
    let until = found.header.map_or(0, |header| header.revision);
    let at_compaction = found.kvs.into_iter().filter(|_| compacted > 0);
    let mut versions: Vec<_> = at_compaction.map(|pair| (pair.mod_revision, Some(pair.value))).collect();
    if compacted >= until {
        return Ok(versions);
    }
    let mut watcher = store.watch(Watch::key(key.to_owned()).from_revision(compacted + 1).on_its_own_stream()).await?;
    let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
    loop {
        tokio::select! {
            _ = ticks.tick() => watcher.request_progress(),
            response = watcher.next() => {
                let response = response?;
                if response.events.is_empty() && response.header.is_some_and(|header| header.revision >= until) {
                    return Ok(versions);
                }
                for event in response.events {
                    let is_put = event.r#type() == EventType::Put;
                    versions.extend(event.kv.map(|pair| (pair.mod_revision, is_put.then_some(pair.value))));
                }
            }
        }
    }
}
