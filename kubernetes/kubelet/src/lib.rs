//! The pods of one node, carried out by a container runtime through CRI.
//!
//! ```text
//! API server ──watch──> pod::run ──> one worker a pod: observe ─> plan::next ─> one step ─┐
//!      ^                                  ^   ^                                            │
//!      └── status, events ────────────────┘   └──── runtime events, probes ── runtime <────┘
//! ```
//!
//! Invariants:
//! - The runtime is the memory. Its labels and annotations carry the stock names, so another kubelet, ours or not, goes on
//!   with the same containers.
//! - What to do next is decided by a pure function ([`pod`]).
//! - The API server may be away for any time: containers run, restart and are probed without it.

mod alone;
mod certificate;
mod cgroup;
mod host;
mod log;
mod network_gate;
mod node;
mod objects;
mod options;
mod pod;
mod pressure;
mod reset;
mod runtime;
mod server;
mod shutdown;
mod stats;
mod time;
mod tree;
mod volume;

use futures::future::BoxFuture;
use std::{
    net::IpAddr,
    path::Path,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use api_client::{
    Cache, Client, EventRecorder, Kind, Selection,
    resource::{PODS, SERVICES},
};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub use alone::{connect, renewed, run_alone};
pub use network_gate::NetworkGate;
pub use options::{BadOption, FLAGS, Options};
pub use reset::remove_all;
pub use runtime::{RuntimeSettings, runtime_settings};
pub use tree::{empty_directory, remove_tree};

/// Pods that are told to end, on their way to their workers.
const ORDERS: usize = 64;
/// How often the node's address and the runtime's cgroup driver are checked.
const RECHECK: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("container runtime {endpoint}: {error}")]
    Runtime { endpoint: String, error: String },
    #[error(
        "the container runtime at {endpoint} does not serve CRI v1. Docker's containerd.io package switches it off: \
         remove \"cri\" from disabled_plugins in /etc/containerd/config.toml and restart containerd. If it is not \
         listed there, `ctr plugins ls` shows why it failed; containerd must be 1.6 or newer"
    )]
    CriUnavailable { endpoint: String },
    #[error("{0}")]
    Machine(#[from] std::io::Error),
    #[error("{0}")]
    Preflight(String),
    #[error("the kubelet's server: {0}")]
    Tls(String),
    #[error("no address for this node: give its IP")]
    Address,
    #[error("--kubeconfig is missing")]
    Kubeconfig,
    #[error("{0}")]
    Api(#[from] api_client::Error),
}

/// Runs the node until `stop`. Containers go on running after that.
pub fn run(client: Client, options: Options, stop: CancellationToken) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let registered = AtomicBool::new(false);
        tokio::select! {
            ended = supervise(&client, &options, &registered) => ended,
            () = stop.cancelled() => Ok(()),
        }
    })
}

/// Runs the node, and starts over when something that all its parts build on has changed. Containers do not notice that.
async fn supervise(client: &Client, options: &Options, registered: &AtomicBool) -> Result<(), Error> {
    options.warnings.iter().for_each(|warning| warn!("{warning}"));
    node::preflight::check(options, Path::new("/"))?;
    server::check_identity(options)?;
    node::preflight::adjust_oom_score(options);
    loop {
        work(client.clone(), options.clone(), registered).await?;
    }
}

/// Returns when the node's address or the runtime's cgroup driver is no longer the one that the kubelet started with.
async fn outdated(options: &Options, runtime: &runtime::Runtime, addresses: &[IpAddr]) {
    loop {
        tokio::time::sleep(RECHECK).await;
        if node::address::has_changed(options, addresses).await {
            return info!("the node's address has changed");
        }
        let driver = runtime.settings().await.ok().and_then(|settings| settings.systemd_cgroups);
        if driver.is_some_and(|systemd| systemd != options.systemd_cgroups) {
            return info!("the runtime's cgroup driver has changed");
        }
    }
}

async fn work(client: Client, mut options: Options, seen: &AtomicBool) -> Result<(), Error> {
    let endpoint = options.runtime_endpoint.clone();
    let runtime = runtime::Runtime::new(&endpoint)
        .and_then(|runtime| runtime.with_image_service(options.image_endpoint.as_deref()))
        .map_err(|error| Error::Runtime { endpoint: endpoint.clone(), error: error.to_string() })?;
    let (version, settings) = runtime.wait_until_up(&endpoint).await?;
    let systemd_cgroups = settings.systemd_cgroups.unwrap_or(options.systemd_cgroups);
    options.systemd_cgroups = systemd_cgroups;
    info!(runtime = version.runtime_name, version = version.runtime_version, systemd_cgroups, "container runtime");
    volume::directories::prepare(&options)?;
    let machine = node::machine::Machine::read()?;
    if options.pods_per_core > 0 {
        let cores = u32::try_from(machine.cpus).unwrap_or(u32::MAX);
        options.max_pods = options.max_pods.min(options.pods_per_core.saturating_mul(cores));
    }
    let cgroups = cgroup::Cgroups::new(systemd_cgroups).with_cpu_quota(options.cpu_quota);
    if let Err(error) = cgroups.prepare(&cgroup::of_all_pods(&options, &machine)) {
        warn!(%error, "pods have no control groups of their own");
    }
    let ips = node::address::choose(&options).await?;
    let addresses: Vec<String> = ips.iter().map(ToString::to_string).collect();
    let events = EventRecorder::new(client.clone(), "kubelet", &options.node_name);
    events.event(&node::reference(&options.node_name), Kind::Normal, "Starting", "Starting kubelet.");

    let (health, healthy) = watch::channel(node::Health {
        runtime: None,
        network: Some("container runtime status check may not have completed yet".into()),
    });
    let (network, connected) = watch::channel(healthy.borrow().network.clone());
    let (pressure, pressed) = watch::channel(Vec::new());
    let (shutdown, shutting_down) = watch::channel(false);
    let (orders, ordered) = mpsc::channel(ORDERS);
    let (registered, known) = watch::channel(None);
    let (present, exists) = watch::channel(None);
    let node = Arc::new(node::Node {
        options: options.clone(),
        machine: machine.clone(),
        addresses: addresses.clone(),
        runtime: runtime.clone(),
        runtime_version: version.clone(),
        health: healthy.clone(),
        pressure: pressed.clone(),
        shutting_down: shutting_down.clone(),
        events: events.clone(),
        port: options.port,
    });
    let selection = Selection::all().fields(format!("spec.nodeName={}", options.node_name));
    let host = Arc::new(host::Host {
        allocatable: node::allocatable(&options, &machine),
        admitted: pod::admission::Admitted::default(),
        cgroups,
        meter: stats::Meter::default(),
        metrics: stats::Metrics::new().map_err(std::io::Error::other)?,
        shown: pod::Shown::default(),
        started: std::time::Instant::now(),
        began: time::Time::now(),
        client: client.clone(),
        events,
        runtime: runtime.clone(),
        runtime_name: version.runtime_name,
        machine,
        node_addresses: addresses,
        services: Arc::new(Cache::start(client.clone(), SERVICES, Selection::all())),
        objects: objects::ObjectCache::new(client.clone()),
        exclusive_volumes: pod::ExclusiveVolumes::default(),
        pulls: Semaphore::new(options.pulls),
        network: connected,
        node: known.clone(),
        pressure: pressed,
        shutting_down,
        orders,
        options,
    });
    let pods = Arc::new(Cache::start(client.clone(), PODS, selection));

    let mut first = healthy.clone();
    let follow_network = async {
        let mut healthy = healthy.clone();
        while healthy.changed().await.is_ok() {
            network.send_replace(healthy.borrow().network.clone());
        }
    };
    let keep_status = async {
        // The first word about the node is the true one.
        let _ = first.changed().await;
        node::keep_status(client.clone(), node, registered, present, seen).await;
    };
    let parts = async {
        tokio::join!(
            node::follow_runtime(runtime.clone(), health),
            follow_network,
            keep_status,
            node::keep_lease(client.clone(), exists, host.options.lease_duration),
            server::serve(host.clone()),
            cgroup::keep(host.clone()),
            log::keep_small(host.clone()),
            pressure::relieve(host.clone(), pressure),
            shutdown::hold_back(host.clone(), shutdown),
            pod::run(host.clone(), pods, ordered),
        )
    };
    tokio::select! {
        _ = parts => {}
        () = outdated(&host.options, &runtime, &ips) => {}
    }
    Ok(())
}
