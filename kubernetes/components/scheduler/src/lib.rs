//! The scheduler: it assigns each pending pod to the best feasible node, or reports why there is none.
//!
//! ```text
//! informers ──> cache ──┐           ┌──> bind
//!     │                 ├─> schedule┤
//!     └───────> queue ──┘           └──> preemption, FailedScheduling, back to the queue
//! ```
//!
//! A module imports only from those below it.
//!
//! | module | purpose |
//! |---|---|
//! | `event_loop` | applies informer events, runs one scheduling cycle after another, for a pod or a gang; starts the writes |
//! | `what_if` | [`WhatIf`]: scheduling without a cluster |
//! | `config` | [`Options`], the flags and the `KubeSchedulerConfiguration` |
//! | `bind` | the binding cycle, and patches of a pod's status |
//! | `extender` | [`Extender`]: HTTP calls that filter, score or bind |
//! | `schedule` | the scheduling cycle: Filter, Score, PostFilter |
//! | `preemption` | the choice of a node and of its victims |
//! | `plugins` | the plugins, the tables that register them, the equivalence cache, queueing hints |
//! | `allocator` | finds devices on one node for a pod's ResourceClaims |
//! | `metrics` | upstream's metrics |
//! | `queue` | pending pods: active, in backoff, unschedulable or gated |
//! | `cache` | nodes with their assigned and assumed pods, volumes, devices, disruption budgets, and their indexes |
//! | `framework` | shared types: `PodInfo`, `NodeInfo`, the pod signature, [`Profile`], [`FitError`] |
//!
//! Invariants:
//! - Scheduling cycles run one at a time, and do no I/O except for calls to extenders. They run off the runtime's
//!   threads, and `framework/limits.rs` bounds what one pod may ask for.
//! - A pod is assumed on its node from the end of its cycle, before the binding is written.
//! - Pods and nodes are the informers' objects. Pods of one template share what is parsed from them.

mod allocator;
mod bind;
mod cache;
mod config;
mod event_loop;
mod extender;
mod framework;
mod metrics;
mod plugins;
mod preemption;
mod queue;
mod schedule;
mod what_if;

use api_client::{Client, Key, LeaderLease, LeaseLost, Term};
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

pub use config::{ConfigError, FLAG_DECLARATIONS, FLAGS, InvalidConfig, Options};
pub use extender::{Extender, ExtenderConfigError};
pub use framework::{FitError, Profile};
pub use what_if::WhatIf;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process may lead now. All work has stopped, and [`run`] may be called again.
    #[error("leader lease lost")]
    LeaseLost,
}

/// Schedules pods until `stop`, then waits for the writes in flight.
pub fn run(client: Client, options: Options, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let Some(identity) = options.identity.clone() else {
            event_loop::run(client, options, stop).await;
            return Ok(());
        };
        let Key { namespace, name } = options.lease.clone();
        let lease = LeaderLease::new(client.clone(), &namespace, &name, &identity).with_timings(options.lease_timings);
        let work = |term: Term| event_loop::run(term.fence(&client), options, stop.clone());
        lease.lead("default-scheduler", &stop, work).await.map_err(|LeaseLost| Error::LeaseLost)
    })
}
