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

mod accounts;
mod autoscaler;
mod certificates;
mod cluster_roles;
#[deprecated(note = "controllers work on typed objects now, and their API is private to this crate")]
mod compat;
mod cron_job;
mod daemon_set;
mod deployment;
mod discovery;
mod disruption;
mod endpoints;
mod garbage;
mod history;
mod job;
mod leader;
mod list;
mod names;
mod namespace;
mod nodes;
mod objects;
mod policy_status;
mod quota;
mod replica_set;
mod root_ca;
mod runner;
mod scale;
mod service_account;
mod service_cidr;
mod stateful_set;
mod template;
mod tokens;
mod ttl_after_finished;
mod volumes;

use futures::future::BoxFuture;
use std::sync::Arc;

use api_client::{Client, Key, LeaseTimings};
use time::OffsetDateTime;
use tokio_util::sync::CancellationToken;

pub use accounts::account_client;
pub use certificates::CertificateOptions;
#[allow(deprecated)]
pub use compat::{
    Action, Answer, Controller, Event, Outcome, Plan, Planned, Question, Step, Stop, Then, View, Watch, Write,
    by_controller,
};
pub use nodes::{CidrError, NodeOptions};
pub use runner::Counter;
pub use tokens::KeyError;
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
    /// The Lease object of the leader election.
    pub lease: Key,
    pub lease_timings: LeaseTimings,
    /// Which controllers run, as in `--controllers`: `*`, names, and names after a `-`.
    pub controllers: Vec<String>,
    /// The addresses that pods get, one range an address family.
    pub cluster_cidrs: Vec<String>,
    /// Whether nodes get a part of `cluster_cidrs` each.
    pub allocate_node_cidrs: bool,
    pub nodes: NodeOptions,
    /// The certificate (PEM) that pods believe the API server with.
    pub root_ca: Option<String>,
    /// Certificate and key (PEM) that sign certificate requests.
    pub signer: Option<(String, String)>,
    pub certificates: CertificateOptions,
    /// The private key (PEM) that signs the tokens in service account token Secrets.
    pub service_account_key: Option<String>,
    pub clock: fn() -> OffsetDateTime,
}

impl Options {
    pub fn new(client: Client, client_for: impl Fn(&str) -> Client + Send + Sync + 'static) -> Self {
        Self {
            client,
            client_for: Arc::new(client_for),
            identity: None,
            lease: Key::new("kube-system", "kube-controller-manager"),
            lease_timings: LeaseTimings::default(),
            controllers: vec!["*".into()],
            cluster_cidrs: Vec::new(),
            allocate_node_cidrs: false,
            nodes: NodeOptions::default(),
            root_ca: None,
            signer: None,
            certificates: CertificateOptions::default(),
            service_account_key: None,
            clock: OffsetDateTime::now_utc,
        }
    }

    /// Refuses options that cannot work. [`run`] does this too.
    pub fn check(&self) -> Result<(), Error> {
        for wanted in &self.controllers {
            let name = names::canonical(wanted.strip_prefix('-').unwrap_or(wanted));
            if name != "*" && !names::is_absent(&name) && list::ALL.iter().all(|entry| entry.name != name) {
                return Err(Error::UnknownController(wanted.trim_start_matches('-').to_owned()));
            }
        }
        if self.allocate_node_cidrs && self.wants("node-ipam-controller", true) {
            nodes::NodeIpam::new(&self.cluster_cidrs, &self.nodes).map_err(Error::Cidr)?;
        }
        if let Some((certificate, key)) = &self.signer {
            pki::Issuer::new(certificate, key).map_err(Error::Signer)?;
        }
        if let Some(key) = &self.service_account_key {
            tokens::TokenSecrets::new(key, None).map_err(Error::ServiceAccountKey)?;
        }
        Ok(())
    }

    /// Whether `--controllers` lets this one run. The first word about a name counts; `*` is all that run by default.
    fn wants(&self, name: &str, by_default: bool) -> bool {
        for wanted in &self.controllers {
            let unwanted = wanted.strip_prefix('-');
            if names::canonical(unwanted.unwrap_or(wanted)) == name {
                return unwanted.is_none();
            }
        }
        by_default && self.controllers.iter().any(|wanted| wanted == "*")
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process may lead now. All work has stopped; [`run`] may be called again.
    #[error("leader lease lost")]
    LeaseLost,
    #[error("{0:?} is not in the list of known controllers")]
    UnknownController(String),
    #[error("the service account key cannot be used: {0}")]
    ServiceAccountKey(KeyError),
    #[error("the authority that signs certificates cannot be used: {0}")]
    Signer(pki::Error),
    #[error(transparent)]
    Cidr(CidrError),
}

/// Runs the controllers until `stop`, then lets each finish what it writes and releases the lease.
pub fn run(options: Options, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        options.check()?;
        for name in options.controllers.iter().map(|name| names::canonical(name)).filter(|name| names::is_absent(name))
        {
            tracing::warn!(controller = name, "not started: Rudder does not have this controller");
        }
        match &options.identity {
            Some(identity) => leader::run(&options, identity, stop).await,
            None => {
                run_controllers(&options, stop).await;
                Ok(())
            }
        }
    })
}

/// Runs the enabled controllers until `stop`.
async fn run_controllers(options: &Options, stop: CancellationToken) {
    let mut instances = Vec::new();
    for entry in list::ALL.iter().filter(|entry| options.wants(entry.name, entry.by_default)) {
        let Some(controller) = (entry.make)(options) else {
            tracing::info!(controller = entry.name, "not started: its options are not set");
            continue;
        };
        let client =
            if entry.account.is_empty() { options.client.clone() } else { (options.client_for)(entry.account) };
        let (name, queue_name) = (entry.name, names::queue(entry.name));
        instances.push(runner::Instance { controller, name, queue_name, event_source: entry.source, client });
    }
    runner::run(instances, &options.client, options.clock, stop).await;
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
        options.controllers = vec!["*".into(), "bootstrapsigner".into(), "tokencleaner".into()];
        assert!(options.wants(tokens, false));

        // The names and aliases of kube-controller-manager 1.36.
        let stock = "\
            serviceaccount-token-controller endpoints-controller endpointslice-controller \
            endpointslice-mirroring-controller replicationcontroller-controller pod-garbage-collector-controller \
            resourcequota-controller namespace-controller serviceaccount-controller garbage-collector-controller \
            daemonset-controller job-controller deployment-controller replicaset-controller \
            horizontal-pod-autoscaler-controller disruption-controller statefulset-controller cronjob-controller \
            certificatesigningrequest-signing-controller certificatesigningrequest-approving-controller \
            certificatesigningrequest-cleaner-controller podcertificaterequest-cleaner-controller ttl-controller \
            bootstrap-signer-controller token-cleaner-controller node-ipam-controller node-lifecycle-controller \
            taint-eviction-controller device-taint-eviction-controller persistentvolume-binder-controller \
            persistentvolume-attach-detach-controller persistentvolume-expander-controller \
            clusterrole-aggregation-controller persistentvolumeclaim-protection-controller \
            persistentvolume-protection-controller podgroup-protection-controller ttl-after-finished-controller \
            root-ca-certificate-publisher-controller kube-apiserver-serving-clustertrustbundle-publisher-controller \
            ephemeral-volume-controller storageversion-garbage-collector-controller resourceclaim-controller \
            resourcepoolstatusrequest-controller legacy-serviceaccount-token-cleaner-controller \
            validatingadmissionpolicy-status-controller volumeattributesclass-protection-controller \
            service-cidr-controller storage-version-migrator-controller selinux-warning-controller \
            service-lb-controller node-route-controller cloud-node-lifecycle-controller daemonset statefulset \
            replicaset deployment horizontalpodautoscaling job cronjob bootstrapsigner tokencleaner csrsigning \
            csrapproving csrcleaner root-ca-cert-publisher service nodeipam nodelifecycle cloud-node-lifecycle route \
            persistentvolume-binder attachdetach persistentvolume-expander ephemeral-volume endpoint \
            replicationcontroller podgc resourcequota namespace serviceaccount ttl garbagecollector pvc-protection \
            pv-protection ttl-after-finished legacy-service-account-token-cleaner storage-version-gc endpointslice \
            endpointslicemirroring disruption clusterrole-aggregation resource-claim-controller serviceaccount-token \
            svm";
        options.controllers = stock.split(' ').flat_map(|name| [name.to_owned(), format!("-{name}")]).collect();
        options.check().unwrap();
        options.controllers = vec!["-jobs".into()];
        assert_eq!(options.check().unwrap_err().to_string(), "\"jobs\" is not in the list of known controllers");
    }
}
