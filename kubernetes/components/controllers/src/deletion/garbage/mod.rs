//! The garbage collector (`garbagecollector/garbagecollector.go`). It deletes objects whose owners are all gone, and
//! carries out foreground and orphaning deletions.
//!
//! It learns from discovery which resources to watch, so it has its own loop instead of a plan:
//!
//! | file | job |
//! |---|---|
//! | this one | repeats discovery, and runs the workers |
//! | [`monitors`] | feeds the graph from one informer for each resource |
//! | [`graph`] | holds the owners and dependents of all objects |
//! | [`sync`] | checks one object against the API server, and writes |
//! | [`decide`] | chooses that write, without I/O |
//!
//! Invariant: a dependent is deleted only if the API server says that its owner does not exist, or the owner's deletion
//! was observed. An error, a failed discovery or an unserved version never counts as an absent owner.

mod decide;
mod graph;
mod monitors;
mod sync;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api_client::{
    Client, EventRecorder, Key, Queue, Resource,
    progress::Progress,
    resource::{CUSTOM_RESOURCE_DEFINITIONS, PODS},
};
use api_types::Str;
use futures::future::BoxFuture;
use host::{backoff::Backoff, task::SpawnInSet as _};
use parking_lot::Mutex;
use time::OffsetDateTime;
use tokio::{
    sync::{Notify, Semaphore},
    task::JoinSet,
    time::Instant,
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::{
    objects::discovery::Discovery,
    runner::{Controller, Plan, Planned, View, Watch},
};
use graph::Graph;
use monitors::{Monitors, RestMapper};

const WORKERS: usize = 20;
/// A check reads each owner from the API server. Only one worker at a time takes an object with more owners than this.
const MANY_OWNERS: usize = 64;
/// How often discovery is repeated while no CustomResourceDefinition changes.
const DISCOVERY_PERIOD: Duration = Duration::from_secs(30);
/// How long the start waits for all informers together. A resource that cannot be listed must not stop collection.
const INITIAL_SYNC_TIMEOUT: Duration = Duration::from_secs(30);
/// How long terminating owners wait for the informer of a resource that appears later.
const LATER_SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// The initial backoff of a failed discovery.
const FIRST_BACKOFF: Duration = Duration::from_millis(400);
/// An object is logged once, after this many failures in a row (about 20 s).
const FAILURES_BEFORE_WARNING: u32 = 12;

pub struct GarbageCollector;

impl Controller for GarbageCollector {
    fn watches(&self) -> Vec<Watch> {
        Vec::new()
    }

    fn plan(&self, _key: &Key, _view: &View, _now: OffsetDateTime) -> Planned {
        Ok(Plan::none())
    }

    fn run_standalone(&self, client: Client, stop: CancellationToken) -> Option<BoxFuture<'static, ()>> {
        Some(Box::pin(run(client, stop)))
    }
}

struct Collector {
    /// Its responses hold only metadata.
    client: Client,
    events: EventRecorder,
    graph: Mutex<Graph>,
    /// The uids of the objects to check.
    queue: Queue<Str>,
    mapper: Mutex<RestMapper>,
    /// Objects with an owner of a kind that is not served. They are queued again when the served kinds change.
    unresolved: Mutex<HashSet<Str>>,
    /// Resources whose first list is not in the graph yet, and until when owners wait for it.
    unsynced: Mutex<HashMap<Resource, Instant>>,
    /// The terminating owners that wait for those lists.
    deferred: Mutex<HashSet<Str>>,
    has_synced: Notify,
    /// The permit for an object with [`MANY_OWNERS`].
    long_check: Semaphore,
    progress: Arc<Progress>,
}

async fn run(client: Client, stop: CancellationToken) {
    let collector = Arc::new(Collector {
        events: EventRecorder::new(client.clone(), "garbage-collector-controller", ""),
        client: client.clone().metadata_only(),
        graph: Mutex::default(),
        queue: Queue::default(),
        mapper: Mutex::default(),
        unresolved: Mutex::default(),
        unsynced: Mutex::default(),
        deferred: Mutex::default(),
        has_synced: Notify::new(),
        long_check: Semaphore::new(1),
        progress: Progress::register("garbage-collector-controller"),
    });
    let mut workers = JoinSet::new();
    stop.run_until_cancelled(collector.follow_discovery(&client, &mut workers)).await;
    collector.queue.close();
    while workers.join_next().await.is_some() {}
}

impl Collector {
    /// Repeats discovery forever, and starts the workers once the graph is filled.
    async fn follow_discovery(self: &Arc<Self>, client: &Client, workers: &mut JoinSet<()>) {
        let mut definitions = client.metadata_informer(&CUSTOM_RESOURCE_DEFINITIONS).subscribe();
        let mut monitors = Monitors::default();
        let mut backoff = Backoff::new(FIRST_BACKOFF, DISCOVERY_PERIOD);
        let mut starting = Some(self.progress.begin("its first discovery"));
        loop {
            match Discovery::fetch(client).await {
                Ok(discovery) => {
                    let timeout = if workers.is_empty() { INITIAL_SYNC_TIMEOUT } else { LATER_SYNC_TIMEOUT };
                    self.resync_monitors(&discovery, &mut monitors, timeout);
                    // Without the core group the graph would lack the pods.
                    if workers.is_empty() && !discovery.has_failed(&PODS) {
                        while let Some(left) = self.sync_time_left() {
                            let _ = tokio::time::timeout(left, self.has_synced.notified()).await;
                        }
                        (0..WORKERS).for_each(|_| drop(workers.spawn_boxed(self.clone().work())));
                        starting.take();
                    }
                    if discovery.failures.is_empty() {
                        backoff = Backoff::new(DISCOVERY_PERIOD, DISCOVERY_PERIOD);
                    }
                }
                Err(error) => warn!(%error, "discovery failed, retrying"),
            }
            if tokio::time::timeout(backoff.next_delay(), definitions.recv()).await.is_ok() {
                // The API server serves a definition's resource a moment later, and definitions often come in groups.
                tokio::time::sleep(Duration::from_secs(1)).await;
                while definitions.try_recv().is_some() {}
            }
        }
    }

    fn resync_monitors(self: &Arc<Self>, discovery: &Discovery, monitors: &mut Monitors, sync_timeout: Duration) {
        for failure in &discovery.failures {
            debug!(%failure, "discovery failed for a group version");
        }
        let has_changed = self.mapper.lock().update(discovery);
        monitors.update(self, discovery, sync_timeout);
        if has_changed {
            self.enqueue(std::mem::take(&mut *self.unresolved.lock()));
        }
    }

    /// How much longer to wait for informers. Until they have synced, the graph may lack dependents.
    fn sync_time_left(&self) -> Option<Duration> {
        let now = Instant::now();
        let mut unsynced = self.unsynced.lock();
        unsynced.retain(|_, deadline| *deadline > now);
        unsynced.values().max().map(|deadline| *deadline - now)
    }

    /// Returns whether the owner must wait for informers. It is then queued again when that wait is over.
    fn defer(&self, uid: &Str) -> bool {
        let mut deferred = self.deferred.lock();
        let Some(left) = self.sync_time_left() else {
            deferred.remove(uid);
            return false;
        };
        deferred.insert(uid.clone());
        self.queue.add_after(uid.clone(), left);
        true
    }

    /// Records that the resource's first list is in the graph.
    fn set_synced(&self, resource: &Resource) {
        let mut deferred = self.deferred.lock();
        self.unsynced.lock().remove(resource);
        self.enqueue(deferred.drain());
        self.has_synced.notify_one();
    }

    fn enqueue(&self, uids: impl IntoIterator<Item = Str>) {
        uids.into_iter().for_each(|uid| self.queue.add(uid));
    }

    async fn work(self: Arc<Self>) {
        while let Some(uid) = self.queue.next().await {
            let is_long = self.graph.lock().owner_count(&uid) > MANY_OWNERS;
            let Ok(_permit) = is_long.then(|| self.long_check.try_acquire()).transpose() else {
                self.queue.add_after(uid.clone(), Duration::from_secs(1));
                self.queue.done(&uid);
                continue;
            };
            self.unresolved.lock().remove(&uid);
            match self.sync(&uid).await {
                Ok(()) => self.queue.forget(&uid),
                Err(error) => {
                    if self.queue.failures(&uid) == FAILURES_BEFORE_WARNING {
                        let object = self.graph.lock().identity(&uid).map(ToString::to_string);
                        warn!(%uid, object, %error, "garbage collection keeps failing for an object");
                    } else if !error.is_conflict() {
                        debug!(%uid, %error, "garbage collection failed for an object, retrying");
                    }
                    self.queue.retry(uid.clone());
                }
            }
            self.queue.done(&uid);
        }
    }
}
