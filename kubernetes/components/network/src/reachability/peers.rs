//! Which machines a node probes, and what their Nodes say about them.

use std::{net::IpAddr, sync::Arc};

use api_client::Delta;
use api_types::{
    ApiObject as _,
    core::{Node, NodeAddressType, NodeConditionType},
};
use ipnet::IpNet;

use super::detector::Machine;
use crate::{kernel::Family, objects};

/// In a larger cluster only the servers probe the workers. A neighbour entry on each node for every other one would
/// fill the kernel's table, and the link with ARP requests.
const MAX_FULL_MESH: usize = 256;
const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// Only Rudder's workers have it.
const VERSION_ANNOTATION: &str = "rudder.io/version";
/// The node controller's condition.
const MACHINE_LOST: &str = "MachineLost";

fn is_server(node: &Node) -> bool {
    node.label(SERVER_LABEL).is_some()
}

fn runs_rudder(node: &Node) -> bool {
    is_server(node) || node.annotation(VERSION_ANNOTATION).is_some()
}

/// The ranges of the node's pods. They are unknown with another pod network, which may ignore `podCIDRs`.
fn pod_ranges(node: &Node) -> Option<Vec<IpNet>> {
    node.annotation(objects::DIRECT_NETWORKS).map(|_| node.spec.pod_cidrs.iter().filter_map(|it| it.net()).collect())
}

/// Whether the address can be the node's or that of one of its pods.
pub fn may_have(node: &Node, address: IpAddr) -> bool {
    objects::node_addresses(node, NodeAddressType::InternalIP).any(|own| own == address)
        || pod_ranges(node).is_none_or(|ranges| ranges.iter().any(|range| range.contains(&address)))
}

pub fn are_affected(change: &Delta<Node>) -> bool {
    let Some(old) = &change.old else { return true };
    let Some(new) = &change.new else { return true };
    let traits = |node: &Node| (is_server(node), runs_rudder(node), pod_ranges(node));
    old.status.addresses != new.status.addresses || traits(old) != traits(new)
}

/// Whether the kubelet or the node controller has said something new about the node's readiness.
pub fn is_report(change: &Delta<Node>) -> bool {
    let [old, new] = [&change.old, &change.new].map(|it| it.as_ref()?.status.conditions.find(NodeConditionType::Ready));
    old != new
}

/// The machines that the node with this name and address probes, each of which probes that node too. The number is that
/// of all nodes that probe.
pub fn peers(name: &str, own: IpAddr, nodes: &[Arc<Node>]) -> (Vec<Machine>, usize) {
    let cluster = Vec::from_iter(nodes.iter().filter(|node| runs_rudder(node)));
    let probes_all = cluster.len() <= MAX_FULL_MESH || cluster.iter().any(|it| it.name() == name && is_server(it));
    let is_of_family = |address: &IpAddr| Family::of(*address) == Family::of(own);
    let machine = |node: &&Arc<Node>| {
        let address = objects::node_addresses(node, NodeAddressType::InternalIP).find(is_of_family)?;
        let gateways = pod_ranges(node).into_iter().flatten();
        let mut gateways = gateways.filter_map(|range| range.hosts().find(|host| *host != range.network()));
        (address != own).then(|| Machine {
            name: node.name().to_owned(),
            address,
            gateway: gateways.find(is_of_family),
            is_known_lost: node.status.conditions.is_true(MACHINE_LOST),
        })
    };
    let others = cluster.iter().filter(|node| node.name() != name && (probes_all || is_server(node)));
    (others.filter_map(machine).collect(), cluster.len())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn in_a_large_cluster_workers_probe_only_the_servers() {
        let node = |number: usize| {
            let labels = if number < 3 { json!({SERVER_LABEL: ""}) } else { json!({}) };
            let address = json!({"type": "InternalIP", "address": format!("10.0.{}.{}", number / 200, number % 200)});
            let metadata =
                json!({"name": number.to_string(), "labels": labels, "annotations": {VERSION_ANNOTATION: ""}});
            objects::fixture::<Node>(json!({"metadata": metadata, "status": {"addresses": [address]}}))
        };
        let all = Vec::from_iter((0..=MAX_FULL_MESH).map(node));
        let count = |own, size| peers(own, "10.9.9.9".parse().unwrap(), &all[..size]).0.len();
        assert_eq!([count("0", MAX_FULL_MESH), count("7", MAX_FULL_MESH)], [MAX_FULL_MESH - 1; 2]);
        assert_eq!([count("0", all.len()), count("7", all.len())], [MAX_FULL_MESH, 3]);
    }
}
