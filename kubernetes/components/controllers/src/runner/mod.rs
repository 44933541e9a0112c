//! Runs the controllers: it feeds their work queues from the shared informers and executes their plans.
//!
//! | file | job |
//! |---|---|
//! | `watch.rs` | event handlers, which map a change of an object to queue keys |
//! | `slow_events.rs` | moves a handler off the runtime's threads while its events are slow |
//! | `view.rs`, `informers.rs`, `read.rs` | what a plan reads: informer caches, live reads and its own state |
//! | `plan.rs`, `write.rs` | what a plan returns |
//! | `worker.rs` | the work queue loop, with backoff |
//! | `throttle.rs` | batches the syncs of a key that changes constantly, the more the larger it is |
//! | `executor.rs` | sends a plan's writes in batches |
//! | `expectations.rs` | holds a key back until the informers show its writes |

mod error;
mod executor;
mod expectations;
mod informers;
mod metrics;
mod plan;
mod read;
mod slow_events;
mod throttle;
mod view;
mod watch;
mod worker;
mod write;

use std::{sync::Arc, time::Duration};

use api_client::{Client, Key};
use futures::future::BoxFuture;
use host::task::SpawnInSet as _;
use time::OffsetDateTime;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub use metrics::{Counter, leads};
pub use plan::{Event, Outcome, Plan, Planned, Step, Stop};
pub use read::{Read, Response, send_all};
pub use view::{LIVE_OBJECT_COST, View};
pub use watch::{Watch, controller_keys};
use worker::Worker;
pub use write::{Action, Write};

pub trait Controller: Send + Sync + 'static {
    /// The informers that plans read, each with its event handler.
    fn watches(&self) -> Vec<Watch>;

    /// Computes the writes for `key`. It has no effects: the same arguments give the same plan.
    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned;

    /// Keys that are queued at the start, for work that no event triggers.
    fn initial_keys(&self) -> Vec<Key> {
        Vec::new()
    }

    /// How many keys are processed concurrently.
    fn workers(&self) -> usize {
        5
    }

    /// The ceiling of the backoff of a key that keeps failing.
    fn max_backoff(&self) -> Duration {
        Duration::from_secs(1000)
    }

    /// Whether a key that keeps causing writes is synced at most 20 times a second. This suits controllers that
    /// summarize many pods in one object.
    fn batches_updates(&self) -> bool {
        false
    }

    /// A loop that replaces watches and plans, for a controller that discovers its resources at run time.
    fn run_standalone(&self, _client: Client, _stop: CancellationToken) -> Option<BoxFuture<'static, ()>> {
        None
    }
}

/// A controller with the identity that it runs under.
pub struct Instance {
    pub controller: Box<dyn Controller>,
    /// The controller's name in logs.
    pub name: &'static str,
    /// The `name` label of its work queue metrics.
    pub queue_name: &'static str,
    /// The source component of its events.
    pub event_source: &'static str,
    /// The client for its writes and live reads.
    pub client: Client,
}

/// Runs the controllers until `stop`. `reader` is the client of the informers.
pub async fn run(instances: Vec<Instance>, reader: &Client, clock: fn() -> OffsetDateTime, stop: CancellationToken) {
    // Typed informers start first, so that users of metadata share them instead of starting a second watch.
    let watches: Vec<_> = instances.iter().map(|instance| instance.controller.watches()).collect();
    let typed = watches.iter().flatten().filter(|watch| watch.is_typed_and_shared());
    let _typed: Vec<_> = typed.map(|watch| watch.start(reader)).collect();
    let mut running = JoinSet::new();
    for (instance, watches) in instances.into_iter().zip(watches) {
        let client = instance.client.clone().with_informers_of(reader);
        if let Some(standalone) = instance.controller.run_standalone(client, stop.clone()) {
            running.spawn_boxed(standalone);
        } else {
            let worker = Worker::new(instance, &watches, reader, clock);
            running.spawn_boxed(Arc::new(worker).run(watches, stop.clone()));
        }
    }
    while running.join_next().await.is_some() {}
}
