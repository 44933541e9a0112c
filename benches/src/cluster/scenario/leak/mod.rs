//! Many pods' lives in a short time, and whether the servers hold more after them. [`level`] has the rule.
//!
//! Each sample is taken in the same state: all pods run, their Events have expired, and the history is compacted.

mod level;

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use hyper::Method;
use tokio::{
    task::spawn_local,
    time::{sleep, sleep_until},
};

pub use self::level::LIVES_MIN;
use self::level::Trend;
use super::{Cluster, churn::DELETE, servers::scrape, until};
use crate::cluster::{
    client::{Client, Verb},
    control_plane::Settings,
    ledger::Replacement,
    message::Object,
    metrics::Metrics,
    slo::{Operation, Slo},
};

/// By default Events stay for an hour and history for up to ten minutes, and both would look like a leak.
pub const SETTINGS: Settings =
    Settings { api_server: &["event-ttl=15s", "etcd-compaction-interval=15s"], controllers: &[] };
/// The most pods that are being replaced at a time.
const WINDOW: usize = 300;
/// A sample is the least of this many readings. A leak raises them all, and passing work, such as a backup, only some.
const READINGS: usize = 5;
const PAUSE: Duration = Duration::from_secs(1);
const LIST_EVENTS: Operation = Operation(Slo::List, "list events");

const QUANTITIES: [&str; 5] = ["heap bytes", "native heap bytes", "descriptors", "threads", "tasks"];
type Sample = [f64; QUANTITIES.len()];

fn reading(metrics: &Metrics) -> anyhow::Result<Sample> {
    // RocksDB's cache and write buffers have fixed limits. Their swings would hide a leak, and their filling feign one.
    let bounded = metrics.get("pintle_rocksdb_block_cache_bytes")? + metrics.get("pintle_rocksdb_memtable_bytes")?;
    Ok([
        metrics.get("rudder_heap_bytes")?,
        metrics.get("rudder_native_heap_bytes")? - bounded,
        metrics.get("process_open_fds")?,
        metrics.get("process_threads")?,
        metrics.get("rudder_tasks")?,
    ])
}

async fn sample(server: &Client) -> anyhow::Result<Sample> {
    let mut least = reading(&scrape(server).await?)?;
    for _ in 1..READINGS {
        // The readings must not all meet the same passing work.
        sleep(PAUSE).await;
        let next = reading(&scrape(server).await?)?;
        least = std::array::from_fn(|quantity| least[quantity].min(next[quantity]));
    }
    Ok(least)
}

/// Repeats a deletion that fails, because the scenario waits for each pod's replacement.
async fn delete(admin: Rc<Client>, pod: Rc<str>) {
    while admin.call(DELETE, Verb::json(Method::DELETE, "{}"), &pod).await.is_err_and(|error| !error.is_status(404)) {
        sleep(PAUSE).await;
    }
}

impl Cluster {
    /// The servers need [`SETTINGS`]. No pod changes for at least `rest` before each sample.
    pub async fn leak(&self, lives: u32, rest: Duration) -> anyhow::Result<()> {
        // A server without the metrics fails now, and not after the first fifth.
        reading(&scrape(self.admin()).await?)?;
        let start = self.stopwatch()?;
        let mut samples = vec![Vec::new(); self.admins.all().len()];
        let mut lived = 0;
        let mut busy = Duration::ZERO;
        for checkpoint in level::checkpoints(lives) {
            let began = Instant::now();
            self.replace_pods(checkpoint - lived).await?;
            busy += began.elapsed();
            lived = checkpoint;
            self.settle(rest).await?;
            for (((name, _), server), samples) in start.servers.iter().zip(self.admins.all()).zip(&mut samples) {
                let sample = sample(server).await?;
                let values = QUANTITIES.iter().zip(sample).map(|(quantity, value)| format!("{value} {quantity}"));
                eprintln!("leak: {name} after {lived} lives: {}", values.collect::<Vec<_>>().join(", "));
                samples.push(sample);
            }
        }
        self.figure("leak: lives/s, without the rests", f64::from(lives) / busy.as_secs_f64());
        self.server_figures("leak", &self.spent(&start)?).await?;
        self.memory_figures("leak")?;

        let mut growing = Vec::new();
        for ((name, _), samples) in start.servers.iter().zip(&samples) {
            for (index, quantity) in QUANTITIES.iter().enumerate() {
                let trend = Trend::of(&samples.iter().map(|sample| sample[index]).collect::<Vec<_>>(), lives);
                let subject = format!("{quantity} of {name}");
                self.trend_figures(&subject, &trend);
                growing.extend((!trend.is_level()).then_some(subject));
            }
        }
        ensure!(growing.is_empty(), "not level after the first fifth: {}", growing.join(", "));
        Ok(())
    }

    fn trend_figures(&self, subject: &str, trend: &Trend) {
        self.figure(format!("leak: {subject}, the most in the second fifth"), trend.second.max);
        self.figure(format!("leak: {subject}, the least in the last fifth"), trend.last.min);
        self.figure(format!("leak: {subject}, growth in 1,000 lives"), trend.growth() * 1e3);
        self.figure(format!("leak: {subject}, growth in 1,000 lives at most"), trend.growth_bound() * 1e3);
    }

    /// Deletes random pods as fast as their ReplicaSets replace them. Returns when the last replacement runs.
    async fn replace_pods(&self, count: usize) -> anyhow::Result<()> {
        let window = WINDOW.min(self.size.pods.div_ceil(3) as usize);
        let before = self.started();
        for deleted in 0..count {
            until(|| before + deleted < self.started() + window).await;
            let replacement = Replacement::begin(&self.load.recorder, Instant::now());
            let pod = self.load.ledger.borrow_mut().doom(replacement).context("no pod is running")?;
            spawn_local(delete(self.admin().clone(), pod));
        }
        until(|| self.started() >= before + count).await;
        Ok(())
    }

    /// Waits until the servers have dropped what they keep of past pods by design. Events and history are polled,
    /// because a watch would be part of the sample, and a compaction is not announced.
    async fn settle(&self, rest: Duration) -> anyhow::Result<()> {
        let rested = Instant::now() + rest;
        for number in 0..self.size.namespaces {
            while self.has_events(&self.size.namespace(number)).await? {
                sleep(PAUSE).await;
            }
        }
        let revision = scrape(self.admin()).await?.get("etcd_debugging_mvcc_current_revision")?;
        for server in self.admins.all() {
            while scrape(server).await?.get("etcd_debugging_mvcc_compact_revision")? < revision {
                sleep(PAUSE).await;
            }
        }
        // Buffers and caches that expire by age do not report it.
        sleep_until(rested.into()).await;
        Ok(())
    }

    async fn has_events(&self, namespace: &str) -> anyhow::Result<bool> {
        let path = format!("/api/v1/namespaces/{namespace}/events?limit=1");
        let list = self.admin().call(LIST_EVENTS, Verb::GET, &path).await.context("list Events")?;
        Ok(Object::unwrap(&list).context("a list is not in protobuf")?.list_items().next().is_some())
    }
}
