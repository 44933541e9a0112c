//! Selects the endpoints of a Service that this node sends traffic to, as upstream's `CategorizeEndpoints` does.

use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api_types::{
    List,
    core::ServicePort,
    discovery::{self, EndpointSlice, ForNode, ForZone},
};

use crate::{kernel::Family, objects};

/// The properties of this node that the proxy's rules depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    pub name: String,
    pub zone: String,
    /// The addresses on which node ports are served.
    pub node_port_addresses: Vec<IpAddr>,
    /// Whether Rudder's own load balancer serves the Services that name no class.
    pub has_balancer: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub address: SocketAddr,
    /// Whether the endpoint is on this node.
    pub local: bool,
    pub ready: bool,
    pub serving: bool,
    pub terminating: bool,
    for_zones: List<ForZone>,
    for_nodes: List<ForNode>,
}

impl Endpoint {
    /// Such endpoints are the fallback when none is ready.
    pub(crate) fn is_serving_and_terminating(&self) -> bool {
        self.serving && self.terminating
    }
}

/// The ports of a Service's EndpointSlices by name and protocol, each as its number and the slice's endpoints.
pub struct Targets<'a>(HashMap<(&'a str, &'a str), Vec<Target<'a>>>);

pub type Target<'a> = (u16, &'a [discovery::Endpoint]);

impl<'a> Targets<'a> {
    pub fn new(slices: &'a [Arc<EndpointSlice>]) -> Self {
        let mut targets: HashMap<_, Vec<Target<'a>>> = HashMap::new();
        for slice in slices {
            for port in &slice.ports {
                let Some(Ok(number @ 1..)) = port.port.map(u16::try_from) else { continue };
                let key = (port.name.as_deref().unwrap_or_default(), objects::protocol_or_tcp(&port.protocol).as_str());
                targets.entry(key).or_default().push((number, &slice.endpoints));
            }
        }
        Self(targets)
    }

    pub fn of(&self, port: &'a ServicePort) -> &[Target<'a>] {
        self.0.get(&(port.name.as_str(), objects::protocol_or_tcp(&port.protocol).as_str())).map_or(&[], Vec::as_slice)
    }
}

/// Returns the endpoints of one Service port, ordered by address.
pub fn endpoints(targets: &[Target<'_>], family: Family, node: &NodeInfo) -> Vec<Endpoint> {
    let mut found: BTreeMap<SocketAddr, Endpoint> = BTreeMap::new();
    for (number, listed) in targets {
        for endpoint in *listed {
            let Some(ip) = endpoint.addresses.first().and_then(|ip| ip.addr()) else { continue };
            if Family::of(ip) != family {
                continue;
            }
            let endpoint = from_api(endpoint, SocketAddr::new(ip, *number), node);
            // An address can appear twice: for a terminating pod, and for the pod that has reused it.
            if !endpoint.terminating || !found.contains_key(&endpoint.address) {
                found.insert(endpoint.address, endpoint);
            }
        }
    }
    found.into_values().collect()
}

fn from_api(endpoint: &discovery::Endpoint, address: SocketAddr, node: &NodeInfo) -> Endpoint {
    let hints = endpoint.hints.as_deref();
    Endpoint {
        address,
        local: !node.name.is_empty() && objects::is_on_node(endpoint, &node.name),
        ready: objects::is_ready(endpoint),
        serving: endpoint.conditions.serving.unwrap_or(true),
        terminating: endpoint.conditions.terminating.unwrap_or(false),
        for_zones: hints.map(|hints| hints.for_zones.clone()).unwrap_or_default(),
        for_nodes: hints.map(|hints| hints.for_nodes.clone()).unwrap_or_default(),
    }
}

/// Returns the endpoints for the traffic policy `Cluster`: the ready ones, narrowed by topology hints if all of them
/// have hints. If none is ready, those that are terminating and still serving are used.
pub fn cluster_endpoints(endpoints: &[Endpoint], node: &NodeInfo) -> Vec<SocketAddr> {
    let ready: Vec<&Endpoint> = endpoints.iter().filter(|endpoint| endpoint.ready).collect();
    if ready.is_empty() {
        return addresses(endpoints.iter().filter(|endpoint| endpoint.is_serving_and_terminating()));
    }
    let hinted = |has_hints: fn(&Endpoint) -> bool, is_for_us: &dyn Fn(&Endpoint) -> bool| {
        let hinted = addresses(ready.iter().copied().filter(|endpoint| is_for_us(endpoint)));
        (ready.iter().copied().all(has_hints) && !hinted.is_empty()).then_some(hinted)
    };
    let is_for_node = |endpoint: &Endpoint| endpoint.for_nodes.iter().any(|hint| hint.name == node.name);
    let is_for_zone = |endpoint: &Endpoint| endpoint.for_zones.iter().any(|hint| hint.name == node.zone);
    hinted(|endpoint| !endpoint.for_nodes.is_empty(), &is_for_node)
        .or_else(|| hinted(|endpoint| !endpoint.for_zones.is_empty(), &is_for_zone))
        .unwrap_or_else(|| addresses(ready.iter().copied()))
}

/// Returns the endpoints for the traffic policy `Local`.
pub fn local_endpoints(endpoints: &[Endpoint]) -> Vec<SocketAddr> {
    let ready = addresses(endpoints.iter().filter(|endpoint| endpoint.local && endpoint.ready));
    if ready.is_empty() {
        return addresses(endpoints.iter().filter(|endpoint| endpoint.local && endpoint.is_serving_and_terminating()));
    }
    ready
}

fn addresses<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> Vec<SocketAddr> {
    endpoints.map(|endpoint| endpoint.address).collect()
}

/// Orders `wanted` so that most addresses of `old` keep their index, and few elements of the table change.
pub fn keep_indexes(old: &[SocketAddr], wanted: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut new: std::collections::BTreeSet<SocketAddr> = wanted.into_iter().collect();
    let mut slots: Vec<Option<SocketAddr>> = old.iter().map(|address| new.take(address)).collect();
    for slot in slots.iter_mut().filter(|slot| slot.is_none()) {
        *slot = new.pop_first();
    }
    slots.extend(new.into_iter().map(Some));
    // The remaining gaps are filled from the end.
    let mut index = 0;
    while index < slots.len() {
        if slots[index].is_some() {
            index += 1;
        } else if let Some(last) = slots.pop().flatten() {
            slots[index] = Some(last);
        }
    }
    slots.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn node() -> NodeInfo {
        NodeInfo { name: "a".into(), zone: "z1".into(), ..NodeInfo::default() }
    }

    fn slice(endpoints: Value) -> Vec<Arc<EndpointSlice>> {
        vec![objects::fixture(
            json!({"ports": [{"name": "web", "port": 80, "protocol": "TCP"}], "endpoints": endpoints}),
        )]
    }

    fn of(endpoints: Value) -> Vec<Endpoint> {
        let port = ServicePort { name: "web".into(), ..ServicePort::default() };
        super::endpoints(Targets::new(&slice(endpoints)).of(&port), Family::V4, &node())
    }

    fn text(addresses: Vec<SocketAddr>) -> Vec<String> {
        addresses.iter().map(|address| address.ip().to_string()).collect()
    }

    #[test]
    fn hints_count_only_when_all_ready_endpoints_have_them_and_one_fits() {
        let hinted = |ip: &str, zone: &str| json!({"addresses": [ip], "hints": {"forZones": [{"name": zone}]}});
        let all = of(json!([hinted("10.0.0.1", "z1"), hinted("10.0.0.2", "z2")]));
        assert_eq!(text(cluster_endpoints(&all, &node())), ["10.0.0.1"]);
        let one_lacks = of(json!([hinted("10.0.0.1", "z1"), {"addresses": ["10.0.0.2"]}]));
        assert_eq!(text(cluster_endpoints(&one_lacks, &node())), ["10.0.0.1", "10.0.0.2"]);
        let none_fits = of(json!([hinted("10.0.0.1", "z3"), hinted("10.0.0.2", "z2")]));
        assert_eq!(text(cluster_endpoints(&none_fits, &node())), ["10.0.0.1", "10.0.0.2"]);
    }

    #[test]
    fn terminating_endpoints_are_used_when_none_is_ready() {
        let terminating = json!({"ready": false, "serving": true, "terminating": true});
        let both = of(json!([{"addresses": ["10.0.0.1"], "conditions": terminating}, {"addresses": ["10.0.0.2"]}]));
        assert_eq!(text(cluster_endpoints(&both, &node())), ["10.0.0.2"]);
        let one = of(json!([{"addresses": ["10.0.0.1"], "conditions": terminating, "nodeName": "a"}]));
        assert_eq!(text(cluster_endpoints(&one, &node())), ["10.0.0.1"]);
        assert_eq!(text(local_endpoints(&one)), ["10.0.0.1"]);
        let unready = of(json!([{"addresses": ["10.0.0.1"], "conditions": {"ready": false, "serving": false}}]));
        assert!(cluster_endpoints(&unready, &node()).is_empty());
    }

    #[test]
    fn a_reused_address_belongs_to_the_pod_that_is_not_terminating() {
        let terminating = json!({"addresses": ["10.0.0.1"], "conditions": {"ready": false, "terminating": true}});
        for order in
            [json!([terminating, {"addresses": ["10.0.0.1"]}]), json!([{"addresses": ["10.0.0.1"]}, terminating])]
        {
            let endpoints = of(order);
            assert_eq!(endpoints.len(), 1);
            assert!(endpoints[0].ready);
        }
    }

    #[test]
    fn endpoints_keep_their_indexes() {
        let address = |n: u8| SocketAddr::from(([10, 0, 0, n], 80));
        let addresses = |list: &[u8]| list.iter().map(|n| address(*n)).collect::<Vec<_>>();
        let cases: [(&[u8], &[u8], &[u8]); 8] = [
            (&[], &[2, 1], &[1, 2]),
            (&[1, 2, 3], &[1, 2, 3, 4], &[1, 2, 3, 4]),
            (&[1, 2, 3], &[2, 3], &[3, 2]),
            (&[1, 2, 3], &[1, 2], &[1, 2]),
            (&[1, 2, 3], &[3, 5, 2], &[5, 2, 3]),
            (&[1, 2, 3, 4], &[3], &[3]),
            (&[1, 2, 3, 4], &[], &[]),
            (&[1, 2], &[3, 4, 5], &[3, 4, 5]),
        ];
        for (old, wanted, expected) in cases {
            assert_eq!(keep_indexes(&addresses(old), addresses(wanted)), addresses(expected), "{old:?} -> {wanted:?}");
        }
    }
}
