//! A worker in one process, and the order in which it starts and stops.

use std::{convert::Infallible, io::Write as _};

use anyhow::Context as _;
use api_client::Client;
use api_types::core;
use cluster_config::{data_dir::DataDir, options::NodeOptions};
use host::{supervisor::Supervisor, systemd};
use node_agent::{
    balancer::Balancer,
    join::membership::Membership,
    keys::worker::Worker,
    machine,
    node::{
        Clients, Node,
        readiness::{Startup, WORKER_STATUS},
    },
    version,
};
use tokio_util::sync::CancellationToken;

/// Runs a worker that has joined until `stop`. Its components restart when its credentials or its address change.
pub async fn run(
    mut node: Node,
    membership: &Membership,
    options: &NodeOptions,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    crate::process::use_standard_umask();
    let data_dir = DataDir::at(&options.data.data_dir);
    let mut keys = Worker::new(data_dir.clone());
    while !stop.is_cancelled() {
        machine::record(&data_dir, &node);
        let balancer = Balancer::new(&data_dir, &membership.server)?;
        node.kubelet_extension = Some(balancer.announcement_handler());
        let kubelet = membership.kubelet(&data_dir, &node);
        if run_node(&node, &balancer, &kubelet, &membership.server, &data_dir, &mut keys, stop).await? {
            let moved = Node::new(membership.name.clone(), membership.ranges.clone(), options);
            node = moved.context("the node's address has changed")?;
        }
    }
    Ok(())
}

/// Runs the node until `stop`, new credentials or a new address. Returns whether the address has changed.
async fn run_node(
    node: &Node,
    balancer: &Balancer,
    kubelet: &kubelet::Options,
    server: &str,
    data_dir: &DataDir,
    keys: &mut Worker,
    stop: &CancellationToken,
) -> anyhow::Result<bool> {
    let startup = Startup::now();
    let client = balancer.client().with_metrics();
    // The shared informers use the node's identity, which may list and watch only what `addons` grants `system:nodes`.
    let client = client.clone().with_informers_of(&client.with_user_agent("rudder-informers"));
    let clients = Clients {
        node: client.clone().with_user_agent("kubelet"),
        proxy: client.clone().with_user_agent("kube-proxy").with_metrics(),
        network: client.clone().with_user_agent("rudder-network"),
        pods: network::policies::PodSource::PodNetworks,
        secrets: None,
        credentials: None,
    };
    let mut supervisor = Supervisor::default();
    let address = if kubelet.address.is_unspecified() { node.address } else { kubelet.address };
    balancer.start(&mut supervisor, (address, kubelet.port).into());
    node.start(&mut supervisor, clients, kubelet.clone())?;
    maintenance::node::start(&mut supervisor, &client, &node.name, data_dir, &crate::version::RUDDER);
    let has_moved = tokio::select! {
        () = stop.cancelled() => {
            tracing::info!("stopping; containers keep running");
            false
        }
        // A client keeps the certificate that it was created with, so a renewal needs a new client.
        () = kubelet::renewed(&client, kubelet) => false,
        () = keys.changed(&client, kubelet) => false,
        address = node.address_changed() => {
            tracing::info!(%address, "this machine's address has changed");
            true
        }
        never = announce(&client, &node.name, &startup, server) => match never {},
    };
    supervisor.stop().await;
    Ok(has_moved)
}

async fn announce(client: &Client, name: &str, startup: &Startup, server: &str) -> Infallible {
    let node = startup.ready(client, name).await;
    if let Some(patch) = version::report(&node)
        && let Err(error) = client.clone().with_retries().api::<core::Node>().patch("", name, &patch).await
    {
        tracing::warn!(%error, "the node could not report its version");
    }
    let status = format!("{name} {WORKER_STATUS} {server}.");
    systemd::notify_started(&status);
    // A closed standard output must not stop the node.
    let _ = writeln!(std::io::stdout(), "\n{status}\n");
    std::future::pending().await
}
