//! A whole cluster in one process: what starts after what, who each part is to the API server, and the way back.
//!
//! ```text
//! containerd ─────────────────────────────────┐
//! store ─> API server ─> controllers, scheduler, network, kubelet ─> node Ready
//!   <─────────────  stopped in the opposite order  <──────────────────┘
//! ```
//!
//! A part that fails is named once and started again; the others go on. Without the store there is no cluster: when it
//! fails, as on a full disk, all begins anew ([`Restart`]).

mod api_server;
pub mod every_node;
pub mod info;
mod parts;
pub mod readiness;
pub mod running;
mod setup;
mod store;
mod stored;

use std::{
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use api_client::{Client, Patch, resource::NODES};
use schema::ObjectExt as _;
use serde_json::json;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use self::{
    every_node::Node, info::Ranges, parts::Inside, readiness::Start, running::Parts, setup::Setup, store::Store,
    stored::Stored,
};
use crate::{
    certificates::{Keys, read_if_there},
    data_dir::{self, DataDir},
    join::trust,
    options::Options,
    preflight, service,
};

/// What `kubectl get nodes` shows as the node's role. A kubelet may not give it to itself.
const ROLE: &str = "node-role.kubernetes.io/control-plane";

/// The backoff before a restart that follows a failure.
const PAUSE: Duration = Duration::from_secs(5);

/// Why the process replaces itself with a new one.
#[derive(Debug, thiserror::Error)]
pub enum Restart {
    /// Threads of the failed store may still be there.
    #[error("restarting; containers go on running")]
    Failure,
    /// Certificates, endpoints and `admin.conf` all contain the address.
    #[error("this machine's address is now {0}: restarting; containers go on running")]
    NewAddress(std::net::IpAddr),
}

/// Set in a process that began anew: it does not give up where another would end with its first error.
pub const ANEW: &str = "RUDDER_BEGAN_ANEW";

/// Runs until `stop`, or until the store or the API server cannot go on.
pub async fn run(options: Options, stop: CancellationToken) -> anyhow::Result<()> {
    let Err(error) = work(&options, &stop).await else { return Ok(()) };
    match error.downcast_ref::<Restart>() {
        Some(Restart::Failure) => {}
        None if std::env::var_os(ANEW).is_some() => tracing::error!("{error:#}"),
        Some(Restart::NewAddress(_)) | None => return Err(error),
    }
    let paused = timeout(PAUSE, stop.cancelled()).await.is_err();
    if paused { Err(Restart::Failure.into()) } else { Ok(()) }
}

async fn work(options: &Options, stop: &CancellationToken) -> anyhow::Result<()> {
    preflight::root()?;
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
    if options.etcd_servers.is_empty() && !data_dir.store().exists() {
        // A first start that is refused leaves no store behind.
        checked_node(options, &data_dir, &Stored::default())?;
    }
    data_dir.secure()?;

    let mut store = Store::start(options, stop).await?;
    let ended = serve(options, &data_dir, &mut store, stop).await;
    if !ended.as_ref().is_err_and(|error| matches!(error.downcast_ref(), Some(Restart::Failure))) {
        store.stop().await;
    }
    ended
}

/// The node that the flags describe, checked against the machine and the stored cluster.
fn checked_node(options: &Options, data_dir: &DataDir, stored: &Stored) -> anyhow::Result<Node> {
    let ranges = Ranges::resolve(options, stored)?;
    preflight::ranges(&ranges)?;
    preflight::host_networks(&ranges, stored.service_cidr.is_none())?;
    let node = Node::new(data_dir.node_name(options.node.node_name.as_deref())?, ranges, &options.node)?;
    let reserved = [node.kubelet.port, node.kubelet.healthz_port, 10249, 10256];
    ensure!(!reserved.contains(&options.port), "--port {} belongs to the kubelet or the service proxy", options.port);
    preflight::port_is_free("the kubelet's port", node.kubelet.port)?;
    Ok(node)
}

/// Checks the flags against the stored cluster, and opens its keys.
async fn prepare(options: &Options, data_dir: &DataDir) -> anyhow::Result<(Node, Keys)> {
    let store = stored::connect(options)?;
    let setting = if options.etcd_servers.is_empty() { "store" } else { "--etcd-servers" };
    let name = data_dir.node_name(options.node.node_name.as_deref())?;
    let stored = stored::read(&store, &name).await.context(setting)?;
    let node = checked_node(options, data_dir, &stored)?;
    data_dir.keep_node_name(&name)?;

    let is_replaced = data_dir.replacement_marker().exists();
    if let Some(announced) = stored.authority.filter(|_| !is_replaced && !options.etcd_servers.is_empty()) {
        let fingerprint = |pem: &str| trust::der(pem).and_then(|der| trust::fingerprint(&der)).ok();
        let own = read_if_there(&data_dir.pki().join("ca.crt"))?;
        ensure!(
            own.and_then(|own| fingerprint(&own)) == fingerprint(&announced),
            "--etcd-servers holds a cluster with another certificate authority: copy its first machine's pki directory \
             to {}, or run `rudder replace-authority` if that machine is gone",
            data_dir.pki().display()
        );
    }
    let keys = Keys::open(&data_dir.pki())?;
    if is_replaced {
        stored::revoke_enrollment(&store).await?;
    }
    Ok((node, keys))
}

async fn serve(
    options: &Options,
    data_dir: &DataDir,
    store: &mut Store,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let start = Start::now();
    let Some(prepared) = stop.run_until_cancelled(prepare(options, data_dir)).await else { return Ok(()) };
    let (node, keys) = prepared?;
    let server = apiserver::start(api_server::config(options, &node, &keys)?).await?;
    let inside = Inside { service: server.service(), authority: keys.authority.clone() };
    let client = inside.client("system:apiserver", &["system:masters"])?;
    let admin_conf = data_dir.admin_conf();

    let mut parts = Parts::default();
    let authority = keys.authority.clone();
    let setup = Setup { client: client.clone(), node: node.clone(), port: options.port, authority, admin_conf };
    setup.start(&mut parts).await;
    data_dir::remove_file(&data_dir.replacement_marker())?;
    parts::start(&mut parts, options, &node, &inside, &keys, &client)?;
    let admin_conf = data_dir.admin_conf();
    let ended = tokio::select! {
        () = stop.cancelled() => {
            tracing::info!("stopping; containers go on running");
            Ok(())
        }
        failure = store.failed() => {
            tracing::error!("{failure:#}");
            Err(Restart::Failure.into())
        }
        address = node.address_changed() => Err(Restart::NewAddress(address).into()),
        never = announce(client, &node.name, &start, &admin_conf) => match never {},
    };
    parts.stop().await;
    server.stop().await;
    ended
}

/// Says how to use the cluster once its node is Ready.
async fn announce(client: Client, name: &str, start: &Start, kubeconfig: &Path) -> std::convert::Infallible {
    let node = start.ready(client.clone(), name).await;
    if node.text("/metadata/creationTimestamp") >= start.began.as_str() {
        let role = Patch::Merge(json!({"metadata": {"labels": {ROLE: ""}}}));
        if let Err(error) = client.patch(&NODES, "", name, &role).await {
            tracing::warn!(node = name, %error, "the node gets no role");
        }
    }
    service::notify_started("The cluster is ready");
    let kubeconfig = kubeconfig.display();
    // A cluster goes on where nobody reads this.
    let _ = writeln!(
        io::stdout(),
        "\nThe cluster is ready. In another terminal:\n\n  export KUBECONFIG={kubeconfig}\n  kubectl get nodes\n"
    );
    std::future::pending().await
}
