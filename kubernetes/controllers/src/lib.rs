//! What kube-controller-manager does. A controller looks at what is there and says what to write; one runner carries
//! that out.
//!
//! ```text
//! watches ──> caches ──> keys ──> queue ──> plan(key, view, now) ──> writes ──> API server
//!    ^                                                                             │
//!    └─────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! Invariants:
//! - [`Controller::plan`] is a pure function. What it must know beyond the caches it asks for through its [`View`].
//! - The process may end between any two writes: the next plan goes on from whatever is there.
//! - A key is planned again only when the caches show what was written for it, so nothing is made twice.
//!
//! To add a controller: write `src/<its name>.rs` with a type that implements [`Controller`], and give it a line in
//! `src/list.rs`. [`Controller::watches`] says what it reads and which keys a change concerns, [`Controller::plan`] what
//! is to be written. `service_account.rs` is the smallest example; `claims.rs`, `pods.rs` and `status.rs` have what several
//! need. Its scenes go to `tests/scenes/`.

mod autoscaler;
mod certificates;
mod claims;
mod cluster_roles;
mod cron_job;
mod daemon_set;
mod deployment;
mod discovery;
mod disruption;
mod endpoints;
mod garbage;
mod history;
mod job;
mod list;
mod names;
mod namespace;
mod node_affinity;
mod nodes;
mod pods;
mod quota;
mod replica_set;
mod root_ca;
mod runner;
mod scale;
mod service_account;
mod service_cidr;
mod share;
mod stateful_set;
mod status;
mod template;
mod tokens;
mod ttl_after_finished;
mod volumes;

use futures::future::BoxFuture;
use std::sync::Arc;

use api_client::{Client, EventRecorder, Kind, LeaderLease, resource::LEASES};
use time::OffsetDateTime;
use tokio_util::sync::CancellationToken;

pub use certificates::CertificateOptions;
pub use runner::{
    Action, Answer, Controller, Counter, Event, Outcome, Plan, Planned, Question, Step, Stop, Then, View, Watch, Write,
    by_controller,
};
pub use volumes::local_path_class;

/// What the controllers get from the program that starts them.
#[derive(Clone)]
pub struct Options {
    /// Reads what all controllers see, and holds the lease.
    pub client: Client,
    /// The client of a service account in `kube-system`. Each controller writes with its own.
    pub client_for: Arc<dyn Fn(&str) -> Client + Send + Sync>,
    /// This process's name in the leader lease; without one there is no lease and no other process may run.
    pub identity: Option<String>,
    /// Which controllers run, as in `--controllers`: `*`, names, and names after a `-`.
    pub controllers: Vec<String>,
    /// The addresses that pods get, one range an address family.
    pub cluster_cidrs: Vec<String>,
    /// Whether nodes get a part of `cluster_cidrs` each.
    pub allocate_node_cidrs: bool,
    /// The certificate (PEM) that pods believe the API server with.
    pub root_ca: Option<String>,
    /// Certificate and key (PEM) that sign certificate requests.
    pub signer: Option<(String, String)>,
    pub certificates: CertificateOptions,
    pub clock: fn() -> OffsetDateTime,
}

impl Options {
    pub fn new(client: Client, client_for: impl Fn(&str) -> Client + Send + Sync + 'static) -> Self {
        Self {
            client,
            client_for: Arc::new(client_for),
            identity: None,
            controllers: vec!["*".into()],
            cluster_cidrs: Vec::new(),
            allocate_node_cidrs: false,
            root_ca: None,
            signer: None,
            certificates: CertificateOptions::default(),
            clock: OffsetDateTime::now_utc,
        }
    }

    /// Whether `--controllers` lets this one run. The last word about a name counts; `*` is all that run by default.
    fn wants(&self, name: &str, by_default: bool) -> bool {
        for wanted in &self.controllers {
            let unwanted = wanted.strip_prefix('-');
            if names::current(unwanted.unwrap_or(wanted)) == name {
                return unwanted.is_none();
            }
        }
        by_default && self.controllers.iter().any(|wanted| wanted == "*")
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process may lead now: this one has to end.
    #[error("leader lease lost")]
    LeaseLost,
    #[error("{0:?} is not in the list of known controllers")]
    UnknownController(String),
}

/// Runs the controllers until `stop`, then lets each finish what it writes.
pub fn run(options: Options, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        for wanted in &options.controllers {
            let name = names::current(wanted.strip_prefix('-').unwrap_or(wanted));
            let is_known =
                name == "*" || names::is_elsewhere(&name) || list::ALL.iter().any(|entry| entry.name == name);
            if !is_known {
                return Err(Error::UnknownController(name));
            }
        }
        let Some(identity) = &options.identity else {
            runner::run(&options, list::ALL, stop).await;
            return Ok(());
        };

        let mut lease = LeaderLease::new(options.client.clone(), "kube-system", "kube-controller-manager", identity);
        tokio::select! {
            () = lease.acquire() => {}
            () = stop.cancelled() => return Ok(()),
        }
        if let Ok(object) = options.client.get(&LEASES, "kube-system", "kube-controller-manager").await {
            let events = EventRecorder::new(options.client.clone(), identity, "");
            events.event(&object, Kind::Normal, "LeaderElection", format!("{identity} became leader"));
        }
        let leads = runner::leads("kube-controller-manager");
        leads.set(1);
        let work = stop.child_token();
        let mut running = std::pin::pin!(runner::run(&options, list::ALL, work.clone()));
        tokio::select! {
            () = &mut running => Ok(()),
            () = lease.hold() => {
                leads.set(0);
                work.cancel();
                running.await;
                Err(Error::LeaseLost)
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_choose_controllers() {
        let nothing = tower::service_fn(|_| async { Err::<http::Response<api_client::Body>, _>("".into()) });
        let client = Client::over(api_client::Service::new(nothing));
        let mut options = Options::new(client.clone(), move |_| client.clone());
        let (job, cron, tokens) = ("job-controller", "cronjob-controller", "token-cleaner-controller");
        assert!(options.wants(job, true) && !options.wants(tokens, false));
        options.controllers = vec!["*".into(), "-job".into(), "token-cleaner-controller".into()];
        assert!(!options.wants(job, true) && options.wants(tokens, false) && options.wants(cron, true));
        options.controllers = vec!["job-controller".into()];
        assert!(options.wants(job, true) && !options.wants(cron, true));
    }
}
