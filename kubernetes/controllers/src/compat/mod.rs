//! Carries out the controllers' plans.

mod ask;
mod plan;
mod sync;
mod view;
mod written;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::{Duration, Instant},
};

use api_client::{Caches, Client, EventRecorder, Key, Queue, Resource};
use futures::future::BoxFuture;
use time::OffsetDateTime;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

pub use crate::runner::Counter;
use crate::runner::Metrics;
use crate::{Options, list::Entry, names};
pub use ask::ask_all;
pub use plan::{Action, Event, Outcome, Plan, Step, Then, Write};
use sync::Worker;
use view::Indexes;
pub use view::{Answer, Question, Stop, View, Watch, by_controller, owners};

/// A plan, or what keeps from making one.
pub type Planned = Result<Plan, Stop>;

pub trait Controller: Send + Sync + 'static {
    /// The caches that plans read, and the keys that a change in each concerns.
    fn watches(&self) -> Vec<Watch>;

    /// What to write for `key`, given all that is there. Without effects; the same arguments give the same plan.
    fn plan(&self, key: &Key, view: &dyn View, now: OffsetDateTime) -> Planned;

    /// Keys to plan at the start, for what no change brings up.
    fn first(&self) -> Vec<Key> {
        Vec::new()
    }

    /// How many keys are worked on at the same time.
    fn workers(&self) -> usize {
        5
    }

    /// The ceiling of the backoff of a key that keeps failing.
    fn longest_retry(&self) -> Duration {
        Duration::from_secs(1000)
    }

    /// Its own loop, for a controller that learns only at run time what to follow. Then nothing else is asked of it.
    fn run_alone(&self, _client: Client, _stop: CancellationToken) -> Option<BoxFuture<'static, ()>> {
        None
    }
}

pub async fn run(options: &Options, entries: &[Entry], stop: CancellationToken) {
    let caches = Arc::new(Caches::new(options.client.clone()));
    let indexes = Arc::new(Indexes::new(caches));
    let mut running = JoinSet::new();
    let mut instances = Vec::new();
    for entry in entries {
        if !options.wants(entry.name, entry.by_default) {
            continue;
        }
        let Some(controller) = (entry.make)(options) else {
            info!(controller = entry.name, "not started: its options are not set");
            continue;
        };
        let client =
            if entry.account.is_empty() { options.client.clone() } else { (options.client_for)(entry.account) };
        let controller = match controller {
            crate::list::Made::Json(controller) => controller,
            crate::list::Made::Typed(controller) => {
                let (name, queue_name) = (entry.name, names::queue(entry.name));
                instances.push(crate::runner::Instance {
                    controller,
                    name,
                    queue_name,
                    event_source: entry.source,
                    client,
                });
                continue;
            }
        };
        if let Some(alone) = controller.run_alone(client.clone(), stop.clone()) {
            running.spawn(alone);
            continue;
        }
        let worker = Worker {
            events: EventRecorder::new(client.clone(), entry.source, ""),
            client,
            reader: options.client.clone(),
            queue: Queue::with_max_backoff(controller.longest_retry()),
            watched: controller.watches().into_iter().map(|watch| watch.resource).collect(),
            controller,
            name: entry.name,
            indexes: indexes.clone(),
            metrics: Metrics::of(names::queue(entry.name)),
            written: Default::default(),
            added: Default::default(),
            memories: Default::default(),
            clock: options.clock,
        };
        running.spawn(Arc::new(worker).run(stop.clone()));
    }
    crate::runner::run(instances, &options.client, options.clock, stop).await;
    while running.join_next().await.is_some() {}
}

/// Follows one watch until its cache ends.
async fn feed(worker: Arc<Worker>, watch: Watch) {
    let mut changes = worker.indexes.cache(&watch.resource).subscribe();
    while let Some(change) = changes.recv().await {
        // A panic over one object must not end the feed for all others.
        let Ok(keys) = catch_unwind(AssertUnwindSafe(|| (watch.keys)(&change, &*worker.indexes))) else {
            error!(
                controller = worker.name,
                object = place(&watch.resource, &change.key()),
                "the watch handler panicked"
            );
            continue;
        };
        for key in keys {
            worker.metrics.adds.inc();
            worker.added.lock().entry(key.clone()).or_insert_with(Instant::now);
            worker.queue.add(key);
        }
    }
}

/// How a worker names a resource in its messages.
fn place(resource: &Resource, key: &Key) -> String {
    format!("{} {key}", resource.plural)
}
