//! How policies see the built-in Ingress proxy, which connects from the addresses of its node.
//!
//! What that node masquerades, such as the clients of a node port, has the same addresses. As in RFC 5082, the TTL
//! tells them apart: the proxy sends the highest one, which no packet has once a node has forwarded it.

use std::net::IpAddr;

use api_types::{
    ApiObject as _,
    core::{Node, NodeAddressType, Pod},
    meta::ObjectMeta,
};

use super::cluster::DNS_NAMESPACE;
use crate::{
    kernel::{Family, Field, Rule},
    objects::node_addresses,
};

/// The TTL or hop limit with which the Ingress proxy connects to pods.
pub const INGRESS_PROXY_TTL: u32 = 255;
/// The set of the addresses of the nodes that may run a proxy.
pub const PROXIES: &str = "proxies";

/// The pod that policies see in place of the built-in Ingress proxy.
pub fn ingress_proxy_pod() -> Pod {
    let labels = [("app.kubernetes.io/name", "rudder-ingress")].into();
    Pod { metadata: ObjectMeta { labels, ..ObjectMeta::named(DNS_NAMESPACE, "") }, ..Pod::default() }
}

/// The addresses from which a node's Ingress proxy connects to pods: the node's own, and those of its tunnels.
pub fn ingress_proxy_addresses(node: &Node) -> Vec<IpAddr> {
    let ranges = node.spec.pod_cidrs.iter().filter_map(|range| range.net());
    node_addresses(node, NodeAddressType::InternalIP).chain(ranges.map(|range| range.network())).collect()
}

/// A node cannot give itself these labels.
pub fn may_run_on(node: &Node) -> bool {
    let is_server = node.label("node-role.kubernetes.io/control-plane").is_some();
    node.label("node-role.kubernetes.io/ingress").map_or(is_server, |value| value != "false")
}

/// The start of a rule that matches the packets of other nodes' proxies.
pub fn source(family: Family) -> Rule {
    // This node has lowered the TTL before the forward hook.
    Rule::new(family).in_set(&[Field::Source], PROXIES).equals(Field::Ttl, INGRESS_PROXY_TTL - 1)
}
