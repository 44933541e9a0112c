//! Computes the routes that this node needs, from the Nodes and its own interfaces.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api_types::{
    ApiObject,
    core::{Node, NodeAddressType},
};
use ipnet::IpNet;

use super::{Settings, tunnel, wireguard};
use crate::{
    kernel::{
        Family,
        links::Link,
        wireguard::{Key, Peer},
    },
    objects,
    pod_network::{BRIDGE, ingress::Proxy},
};

/// The annotation that lists the networks in which a node sends pod traffic without a tunnel, separated by commas. Two
/// nodes route directly only if each one's address is in the other's list, so both ends come to the same decision.
pub const DIRECT_NETWORKS: &str = objects::DIRECT_NETWORKS;
/// The annotation that lists the further addresses of a node's interfaces in those networks, separated by commas. The
/// kernel may choose any of them as the source of a connection to another node's pod, as it does IPv6's temporary ones.
pub const OTHER_ADDRESSES: &str = "rudder.io/other-addresses";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub range: IpNet,
    pub node: IpAddr,
    /// The MAC address of the tunnel's other end, or `None` for a direct route.
    pub mac: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub own_ranges: Vec<IpNet>,
    pub own_addresses: Vec<IpAddr>,
    /// This node's value of [`DIRECT_NETWORKS`].
    pub direct_networks: String,
    /// This node's value of [`OTHER_ADDRESSES`].
    pub other_addresses: String,
    pub routes: BTreeSet<Route>,
    /// The families in which this node needs its end of the tunnel.
    pub tunnels: BTreeSet<Family>,
    /// The ranges that are routed to the WireGuard device. With any, there are no `routes` and no `tunnels`.
    pub encrypted_ranges: Vec<IpNet>,
    pub encrypted_peers: BTreeMap<Key, Peer>,
    /// The addresses of the other nodes.
    pub peers: BTreeSet<IpAddr>,
    /// The [`OTHER_ADDRESSES`] of the nodes that have a direct route.
    pub other_peer_addresses: BTreeSet<IpAddr>,
    pub ingress_proxies: Vec<Proxy>,
    pub warnings: Vec<String>,
}

pub fn plan(own: &Node, nodes: &[Arc<Node>], links: &[Link], settings: &Settings) -> Plan {
    let cluster = &settings.cluster_ranges;
    let mut plan = Plan { own_ranges: ranges(own), own_addresses: addresses(own, cluster), ..Plan::default() };
    if settings.key.is_some() {
        plan.encrypted_ranges = cluster.iter().map(IpNet::trunc).collect();
    }
    let firsts = [Family::V4, Family::V6].map(|family| first_of_family(&plan.own_addresses, family));
    plan.ingress_proxies.extend(firsts.into_iter().filter_map(|first| Proxy::of(own, &plan.own_addresses, first?)));
    let is_uplink =
        |link: &&Link| !["lo", BRIDGE, wireguard::NAME].iter().chain(&tunnel::NAMES).any(|it| link.name == *it);
    let mut attached: Vec<IpNet> = links.iter().filter(is_uplink).flat_map(|link| link.addresses.clone()).collect();
    if settings.force_vxlan {
        attached.clear();
    }
    let mut direct: Vec<IpNet> =
        attached.iter().filter(|it| plan.own_addresses.contains(&it.addr())).copied().collect();
    if direct.is_empty() {
        direct.clone_from(&attached);
    }
    plan.direct_networks = IpNet::aggregate(&direct).iter().map(IpNet::to_string).collect::<Vec<_>>().join(",");
    let direct_links = links.iter().filter(|link| link.addresses.iter().any(|address| direct.contains(address)));
    let on_direct_links = direct_links.filter(is_uplink).flat_map(|link| &link.addresses).map(IpNet::addr);
    let other_addresses = BTreeSet::from_iter(on_direct_links.filter(|address| !plan.own_addresses.contains(address)));
    plan.other_addresses = Vec::from_iter(other_addresses.iter().map(IpAddr::to_string)).join(",");

    let in_cluster = |range: &IpNet| cluster.is_empty() || cluster.iter().any(|cluster| cluster.contains(range));
    for range in plan.own_ranges.iter().filter(|range| !in_cluster(range)) {
        plan.warnings.push(format!("this node's podCIDR {range} is outside the cluster's range: no node routes to it"));
    }
    // A node can write its own Node. If two claim the same range, MAC address or key, the older one keeps it.
    let mut others: Vec<&Arc<Node>> = nodes.iter().filter(|node| node.name() != own.name()).collect();
    others.sort_by_key(|node| (node.metadata.creation_timestamp, node.name()));
    let mut taken: BTreeMap<IpAddr, IpNet> = plan.own_ranges.iter().map(|range| (range.network(), *range)).collect();
    let mut macs = BTreeMap::new();
    let mut keys = BTreeMap::from_iter(wireguard::announced_key(own).map(|key| (key, own.name())));
    for node in others {
        let name = node.name();
        let mut addresses = addresses(node, cluster);
        addresses.retain(|address| !plan.own_addresses.contains(address));
        plan.peers.extend(&addresses);
        for range in ranges(node) {
            let family = Family::of(range.addr());
            let mut refuse = |reason: &str| plan.warnings.push(format!("no route to {range} of node {name}: {reason}"));
            if !in_cluster(&range) {
                refuse("it is outside the cluster's range");
                continue;
            }
            let before = taken.range(..=range.broadcast()).next_back();
            if before.is_some_and(|(_, other)| other.contains(&range) || range.contains(other)) {
                refuse("it overlaps the range of another node");
                continue;
            }
            taken.insert(range.network(), range);
            if settings.key.is_some() {
                let shared = plan.own_addresses.iter().find_map(|own| first_of_family(&addresses, Family::of(*own)));
                match (wireguard::announced_key(node), shared) {
                    (None, _) => refuse("the node has published no WireGuard key"),
                    (Some(key), _) if *keys.entry(key).or_insert(name) != name => {
                        refuse("it has published the WireGuard key of another node");
                    }
                    (_, None) => refuse("the node has no usable InternalIP in a family of this node"),
                    (Some(key), Some(address)) => {
                        let peer = plan.encrypted_peers.entry(key).or_default();
                        peer.endpoint = Some(SocketAddr::new(address, wireguard::PORT));
                        peer.ranges.insert(range);
                        plan.ingress_proxies.extend(Proxy::of(node, &addresses, range.network()));
                    }
                }
                continue;
            }
            let Some(address) = first_of_family(&addresses, family) else {
                refuse("the node has no usable InternalIP of that family");
                continue;
            };
            let own_address = first_of_family(&plan.own_addresses, family);
            let mac = tunnel::announced_mac(node, family);
            let is_direct = match node.annotation(DIRECT_NETWORKS) {
                Some(theirs) => {
                    let mut theirs = theirs.split(',').filter_map(|network| network.parse::<IpNet>().ok());
                    direct.iter().any(|network| network.contains(&address))
                        && theirs.any(|network| own_address.is_some_and(|own| network.contains(&own)))
                }
                // The node has yet to name its networks, or runs flannel, which sends only through the tunnel.
                None => {
                    if mac.is_some() {
                        plan.tunnels.insert(family);
                    }
                    attached.iter().any(|network| network.contains(&address))
                }
            };
            if is_direct {
                plan.routes.insert(Route { range, node: address, mac: None });
                let listed = node.annotation(OTHER_ADDRESSES).unwrap_or_default().split(',');
                plan.other_peer_addresses.extend(listed.filter_map(|address| address.parse::<IpAddr>().ok()));
                plan.ingress_proxies.extend(Proxy::of(node, &addresses, address));
                continue;
            }
            plan.tunnels.insert(family);
            match mac {
                Some(mac) if *macs.entry((family, mac.clone())).or_insert(name) == name => {
                    plan.routes.insert(Route { range, node: address, mac: Some(mac) });
                    plan.ingress_proxies.extend(Proxy::of(node, &addresses, range.network()));
                }
                Some(_) => refuse("its tunnel has the MAC address of another node's"),
                // The other node announces its tunnel endpoint as soon as it sees this node.
                None => {}
            }
        }
    }
    plan
}

pub fn first_of_family(addresses: &[IpAddr], family: Family) -> Option<IpAddr> {
    addresses.iter().copied().find(|address| Family::of(*address) == family)
}

pub fn ranges(node: &Node) -> Vec<IpNet> {
    let primary = node.spec.pod_cidrs.is_empty().then_some(&node.spec.pod_cidr);
    node.spec.pod_cidrs.iter().chain(primary).filter_map(|range| range.net()).map(|range| range.trunc()).collect()
}

fn addresses(node: &Node, cluster_ranges: &[IpNet]) -> Vec<IpAddr> {
    let usable = |address: &IpAddr| {
        let special = address.is_unspecified() || address.is_loopback() || address.is_multicast();
        !special && !cluster_ranges.iter().any(|range| range.contains(address))
    };
    objects::node_addresses(node, NodeAddressType::InternalIP).filter(usable).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// `number` orders nodes by age.
    fn node(number: u8, ip: &str, range: &str, direct: Option<&str>, mac: &str) -> Arc<Node> {
        let data = json!({"VNI": 1, "VtepMAC": mac}).to_string();
        let mut node = objects::fixture::<Node>(json!({
            "metadata": {
                "name": format!("n{number}"),
                "annotations": {"flannel.alpha.coreos.com/backend-data": data},
            },
            "spec": {"podCIDRs": [range]},
            "status": {"addresses": [{"type": "InternalIP", "address": ip}]},
        }));
        Arc::make_mut(&mut node).metadata.annotations.extend(direct.map(|direct| (DIRECT_NETWORKS, direct)));
        node
    }

    fn planned(others: &[Arc<Node>], force_vxlan: bool) -> (Vec<String>, Plan) {
        let own = node(0, "10.0.0.1", "10.1.0.0/24", None, "");
        let eth0 = Link { name: "eth0".into(), addresses: vec!["10.0.0.1/24".parse().unwrap()], ..Link::default() };
        let settings =
            Settings { cluster_ranges: vec!["10.1.0.0/16".parse().unwrap()], force_vxlan, ..Settings::default() };
        let plan = plan(&own, others, &[eth0], &settings);
        let kind = |route: &Route| if route.mac.is_some() { "tunnel" } else { "direct" };
        (plan.routes.iter().map(|route| format!("{} {}", route.range, kind(route))).collect(), plan)
    }

    const MAC: &str = "0a:58:00:00:00:01";

    #[test]
    fn a_route_is_direct_only_if_both_ends_agree() {
        let near = |direct| [node(1, "10.0.0.2", "10.1.1.0/24", direct, MAC)];
        let (routes, plan) = planned(&near(Some("10.0.0.0/24")), false);
        assert_eq!(routes, ["10.1.1.0/24 direct"]);
        assert_eq!((plan.tunnels.len(), plan.direct_networks.as_str()), (0, "10.0.0.0/24"));
        assert_eq!(planned(&near(Some("10.0.0.2/32")), false).0, ["10.1.1.0/24 tunnel"]);
        assert_eq!(planned(&near(Some("")), false).0, ["10.1.1.0/24 tunnel"]);
        let (routes, plan) = planned(&near(Some("10.0.0.0/24")), true);
        assert_eq!((routes, plan.direct_networks), (vec!["10.1.1.0/24 tunnel".to_owned()], String::new()));
        // Flannel on the same link needs our end of the tunnel.
        assert_eq!(planned(&near(None), false).1.tunnels.len(), 1);
    }

    #[test]
    fn with_wireguard_only_a_node_with_a_key_of_its_own_is_reached() {
        let [own_key, key] = ["A", "B"].map(|letter| letter.repeat(42) + "A=");
        let with_key = |number: u8, key: &str| {
            let mut node = node(number, &format!("10.0.0.1{number}"), &format!("10.1.{number}.0/24"), None, MAC);
            Arc::make_mut(&mut node).metadata.annotations.insert(wireguard::PUBLIC_KEY, key);
            node
        };
        let others = [with_key(1, &key), with_key(2, &key), with_key(3, &own_key), with_key(4, "x\nlink")];
        let cluster_ranges = vec!["10.1.0.0/16".parse().unwrap()];
        let private = wireguard::WireGuardKey::generate();
        let settings = Settings { cluster_ranges, key: Some(private), ..Settings::default() };
        let plan = plan(&with_key(0, &own_key), &others, &[], &settings);
        let peer = Peer { endpoint: "10.0.0.11:8473".parse().ok(), ranges: ["10.1.1.0/24".parse().unwrap()].into() };
        assert_eq!(Vec::from_iter(plan.encrypted_peers.into_values()), [peer]);
        assert_eq!((plan.routes.len(), plan.tunnels.len(), plan.warnings.len()), (0, 0, 3), "{:?}", plan.warnings);
    }

    #[test]
    fn a_node_gets_no_route_for_what_is_not_its_own() {
        let nodes = [
            node(1, "10.0.9.1", "10.1.1.0/24", None, MAC),
            node(2, "10.0.0.2", "0.0.0.0/0", None, ""),
            node(3, "10.0.0.3", "192.168.0.0/24", None, ""),
            node(4, "10.0.0.4", "10.1.1.128/25", None, ""),
            node(5, "10.0.0.5", "10.1.0.0/17", None, ""),
            node(6, "10.0.9.6", "10.1.6.0/24", None, MAC),
            node(7, "127.0.0.1", "10.1.7.0/24", None, ""),
            node(8, "10.0.9.8", "10.1.8.0/24", None, "x dev eth0\nlink"),
        ];
        let (routes, plan) = planned(&nodes, false);
        assert_eq!(routes, ["10.1.1.0/24 tunnel"]);
        assert_eq!(plan.warnings.len(), 6, "{:?}", plan.warnings);
    }
}
