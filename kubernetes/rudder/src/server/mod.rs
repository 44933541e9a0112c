//! `rudder` without a subcommand: a whole cluster in one process, and the order in which it starts and stops.
//!
//! ```text
//! containerd ─────────────────────────────────┐
//! store ─> API server ─> controllers, scheduler, network, kubelet ─> node Ready
//!   <─────────────  stopped in the opposite order  <──────────────────┘
//! ```
//!
//! A component that fails is restarted while the others keep running. If the store fails, as on a full disk, the whole
//! process restarts.

#[cfg_attr(feature = "embedded-store", path = "embedded_store.rs")]
#[cfg_attr(not(feature = "embedded-store"), path = "external_store.rs")]
mod store_support;

use std::{
    io::{self, Write as _},
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::Duration,
};

use api_client::Client;
use cluster_config::{data_dir::DataDir, options::ClusterOptions, preflight, unit};
use control_plane::{
    address, api_server,
    checks::{check_start, joining_node},
    components,
    halt::Halt,
    key_reloader,
    loopback::Loopback,
    membership::{self, chosen::ChosenTokens, local::LocalMember, state::State},
    monitoring,
    setup::Setup,
    start::{Prepared, prepare},
    store::{Store, reserve},
    transient, virtual_ip,
};
use credentials::{certificates::Keys, key_files};
use host::{files, supervisor::Supervisor, systemd};
use node_agent::{
    balancer::announcement::AddressAnnouncer,
    node::readiness::{SERVER_STATUS, Startup},
    wireguard,
};
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;

use self::store_support::StoreSupport;
use crate::{
    kubectl,
    process::{self, Ending},
    version,
};

/// The backoff before a restart that follows a failure.
const RESTART_BACKOFF: Duration = Duration::from_secs(5);
const RESTARTING: &str = "restarting; containers keep running";

/// Runs until `stop`, or until the store or the API server fails.
pub async fn run(options: ClusterOptions, chosen: &ChosenTokens, stop: CancellationToken) -> anyhow::Result<Ending> {
    process::use_standard_umask();
    if let Err(error) = host::process::raise_priority() {
        tracing::info!(%error, "the server runs at normal CPU priority");
    }
    let Err(halt) = start_and_serve(&options, chosen, &stop).await else { return Ok(Ending::SUCCESS) };
    match halt {
        Halt::Removed(_) => {
            if unit::is_main_process() {
                unit::disable().await?;
            }
            return Err(halt.into_error());
        }
        Halt::NewAddress(_) => return Ok(Ending::Restart(format!("{}: {RESTARTING}", halt.into_error()))),
        Halt::StoreFailed => {}
        // The API server cannot be started twice in one process.
        Halt::StoreUnavailable(error) => tracing::warn!("{error:#}"),
        Halt::Failed(error) if process::was_restarted() => tracing::error!("{error:#}"),
        Halt::Failed(error) => return Err(error),
    }
    let has_waited = timeout(RESTART_BACKOFF, stop.cancelled()).await.is_err();
    Ok(if has_waited { Ending::Restart(RESTARTING.into()) } else { Ending::SUCCESS })
}

async fn start_and_serve(
    options: &ClusterOptions,
    chosen: &ChosenTokens,
    stop: &CancellationToken,
) -> Result<(), Halt> {
    preflight::programs(&options.node)?;
    preflight::tls_names(&options.tls_san)?;
    let data_dir = DataDir::at(&options.node.data.data_dir);
    if data_dir.is_worker() {
        // The refusal says more than that of the lock, which a running worker holds.
        check_start(options, &data_dir).await?;
    }
    data_dir.check_is_free()?;
    let _lock = data_dir.lock()?;
    kubelet::stop_overfull_claims().await;
    reserve::release(&data_dir);
    preflight::port_is_free("--port", options.port)?;
    // The kubelet does that too, but a start that is refused or waits for a majority never gets to it.
    kubelet::thaw_pods();
    let disk = check_start(options, &data_dir).await?;
    data_dir.secure()?;
    let options = &mut options.clone();
    StoreSupport::prepare(options).await?;
    key_files::recover(&data_dir.pki())?;

    options.node.recorded_address = State::read(&data_dir)?.and_then(|state| state.recorded_address());
    let local = LocalMember::open(&data_dir, disk, &options.node, &options.store, options.port)?;
    let result = run_member(options, chosen, &data_dir, &local, stop).await;
    if let Err(Halt::Removed(removed)) = &result {
        local.record_removal(removed)?;
    }
    result
}

async fn run_member(
    options: &ClusterOptions,
    chosen: &ChosenTokens,
    data_dir: &DataDir,
    local: &LocalMember,
    stop: &CancellationToken,
) -> Result<(), Halt> {
    // Automation would take a token from a second cluster as soon as that serves.
    if let Some(address) = options.first_server
        && let Err(removed) = local.check_first_start(address).await
    {
        // `rudder reset` knows Rudder's directory by this file.
        data_dir.save_node_name(local.name())?;
        return Err(removed.into());
    }
    local.check_server_versions().await?;
    let mut admission = None;
    if let Some(ranges) = local.state().ranges.filter(|_| local.state().is_joining()) {
        let node = joining_node(options, data_dir, &ranges.parse()?)?;
        // What can be refused is refused before the cluster counts on this server.
        api_server::config(options, &node, &Keys::open(&data_dir.pki())?)?;
        let Some(enrolled) = stop.run_until_cancelled(local.enroll(&node)).await else { return Ok(()) };
        admission = enrolled?;
    }
    let mut store = match StoreSupport::start_store(options, data_dir, admission, stop).await {
        Ok(store) => store,
        Err(error) => {
            local.withdraw().await;
            return Err(error);
        }
    };
    let support = StoreSupport::start(options, local);
    let result = serve(options, chosen, data_dir, local, &mut store, &support, stop).await;
    if !matches!(result, Err(Halt::StoreUnavailable(_))) {
        local.withdraw().await;
    }
    if !matches!(result, Err(Halt::StoreFailed)) {
        store.stop().await;
    }
    support.stop().await;
    result
}

async fn serve(
    options: &ClusterOptions,
    chosen: &ChosenTokens,
    data_dir: &DataDir,
    local: &LocalMember,
    store: &mut Store,
    support: &StoreSupport<'_>,
    stop: &CancellationToken,
) -> Result<(), Halt> {
    let startup = Startup::now();
    let prepared = async {
        local.check_external_store().await?;
        let lineage = transient::wait_for_store(|| local.lineage()).await?;
        support.check_not_replaced(&lineage).await?;
        Ok::<_, Halt>((transient::wait_for_store(|| prepare(options, data_dir, local)).await?, lineage))
    };
    // A server whose cluster was replaced may never get a majority again.
    let replaced = async {
        match local.state().lineage.filter(|_| !local.state().others.is_empty()) {
            Some(lineage) => support.replaced(&lineage).await,
            None => std::future::pending().await,
        }
    };
    let (Prepared { node, current, installer, config, has_own_encryption }, lineage) = tokio::select! {
        prepared = prepared => prepared?,
        () = stop.cancelled() => return Ok(()),
        failure = store.failed() => return Err(after_store_exit(failure)),
        removed = local.monitor() => return Err(removed.into()),
        removed = replaced => return Err(removed.into()),
        address = address::changed_while_waiting(&options.node, local.state()) => return Err(Halt::NewAddress(address)),
    };
    let server = store.start_api_server(config).await?;
    let (components, credentials) = watch::channel(Arc::new(current));
    let loopback = Loopback::new(server.service(), credentials.clone())?;
    let client = loopback.client("system:apiserver", &["system:masters"])?;
    let endpoint = membership::endpoint::service(
        local.clone(),
        node.clone(),
        client.clone(),
        chosen.clone(),
        &version::RUDDER,
        StoreSupport::READ_BACKUP_TARGET,
    );
    let endpoint = maintenance::transfer::serve(data_dir, &node.name, &client, endpoint);
    server.serve_prefix(membership::protocol::PREFIX, endpoint);
    let start_backups = support.serve_backups(&server, &client, &lineage);
    node.built_ins.settle(&client, |stored| options.disabled(stored)).await?;
    wireguard::settle(options.parts.wireguard.wireguard, &client, data_dir).await?;
    local.confirm()?;

    let mut supervisor = Supervisor::default();
    virtual_ip::start(&mut supervisor, &node, local.state().connect(data_dir)?, &client);
    let setup = Setup {
        client: client.clone(),
        node: node.clone(),
        port: options.port,
        credentials: credentials.clone(),
        data_dir: data_dir.clone(),
    };
    setup.clone().start(&mut supervisor).await;
    files::remove(&data_dir.replacement_marker())?;
    chosen.start(&mut supervisor, local, &client);
    node_agent::removal::mark_pod_network();
    let leaderships =
        components::start(&mut supervisor, options, &node, &loopback, &credentials, &client, (&server, local.store()))?;
    start_backups(&mut supervisor, &leaderships.singletons);
    let window = options.reboot_window.clone();
    maintenance::controller::start(&mut supervisor, &leaderships.singletons, &client, data_dir, window);
    maintenance::node::start(&mut supervisor, &client, &node.name, data_dir, &version::RUDDER);
    if let Some(leader) = &leaderships.notifications {
        notifications::start(&mut supervisor, options, &node.name, &client, leader)?;
    }
    monitoring::certificates::start(&mut supervisor, data_dir);
    if options.store.is_embedded() {
        monitoring::store::serve(&mut supervisor, server.metrics_pages(), data_dir);
        reserve::keep_filled(&mut supervisor, data_dir);
    }
    let records = local.store().clone();
    let promoted = move || {
        let records = records.clone();
        async move { membership::identity::until_promoted(&records).await }
    };
    AddressAnnouncer::new(&client, credentials.clone(), SocketAddr::new(node.address, options.port))
        .start(&mut supervisor, promoted);
    key_reloader::acknowledge_for_node(&mut supervisor, credentials, client.clone(), &node);
    let reloader =
        key_reloader::Reloader { options, data_dir, store: local.store(), server: &server, setup, components };
    let admin_conf = data_dir.admin_conf();
    let result = tokio::select! {
        () = stop.cancelled() => {
            tracing::info!("stopping; containers keep running");
            Ok(())
        }
        failure = store.failed() => Err(after_store_exit(failure)),
        removed = local.monitor() => Err(removed.into()),
        removed = support.replaced(&lineage) => Err(removed.into()),
        Err(removed) = local.check_first_start(node.address) => Err(removed.into()),
        address = address::changed_while_serving(&options.node, &node) => Err(Halt::NewAddress(address)),
        never = installer.run(has_own_encryption, async |current| reloader.apply(current).await) => match never {},
        never = announce(client, &node.name, &startup, support.first_backup(), &admin_conf) => match never {},
    };
    server.drain().await;
    supervisor.stop().await;
    server.stop().await;
    result
}

/// A store that has failed is restarted with the process. One whose member was removed is not.
fn after_store_exit(cause: Halt) -> Halt {
    if matches!(cause, Halt::Removed(_)) {
        return cause;
    }
    tracing::error!("{:#}", cause.into_error());
    Halt::StoreFailed
}

/// Waits until the node is Ready and backups have begun, and prints how to use the cluster.
async fn announce(
    client: Client,
    name: &str,
    startup: &Startup,
    first_backup: impl Future<Output = ()>,
    kubeconfig: &Path,
) -> std::convert::Infallible {
    startup.ready(&client, name).await;
    first_backup.await;
    systemd::notify_started(SERVER_STATUS);
    // A closed standard output must not stop the cluster.
    let _ = writeln!(io::stdout(), "\nThe cluster is ready. {}", kubectl::first_steps(kubeconfig));
    std::future::pending().await
}
