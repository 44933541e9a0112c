//! Which pool addresses a node may hold, and its place among the nodes that may.

use std::{
    collections::{BTreeMap, HashSet},
    net::IpAddr,
    sync::Arc,
};

use api_types::{
    ApiObject,
    core::{Node, NodeAddressType, NodeConditionType, Service},
    discovery::EndpointSlice,
};

use super::{age, all_addresses, ingress, is_ours, nodes::eligible, pool};
use crate::objects;

pub struct Candidacy {
    /// The Services that have the address, the oldest first.
    pub services: Vec<Arc<Service>>,
    /// Those with the traffic policy `Local` whose ready pods are all on nodes that may not hold the address.
    pub unreachable: Vec<Arc<Service>>,
    /// The number of nodes that come first. It is `None` if this node may not hold the address.
    pub rank: Option<usize>,
    /// It changes with the set of nodes that may hold the address.
    pub digest: u64,
}

pub fn has_pool_addresses(service: &Service) -> bool {
    pool::is_marked(service) && is_ours(service)
}

/// Has an entry for each address that a Service has from the pool.
pub fn candidacies(
    own: &str,
    services: &[Arc<Service>],
    nodes: &[Arc<Node>],
    slices: impl Fn(&Service) -> Vec<Arc<EndpointSlice>>,
) -> BTreeMap<IpAddr, Candidacy> {
    // A stored status may have the pool's condition and the nodes' addresses, which no other node may announce.
    let of_nodes: HashSet<IpAddr> = nodes.iter().flat_map(|node| all_addresses(node)).collect();
    let mut by_address: BTreeMap<IpAddr, Vec<Arc<Service>>> = BTreeMap::new();
    for service in services.iter().filter(|service| has_pool_addresses(service)) {
        for address in ingress(service).filter(|address| !of_nodes.contains(address)) {
            by_address.entry(address).or_default().push(service.clone());
        }
    }
    let candidacy = |(address, mut services): (IpAddr, Vec<Arc<Service>>)| {
        services.sort_by(|one, other| age(one).cmp(&age(other)));
        let (candidates, unreachable) = common_nodes(&services, nodes, &slices);
        let own_weight = weight(own, address);
        let before = || candidates.iter().filter(|node| weight(node, address) > own_weight).count();
        let digest = candidates.iter().fold(0, |digest, node| digest ^ weight(node, address));
        (address, Candidacy { services, unreachable, rank: candidates.contains(own).then(before), digest })
    };
    by_address.into_iter().map(candidacy).collect()
}

/// Returns the nodes that are eligible for all Services of an address. A Service without an eligible node does not
/// count. Nor does one that has none in common with the older ones, and those are returned too.
fn common_nodes<'a>(
    services: &[Arc<Service>],
    nodes: &'a [Arc<Node>],
    slices: impl Fn(&Service) -> Vec<Arc<EndpointSlice>>,
) -> (HashSet<&'a str>, Vec<Arc<Service>>) {
    let mut common = HashSet::new();
    let mut unreachable = Vec::new();
    for service in services {
        let own: HashSet<&str> = eligible(nodes, service, &slices(service)).into_iter().map(Node::name).collect();
        if common.is_empty() {
            common = own;
        } else if !common.is_disjoint(&own) {
            common.retain(|node| own.contains(node));
        } else if !own.is_empty() {
            unreachable.push(service.clone());
        }
    }
    (common, unreachable)
}

/// Rendezvous hashing, which spreads the addresses over the nodes. The hash is spelled out because nodes of different
/// releases should agree on it: FNV-1a, and a last round that mixes the high bits.
fn weight(node: &str, address: IpAddr) -> u64 {
    let text = format!("{address} {node}");
    let hash =
        text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3));
    (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The InternalIPs of the nodes that are not Ready.
pub fn unready_addresses(nodes: &[Arc<Node>]) -> Vec<IpAddr> {
    let unready = nodes.iter().filter(|node| !node.status.conditions.is_true(NodeConditionType::Ready));
    unready.flat_map(|node| objects::node_addresses(node, NodeAddressType::InternalIP)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::fixture;

    /// Each Service of one address is named after the nodes that have its pods, and is older than those after it.
    /// Returns the nodes that may hold the address, and the Services that they do not reach.
    fn outcome(names: &[&str]) -> (String, Vec<String>) {
        let service = |(second, name): (usize, &&str)| {
            fixture(json!({
                "metadata": {"name": name, "creationTimestamp": format!("2026-01-01T00:00:0{second}Z")},
                "spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local"},
                "status": {
                    "loadBalancer": {"ingress": [{"ip": "10.0.0.9"}]},
                    "conditions": [{"type": pool::POOL_CONDITION, "status": "True"}],
                },
            }))
        };
        let services = Vec::from_iter(names.iter().enumerate().rev().map(service));
        let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        let nodes = ["a", "b", "c"].map(|name| fixture(json!({"metadata": {"name": name}, "status": ready})));
        let slices = |service: &Service| {
            let endpoints = Vec::from_iter(service.name().chars().map(|node| json!({"nodeName": node})));
            vec![fixture(json!({"endpoints": endpoints}))]
        };
        let candidacy = |own| candidacies(own, &services, &nodes, slices).pop_first().unwrap().1;
        let candidates = ["a", "b", "c"].into_iter().filter(|own| candidacy(own).rank.is_some()).collect();
        (candidates, candidacy("a").unreachable.iter().map(|service| service.name().to_owned()).collect())
    }

    #[test]
    fn a_shared_address_is_held_where_all_its_services_have_pods() {
        assert_eq!(outcome(&["ab", "bc"]), ("b".into(), vec![]));
        assert_eq!(outcome(&["x", "bc", "y"]), ("bc".into(), vec![]));
        assert_eq!(outcome(&["x", "y"]), (String::new(), vec![]));
        assert_eq!(outcome(&["bc", "a", "ac"]), ("c".into(), vec!["a".into()]));
    }
}
