//! What kube-scheduler does: a pod without a node gets the one that suits it best, or hears why there is none.
//!
//! ```text
//! watches ──> cluster ──┐
//!    │                  ├──> decide ──> binding
//!    └──> queue ── pod ─┘       └──> why not ──> event, condition, back to the queue
//! ```
//!
//! - [`cluster`] has each node and what its pods take. [`node_rules`] and [`node_scores`] judge one node for one pod.
//! - [`sheet`] keeps these judgements for all pods with equal needs, so that the next one costs a look at the nodes that
//!   changed.
//! - [`spread`] and [`pod_affinity`] look at pods elsewhere: [`tally`] counts those of a kind, [`topology`] groups nodes.
//! - [`pod_volumes`] knows where a pod's claims can be met, by what is in [`storage`].
//! - [`preempt`] finds pods that an important one may displace.
//! - [`decide`] is the way from a pod to its node, [`work`] all that waits or writes.
//!
//! Invariants: decisions are made one after the other, without I/O. A pod counts on its node from the decision on.

mod amounts;
mod cluster;
mod config;
mod config_fields;
mod counts;
mod decide;
mod disks;
mod extended;
mod extender;
mod features;
mod metrics;
mod news;
mod node_rules;
mod node_scores;
mod plugin;
mod pod;
mod pod_affinity;
mod pod_volumes;
mod preempt;
mod profile;
mod queue;
mod report;
mod rules;
mod selector;
mod sheet;
mod spread;
mod storage;
mod supposed;
mod tally;
mod topology;
mod unfit;
mod volume_binding;
mod wake;
mod what_if;
mod work;
mod workloads;
mod writes;

use futures::future::BoxFuture;
use std::{path::PathBuf, time::Duration};

use api_client::{Client, Key, LeaderLease, LeaseLost, LeaseTimings, Term};
use tokio_util::sync::CancellationToken;

pub use config::{ConfigError, FLAGS};
pub use extender::Extender;
pub use profile::Profile;
pub use what_if::WhatIf;

#[derive(Clone)]
pub struct Options {
    /// This process's name in the leader lease; without one there is no lease and no other process may run.
    pub identity: Option<String>,
    /// The scheduler names that pods may ask for.
    pub profiles: Vec<Profile>,
    pub extenders: Vec<Extender>,
    /// How long a pod that failed lets others go first; doubled each time up to the longest.
    pub first_backoff: Duration,
    pub longest_backoff: Duration,
    /// Where the API server is, if flags or the configuration file say it. For who starts the scheduler.
    pub kubeconfig: Option<PathBuf>,
    /// Whether there should be an `identity`. For who starts the scheduler, too.
    pub elects_leader: bool,
    /// The lease that the schedulers of the same profiles compete for.
    pub lease: Key,
    pub lease_timings: LeaseTimings,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            identity: None,
            profiles: vec![Profile::default()],
            extenders: Vec::new(),
            first_backoff: Duration::from_secs(1),
            longest_backoff: Duration::from_secs(10),
            kubeconfig: None,
            elects_leader: true,
            lease: Key::new("kube-system", "kube-scheduler"),
            lease_timings: LeaseTimings::default(),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process may lead now. All work has stopped, and [`run`] may be called again.
    #[error("leader lease lost")]
    LeaseLost,
}

/// Schedules pods until `stop`, then writes what is decided.
pub fn run(client: Client, options: Options, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let Some(identity) = options.identity.clone() else {
            work::run(client, options, stop).await;
            return Ok(());
        };
        let Key { namespace, name } = options.lease.clone();
        let lease = LeaderLease::new(client.clone(), &namespace, &name, &identity).with_timings(options.lease_timings);
        let work = |term: Term| work::run(term.fence(&client), options, stop.clone());
        lease.lead("default-scheduler", &stop, work).await.map_err(|LeaseLost| Error::LeaseLost)
    })
}
