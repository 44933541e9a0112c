//! `rudder` without a subcommand: a whole cluster in one process, and the order in which it starts and stops.
//!
//! ```text
//! containerd ─────────────────────────────────┐
//! store ─> API server ─> controllers, scheduler, network, kubelet ─> node Ready
//!   <─────────────  stopped in the opposite order  <──────────────────┘
//! ```
//!
//! A component that fails is restarted while the others keep running. If the store fails, as on a full disk, the whole
//! process restarts ([`Restart`]).

mod announced;
mod api_server;
mod control_plane;
mod election;
#[cfg(feature = "embedded-store")]
mod embedded_store;
mod keys;
mod load_balancers;
mod loopback;
#[cfg(feature = "embedded-store")]
pub mod recover;
mod reserved;
mod setup;
mod store;
mod stored;
pub mod virtual_ip;

use std::{
    io::{self, Write as _},
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use api_client::{Client, Patch};
use api_types::core;
use serde_json::json;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

use self::{loopback::Loopback, setup::Setup, store::Store, stored::Stored};
use crate::{
    balancer::recall::Recall,
    built_ins::BuiltIn,
    certificates::{self, Keys},
    credentials::{Current, encryption, follower::Follower, key_files},
    data_dir::DataDir,
    files,
    membership::{self, Removed, local::Local, lost_disk, peer, transient},
    monitoring,
    node::{Node, readiness::Startup},
    options::ClusterOptions,
    preflight,
    ranges::Ranges,
    reset::CNI_FILE,
    supervisor::Supervisor,
    systemd,
};

/// The label that `kubectl get nodes` shows as the node's role. A kubelet may not set it on its own Node.
pub const ROLE_LABEL: &str = "node-role.kubernetes.io/control-plane";

/// The backoff before a restart that follows a failure.
const RESTART_BACKOFF: Duration = Duration::from_secs(5);

/// Why the process replaces itself with a new one.
#[derive(Debug, thiserror::Error)]
pub enum Restart {
    /// Threads of the failed store may still be running.
    #[error("restarting; containers keep running")]
    Failure,
    /// Certificates, endpoints and `admin.conf` all contain the address.
    #[error("this machine's address is now {0}: restarting; containers keep running")]
    NewAddress(std::net::IpAddr),
}

/// This variable is set in a restarted process, which retries after an error that would end a first start.
pub const RESTARTED_VARIABLE: &str = "RUDDER_BEGAN_ANEW";

/// Runs until `stop`, or until the store or the API server fails.
pub async fn run(options: ClusterOptions, stop: CancellationToken) -> anyhow::Result<()> {
    let Err(error) = start_and_serve(&options, &stop).await else { return Ok(()) };
    if error.is::<Removed>() {
        if systemd::is_main_process() {
            systemd::disable().await?;
        }
        return Err(error);
    }
    match error.downcast_ref::<Restart>() {
        Some(Restart::Failure) => {}
        // The API server cannot be started twice in one process.
        None if transient::is_from_store(&error) => tracing::warn!("{error:#}"),
        None if std::env::var_os(RESTARTED_VARIABLE).is_some() => tracing::error!("{error:#}"),
        Some(Restart::NewAddress(_)) | None => return Err(error),
    }
    let has_waited = timeout(RESTART_BACKOFF, stop.cancelled()).await.is_err();
    if has_waited { Err(Restart::Failure.into()) } else { Ok(()) }
}

async fn start_and_serve(options: &ClusterOptions, stop: &CancellationToken) -> anyhow::Result<()> {
    preflight::programs(&options.node)?;
    preflight::tls_names(&options.tls_san)?;
    let data_dir = DataDir::at(&options.node.data.data_dir);
    ensure!(
        !data_dir.is_worker(),
        "this machine is a worker of another cluster: `rudder join` runs it, `rudder reset` takes it out"
    );
    data_dir.check_is_free()?;
    let _lock = data_dir.lock()?;
    preflight::port_is_free("--port", options.port)?;
    if options.etcd_servers.is_empty() && !data_dir.has_store() && !data_dir.server_state().exists() {
        // A first start that is refused leaves no store behind.
        let node = checked_node(options, &data_dir, &Stored::default())?;
        // With a pod network left behind there may be containers, which the node of a new cluster would end.
        if Path::new(CNI_FILE).exists() {
            let peer = SocketAddr::new(node.address, options.membership.peer_port.unwrap_or(peer::DEFAULT_PORT));
            if let Some(former) = lost_disk::former_cluster(peer).await {
                bail!("{former}: run the command that `rudder token --control-plane` prints there");
            }
        }
    }
    data_dir.secure()?;
    #[cfg(feature = "embedded-store")]
    crate::backup::prepare(options, &data_dir)?;
    key_files::recover(&data_dir.pki())?;

    let local = Local::open(options, &data_dir)?;
    let result = run_member(options, &data_dir, &local, stop).await;
    if let Some(removed) = result.as_ref().err().and_then(anyhow::Error::downcast_ref) {
        local.record_removal(removed)?;
    }
    result
}

async fn run_member(
    options: &ClusterOptions,
    data_dir: &DataDir,
    local: &Local,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let mut admission = None;
    if let Some(ranges) = local.state().ranges.filter(|_| local.state().is_joining()) {
        let node = joining_node(options, data_dir, &ranges.parse()?)?;
        // What can be refused is refused before the cluster counts on this server.
        api_server::config(options, &node, &Keys::open(&data_dir.pki())?)?;
        let Some(enrolled) = stop.run_until_cancelled(local.enroll(&node)).await else { return Ok(()) };
        admission = enrolled?;
    }
    let mut store = match Store::start(options, admission, stop).await {
        Ok(store) => store,
        Err(error) => {
            local.withdraw().await;
            return Err(error);
        }
    };
    #[cfg(feature = "embedded-store")]
    let backups = crate::backup::Keeper::start(options);
    let first_backup = async {
        #[cfg(feature = "embedded-store")]
        backups.first_save().await;
    };
    let result = serve(options, data_dir, local, &mut store, first_backup, stop).await;
    if !result.as_ref().is_err_and(transient::is_from_store) {
        local.withdraw().await;
    }
    if !result.as_ref().is_err_and(|error| matches!(error.downcast_ref(), Some(Restart::Failure))) {
        store.stop().await;
    }
    #[cfg(feature = "embedded-store")]
    backups.stop().await;
    result
}

/// Checks the address ranges and the domain that a new cluster would have.
pub fn check_new_ranges(options: &ClusterOptions) -> anyhow::Result<()> {
    checked_ranges(options, None).map(drop)
}

/// The ranges that a server with these flags would use in a cluster that has `existing`, or in a new one.
pub fn checked_ranges(options: &ClusterOptions, existing: Option<&Ranges>) -> anyhow::Result<Ranges> {
    let ranges = stored::resolve_ranges(options, &existing.map_or_else(Stored::default, Stored::with))?;
    check_ranges(options, &ranges)?;
    Ok(ranges)
}

fn check_ranges(options: &ClusterOptions, ranges: &Ranges) -> anyhow::Result<()> {
    preflight::ranges(ranges)?;
    crate::settings::quietly(|| options.check_controllers(&ranges.cluster_cidr))
}

/// The node of a server that is about to join a cluster with these ranges.
pub fn joining_node(options: &ClusterOptions, data_dir: &DataDir, ranges: &Ranges) -> anyhow::Result<Node> {
    preflight::tls_names(&options.tls_san)?;
    checked_node(options, data_dir, &Stored::with(ranges))
}

/// The node that the flags describe, checked against the machine and the stored cluster.
fn checked_node(options: &ClusterOptions, data_dir: &DataDir, stored: &Stored) -> anyhow::Result<Node> {
    let ranges = stored::resolve_ranges(options, stored)?;
    let disabled = options.disabled(stored.disabled.as_ref())?;
    options.settings.wireguard.check(!disabled.contains(BuiltIn::PodNetwork))?;
    check_ranges(options, &ranges)?;
    preflight::host_networks(&ranges, stored.service_cidr.is_none())?;
    let node = Node::new(data_dir.node_name(options.node.node_name.as_deref())?, ranges, &options.node)?;
    options.virtual_ip.check(&node)?;
    let reserved = [node.kubelet.port, node.kubelet.healthz_port, 10249, 10256];
    ensure!(!reserved.contains(&options.port), "--port {} belongs to the kubelet or the service proxy", options.port);
    preflight::port_is_free("the kubelet's port", node.kubelet.port)?;
    Ok(node)
}

/// What the API server and the other components are started with.
struct Prepared {
    node: Node,
    current: Current,
    follower: Follower,
    config: apiserver::Config,
    has_own_encryption: bool,
}

/// Checks the flags against the stored cluster, and opens its keys. It is safe to repeat.
async fn prepare(options: &ClusterOptions, data_dir: &DataDir, local: &Local) -> anyhow::Result<Prepared> {
    local.wait_for_store().await?;
    local.check_generation().await?;
    let store = local.store();
    let setting = if options.etcd_servers.is_empty() { "store" } else { "--etcd-servers" };
    let name = data_dir.node_name(options.node.node_name.as_deref())?;
    let stored = stored::read(store, &name).await.context(setting)?;
    let mut node = checked_node(options, data_dir, &stored)?;
    ensure!(
        stored.authority.is_some() || local.state().others.is_empty(),
        "{setting} holds no cluster, but this server is one of several"
    );
    node.virtual_ip = options.virtual_ip.resolve(store, &node).await?;
    if !data_dir.is_rudders() {
        data_dir.save_node_name(&name)?;
    }
    if !options.etcd_servers.is_empty() {
        files::write(&data_dir.external_store_marker(), "", 0o600)?;
    }

    let is_replaced = data_dir.replacement_marker().exists();
    let follower = Follower::open(store.clone(), data_dir, &name, options.etcd_servers.is_empty()).await?;
    if let Some(announced) = stored.authority.filter(|_| !is_replaced && !options.etcd_servers.is_empty()) {
        let own = files::read_if_exists(&data_dir.pki().join("ca.crt"))?;
        ensure!(
            own.is_some_and(|own| certificates::share_a_key(&own, &announced)),
            "--etcd-servers holds a cluster with another certificate authority: join it with `rudder join \
             --control-plane`, copy a server's pki directory to {}, or run `rudder replace-authority` if its keys are \
             gone",
            data_dir.pki().display()
        );
    }
    if is_replaced {
        stored::revoke_enrollment(store).await?;
    }
    local.register(&node, &options.tls_san).await?;
    follower.register().await?;
    let current = Current::open(&data_dir.pki())?;
    let mut config = keys::api_config(options, &node, &current)?;
    let has_own_encryption = config.encryption.is_some();
    encryption::configure(&mut config, store, &data_dir.pki()).await?;
    Ok(Prepared { node, current, follower, config, has_own_encryption })
}

async fn serve(
    options: &ClusterOptions,
    data_dir: &DataDir,
    local: &Local,
    store: &mut Store,
    first_backup: impl Future<Output = ()>,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let startup = Startup::now();
    let prepared = async {
        local.check_external_store().await?;
        transient::wait_for_store(|| prepare(options, data_dir, local)).await
    };
    let Prepared { node, current, follower, config, has_own_encryption } = tokio::select! {
        prepared = prepared => prepared?,
        () = stop.cancelled() => return Ok(()),
        failure = store.failed() => return Err(after_store_exit(failure)),
        removed = local.monitor() => return Err(removed.into()),
    };
    let server = store.start_api_server(config).await?;
    let (components, credentials) = watch::channel(Arc::new(current));
    let loopback = Loopback::new(server.service(), credentials.clone())?;
    let client = loopback.client("system:apiserver", &["system:masters"])?;
    let endpoint = membership::endpoint::service(local.clone(), node.clone(), client.clone());
    server.serve_prefix(membership::protocol::PREFIX, endpoint);
    node.built_ins.settle(options, &client).await?;
    options.settings.wireguard.settle(&client, data_dir).await?;
    local.confirm()?;
    let admin_conf = data_dir.admin_conf();

    let mut supervisor = Supervisor::default();
    virtual_ip::start(&mut supervisor, &node, stored::connect(options)?, &client);
    let setup = Setup {
        client: client.clone(),
        node: node.clone(),
        port: options.port,
        credentials: credentials.clone(),
        admin_conf,
    };
    setup.clone().start(&mut supervisor).await;
    files::remove(&data_dir.replacement_marker())?;
    control_plane::start(
        &mut supervisor,
        options,
        &node,
        &loopback,
        &credentials,
        &client,
        (server.servers(), server.metrics_pages(), local.store()),
    )?;
    monitoring::certificates::start(&mut supervisor, data_dir);
    if options.etcd_servers.is_empty() {
        monitoring::store::serve(&mut supervisor, server.metrics_pages(), data_dir);
    }
    Recall::new(&client, credentials.clone(), SocketAddr::new(node.address, options.port)).start(&mut supervisor);
    keys::acknowledge_for_node(&mut supervisor, credentials, client.clone(), &node);
    let reloader = keys::Reloader { options, data_dir, store: local.store(), server: &server, setup, components };
    let admin_conf = data_dir.admin_conf();
    let result = tokio::select! {
        () = stop.cancelled() => {
            tracing::info!("stopping; containers keep running");
            Ok(())
        }
        failure = store.failed() => Err(after_store_exit(failure)),
        removed = local.monitor() => Err(removed.into()),
        Err(removed) = local.check_first_start(node.address) => Err(removed.into()),
        address = node.address_changed() => Err(Restart::NewAddress(address).into()),
        never = follower.run(has_own_encryption, async |current| reloader.apply(current).await) => match never {},
        never = announce(client, &node.name, &startup, first_backup, &admin_conf) => match never {},
    };
    server.drain().await;
    supervisor.stop().await;
    server.stop().await;
    result
}

/// A store that has failed is restarted with the process. One whose member was removed is not.
fn after_store_exit(cause: anyhow::Error) -> anyhow::Error {
    if cause.is::<Removed>() {
        return cause;
    }
    tracing::error!("{cause:#}");
    Restart::Failure.into()
}

/// Waits until the node is Ready and backups have begun, labels the node if it is new, and prints how to use the cluster.
async fn announce(
    client: Client,
    name: &str,
    startup: &Startup,
    first_backup: impl Future<Output = ()>,
    kubeconfig: &Path,
) -> std::convert::Infallible {
    let node = startup.ready(&client, name).await;
    if node.metadata.creation_timestamp >= Some(startup.began) {
        let role = Patch::Merge(json!({"metadata": {"labels": {ROLE_LABEL: ""}}}));
        if let Err(error) = client.api::<core::Node>().patch("", name, &role).await {
            tracing::warn!(node = name, %error, "the node could not be labelled with its role");
        }
    }
    first_backup.await;
    systemd::notify_started("The cluster is ready");
    let kubeconfig = kubeconfig.display();
    // A closed standard output must not stop the cluster.
    let _ = writeln!(
        io::stdout(),
        "\nThe cluster is ready. In another terminal:\n\n  export KUBECONFIG={kubeconfig}\n  kubectl get nodes\n"
    );
    std::future::pending().await
}
