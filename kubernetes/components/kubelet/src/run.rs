//! Starts all parts of the kubelet and connects them.

use std::{
    net::IpAddr,
    path::Path,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use api_client::{Client, EventRecorder, Informer, Kind, Selection};
use api_types::{ApiObject as _, core::Pod};
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::{
    cgroup, devices, dra,
    error::Error,
    eviction, host,
    images::Images,
    local_volumes::{self, LocalVolumes},
    log,
    metrics::Metrics,
    node, objects,
    on_demand::OnDemand,
    options::Options,
    plugins, pod, runtime, server, shutdown,
    stats::StatsProvider,
    status_cache::StatusCache,
    time::Time,
    volume,
};

/// The capacity of the channel for termination requests.
const TERMINATION_QUEUE: usize = 64;
/// How often the node's address and the runtime's cgroup driver are checked.
const RECHECK: Duration = Duration::from_secs(5);
const CURRENT_RECHECK: Duration = Duration::from_millis(200);

/// What the program around the kubelet adds to it. The default adds nothing.
#[derive(Clone, Default)]
pub struct Embedding {
    /// One more path on the kubelet's server.
    pub extension: Option<server::Extension>,
    pub images: Images,
    /// Gives the holders of its clones access to this kubelet's pods.
    pub volumes: LocalVolumes,
    /// Becomes true once the API server shows no pod as ready that has not survived a reboot.
    pub is_current: watch::Sender<bool>,
}

/// Runs the kubelet until `stop` is cancelled. Containers keep running after that.
pub fn run(
    client: Client,
    options: Options,
    embedding: Embedding,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let registered = AtomicBool::new(false);
        tokio::select! {
            ended = supervise(&client, &options, &embedding, &registered) => ended,
            () = stop.cancelled() => Ok(()),
        }
    })
}

/// Restarts all parts whenever [`outdated`] returns. Containers are not affected.
pub async fn supervise(
    client: &Client,
    options: &Options,
    embedding: &Embedding,
    registered: &AtomicBool,
) -> Result<(), Error> {
    cgroup::Cgroups::new(false).thaw_all();
    options.warnings.iter().for_each(|warning| warn!("{warning}"));
    node::preflight::check(options, Path::new("/"))?;
    server::check_identity(options)?;
    node::preflight::adjust_oom_score(options);
    loop {
        // The future is large, and an unoptimized build has copies of it on the stack of each caller.
        Box::pin(run_parts(client.clone(), options.clone(), embedding, registered)).await?;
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

/// Sets `is_current` when each pod that the API server shows as ready is so, at the same address.
async fn report_current(host: &host::Host, is_current: &watch::Sender<bool>) {
    host.pods.synced().await;
    let is_true = |stored: &Arc<Pod>| {
        let own = host.status_cache.find(stored.namespace(), stored.name()).map(|own| own.borrow().clone());
        !stored.is_ready() || own.is_some_and(|own| own.is_ready() && own.status.pod_ip == stored.status.pod_ip)
    };
    while !host.pods.list("").iter().all(is_true) {
        // Either side may change, and this ends within the first seconds.
        tokio::time::sleep(CURRENT_RECHECK).await;
    }
    is_current.send_replace(true);
}

async fn run_parts(
    client: Client,
    mut options: Options,
    embedding: &Embedding,
    registered: &AtomicBool,
) -> Result<(), Error> {
    let endpoint = options.runtime_endpoint.clone();
    let runtime = runtime::Runtime::new(&endpoint)
        .and_then(|runtime| runtime.with_image_service(options.image_endpoint.as_deref()))
        .map_err(|error| Error::Runtime { endpoint: endpoint.clone(), error: error.to_string() })?;
    let (version, settings) = runtime.wait_until_up(&endpoint).await?;
    let systemd_cgroups = settings.systemd_cgroups.unwrap_or(options.systemd_cgroups);
    options.systemd_cgroups = systemd_cgroups;
    info!(runtime = version.runtime_name, version = version.runtime_version, systemd_cgroups, "container runtime");
    volume::directories::prepare(&options)?;
    let mut machine = node::machine::Machine::read()?;
    let managers = devices::Managers::of_machine(&options, machine.memory).map_err(Error::Preflight)?;
    machine.cpus = managers.cpu_count().unwrap_or(machine.cpus);
    if options.pods_per_core > 0 {
        let cores = u32::try_from(machine.cpus).unwrap_or(u32::MAX);
        options.max_pods = options.max_pods.min(options.pods_per_core.saturating_mul(cores));
    }
    let cgroups = cgroup::Cgroups::new(systemd_cgroups).with_cpu_quota(options.cpu_quota);
    let cgroups = cgroups.with_exclusive_cpus(managers.cpu_count().is_some());
    let cgroups = cgroups.with_memory_qos(options.memory_qos());
    if !cgroups.has_memory_controller() {
        warn!("the memory cgroup controller is off: pods' memory is neither limited nor measured");
    }
    if let Err(error) = cgroups.prepare(&cgroup::kubepods_limits(&options, &machine)) {
        warn!(%error, "cannot create the cgroups for pods");
    }
    let ips = node::address::choose(&options).await?;
    let addresses: Vec<String> = ips.iter().map(ToString::to_string).collect();
    let events = EventRecorder::new(client.clone(), "kubelet", &options.node_name);
    events.record_for(node::reference(&options.node_name), Kind::Normal, "Starting", "Starting kubelet.");

    let (runtime_state_sender, runtime_state) = watch::channel(node::RuntimeState {
        runtime: None,
        network: Some("container runtime status check may not have completed yet".into()),
    });
    let (network, network_error) = watch::channel(runtime_state.borrow().network.clone());
    let (pressure_sender, pressure) = watch::channel(Vec::new());
    let (shutdown, shutting_down) = watch::channel(false);
    let (terminations, termination_requests) = mpsc::channel(TERMINATION_QUEUE);
    let (node_sender, cached_node) = watch::channel(None);
    let (lease_owner_sender, lease_owner) = watch::channel(None);
    let waker = devices::PodWaker::default();
    let plugin_directory = Path::new(devices::PLUGIN_DIRECTORY);
    let reference = node::reference(&options.node_name);
    let devices =
        devices::Devices::open(managers, plugin_directory, &options.root_dir, waker.clone(), events.clone(), reference);
    let sources = node::StatusSources {
        options: options.clone(),
        machine: machine.clone(),
        addresses: addresses.clone(),
        runtime: runtime.clone(),
        runtime_version: version.clone(),
        runtime_state: runtime_state.clone(),
        pressure: pressure.clone(),
        shutting_down: shutting_down.clone(),
        events: events.clone(),
        devices: devices.clone(),
    };
    let csi = volume::csi::Csi::new(&options, client.clone(), events.clone(), node::reference(&options.node_name));
    let ledger = volume::ledger::Ledger::open(&options).await;
    let selection = Selection::all().fields(format!("spec.nodeName={}", options.node_name));
    let host = Arc::new(host::Host {
        allocatable: node::allocatable(&options, &machine),
        admitted: host::AdmittedPods::default(),
        dra: dra::ClaimManager::new(client.clone(), &options.root_dir, &options.node_name, waker.clone())?,
        waker,
        devices,
        cgroups,
        metrics: Metrics::new().map_err(std::io::Error::other)?,
        status_cache: StatusCache::default(),
        started: std::time::Instant::now(),
        start_time: Time::now(),
        sync_loop_entered: std::time::Instant::now().into(),
        client: client.clone(),
        events,
        runtime: runtime.clone(),
        runtime_name: version.runtime_name,
        machine,
        node_addresses: addresses,
        pods: Informer::start(client.clone(), selection.clone()),
        services: client.informer(),
        objects: objects::ObjectCache::new(client.clone()),
        trust_bundles: OnDemand::new(client.clone(), Selection::all()),
        certificate_requests: OnDemand::new(client.clone(), selection),
        volumes: volume::manager::VolumeManager::default(),
        exclusive_volumes: host::ExclusiveVolumes::default(),
        metered_volumes: volume::usage::MeteredVolumes::default(),
        ledger,
        csi: Arc::new(csi),
        disks: volume::scsi::Disks::new(options.root_dir.clone()),
        selinux: volume::selinux::SeLinux::of_machine(&options, Path::new("/"))?,
        images: embedding.images.clone(),
        credential_providers: crate::credential_provider::plugins(&options),
        image_pulls: Arc::new(Semaphore::new(options.pulls)),
        network_error,
        node: cached_node,
        pressure,
        shutting_down,
        terminations,
        has_volume_agent: embedding.volumes.has_agent(),
        options,
    });
    embedding.volumes.attach(&host);
    let stats = StatsProvider::new(host.clone());
    let plugin_handlers: Vec<(_, Arc<dyn plugins::Handler>)> = vec![
        ("CSIPlugin", host.csi.clone()),
        ("DevicePlugin", host.devices.plugin_handler()),
        ("DRAPlugin", host.dra.plugin_handler()),
    ];

    let mut first = runtime_state.clone();
    let follow_network = async {
        let mut runtime_state = runtime_state.clone();
        while runtime_state.changed().await.is_ok() {
            network.send_replace(runtime_state.borrow().network.clone());
        }
    };
    let sync_status = async {
        // Wait for the runtime's first health check, so that the node does not register as not ready by default.
        let _ = first.changed().await;
        node::sync_status(client.clone(), sources, &host.csi, &host.disks, node_sender, lease_owner_sender, registered)
            .await;
    };
    let parts = async {
        tokio::join!(
            node::monitor_runtime(runtime.clone(), runtime_state_sender),
            follow_network,
            sync_status,
            node::renew_lease(client.clone(), lease_owner, host.options.lease_duration),
            server::serve(host.clone(), stats.clone(), embedding.extension.clone()),
            cgroup::reconcile(&host.cgroups, &host.options, &host.machine, &host.status_cache),
            plugins::run(&host.options.root_dir, plugin_handlers),
            host.devices.run(&runtime, || host.pod_uids()),
            server::pod_resources::serve(host.clone()),
            server::pods_api::serve(&host.options, host.status_cache.feed.clone()),
            host.csi.run(host.node.clone()),
            host.disks.release_unused(&host.events, node::reference(&host.options.node_name)),
            volume::restrict_default_parent(),
            volume::trash::run(&host.options),
            volume::workspace::run(&host.options),
            volume::image_file::run(&host.options),
            local_volumes::finish_interrupted(&host),
            host.dra.run(),
            report_current(&host, &embedding.is_current),
            log::rotate_logs(host.clone()),
            eviction::run(host.clone(), stats.clone(), pressure_sender),
            shutdown::run(host.clone(), shutdown),
            pod::run(host.clone(), host.pods.clone(), termination_requests),
        )
    };
    tokio::select! {
        _ = Box::pin(parts) => {}
        () = outdated(&host.options, &runtime, &ips) => {}
    }
    Ok(())
}
