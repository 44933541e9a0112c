//! Checks a server's flags against the machine and the cluster, before anything is changed.

use std::net::SocketAddr;

use anyhow::{bail, ensure};
use cluster_config::{
    built_ins::{BuiltIn, Disabled},
    data_dir::DataDir,
    options::ClusterOptions,
    parts, preflight,
    ranges::Ranges,
};
use lifecycle::{
    disk::{Disk, Role},
    plan::Start,
};
use node_agent::node::Node;

use crate::{
    halt::Halt,
    membership::{identity, lost_disk, peer},
    stored_cluster::{self, StoredCluster},
    virtual_ip,
};

/// Checks that this machine may run as a server, and returns what it has found on the disk. It changes nothing.
pub async fn check_start(options: &ClusterOptions, data_dir: &DataDir) -> Result<Disk, Halt> {
    let disk = identity::observe(data_dir).await?;
    let start = identity::plan_start(&disk, &options.store);
    if matches!(start, Ok(Start::Found)) {
        // A first start that is refused leaves no store behind.
        checked_node(options, data_dir, &StoredCluster::default())?;
    }
    if start.is_err() && matches!(disk.role, Role::Unused) {
        check_no_cluster_calls(options, data_dir).await?;
    }
    start.map(|_| disk)
}

/// A machine that has lost its data directory has a better cure if its cluster still runs.
async fn check_no_cluster_calls(options: &ClusterOptions, data_dir: &DataDir) -> anyhow::Result<()> {
    let Ok(node) = checked_node(options, data_dir, &StoredCluster::default()) else { return Ok(()) };
    let peer = SocketAddr::new(node.address, options.store.peer_port.unwrap_or(peer::DEFAULT_PORT));
    if let Some(former) = lost_disk::former_cluster(peer, options.port).await {
        bail!(
            "{former}: mount the data directory's disk, or run the command that `rudder token --control-plane` prints there"
        );
    }
    Ok(())
}

/// Checks the address ranges and the domain that a new cluster would have.
pub fn check_new_ranges(options: &ClusterOptions) -> anyhow::Result<()> {
    checked_ranges(options, None).map(drop)
}

/// The ranges that a server with these flags would use in a cluster that has `existing`, or in a new one.
pub fn checked_ranges(options: &ClusterOptions, existing: Option<&Ranges>) -> anyhow::Result<Ranges> {
    let ranges =
        stored_cluster::resolve_ranges(options, &existing.map_or_else(StoredCluster::default, StoredCluster::with))?;
    check_ranges(options, &ranges)?;
    Ok(ranges)
}

fn check_ranges(options: &ClusterOptions, ranges: &Ranges) -> anyhow::Result<()> {
    preflight::ranges(ranges)?;
    parts::quietly(|| parts::check_controllers(options, &ranges.cluster_cidr))
}

/// The node of a server that is about to join a cluster with these ranges.
pub fn joining_node(options: &ClusterOptions, data_dir: &DataDir, ranges: &Ranges) -> anyhow::Result<Node> {
    preflight::tls_names(&options.tls_san)?;
    checked_node(options, data_dir, &StoredCluster::with(ranges))
}

/// The kubelet obeys `--cloud-provider` in any case, so a start cannot ignore it: two load balancers would compete.
pub fn has_two_balancers(options: &ClusterOptions, stored: Option<&Disabled>) -> bool {
    options.node.parts.cloud.is_external() && stored.is_some_and(|disabled| !disabled.contains(BuiltIn::LoadBalancer))
}

/// The node that the flags describe, checked against the machine and the stored cluster.
pub(crate) fn checked_node(
    options: &ClusterOptions,
    data_dir: &DataDir,
    stored: &StoredCluster,
) -> anyhow::Result<Node> {
    let ranges = stored_cluster::resolve_ranges(options, stored)?;
    let is_refused = has_two_balancers(options, stored.disabled.as_ref());
    let disabled = options.disabled(stored.disabled.as_ref());
    let disabled = if is_refused { Some(disabled?) } else { stored.tolerate(disabled)? };
    let disabled = disabled.or_else(|| stored.disabled.clone()).unwrap_or_default();
    options.parts.wireguard.check(!disabled.contains(BuiltIn::PodNetwork))?;
    check_ranges(options, &ranges)?;
    preflight::host_networks(&ranges, stored.service_cidr.is_none())?;
    let node = Node::new(data_dir.node_name(options.node.node_name.as_deref())?, ranges, &options.node)?;
    stored.tolerate(virtual_ip::check(options.virtual_ip, &node))?;
    let reserved = [node.kubelet.port, node.kubelet.healthz_port, 10249, 10256];
    ensure!(!reserved.contains(&options.port), "--port {} belongs to the kubelet or the service proxy", options.port);
    preflight::port_is_free("the kubelet's port", node.kubelet.port)?;
    Ok(node)
}
