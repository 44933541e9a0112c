//! Gives Services the nodes' own addresses.
//!
//! The service proxy treats such an address like any load balancer IP. A port of the nodes can therefore belong to only
//! one Service, the oldest. Another Service with that port stays pending until the port is free.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    net::IpAddr,
    sync::Arc,
};

use api_client::Key;
use api_types::{
    ApiObject,
    core::{Node, NodeAddressType, NodeConditionType, Protocol, Service, ServiceExternalTrafficPolicy},
    discovery::EndpointSlice,
};

use super::{IGNORED, Options, Plan, ingress, pool, request};
use crate::{
    kernel::Family,
    objects,
    routes::{WIREGUARD_KEY, WIREGUARD_PORT},
};

const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Plans the addresses of `services`, which are ordered by age.
pub fn share(
    plan: &mut Plan,
    services: &[&Arc<Service>],
    nodes: &[Arc<Node>],
    slices: impl Fn(&Service) -> Vec<Arc<EndpointSlice>>,
    options: &Options,
) {
    let mut owners: HashMap<(&Protocol, i32), &Service> = HashMap::new();
    let mut reserved = options.reserved.clone();
    reserved.extend(nodes.iter().any(|node| node.annotation(WIREGUARD_KEY).is_some()).then_some(WIREGUARD_PORT));
    for &service in services {
        let ports = || service.spec.ports.iter().map(|port| (objects::protocol_or_tcp(&port.protocol), port.port));
        let mut candidates = eligible(nodes, service, &slices(service));
        let had_candidates = !candidates.is_empty();
        // A Service that had such a port of a node before the proxy keeps the proxy off, also while its pods restart.
        if ports().any(is_ingress_port) {
            candidates.retain(|node| !objects::serves_ingresses(node));
        }
        let yields = (had_candidates && candidates.is_empty()) || yields_to_ingress(service, nodes);
        let conflict = ports().find_map(|(protocol, port)| {
            let reason = if reserved.iter().any(|reserved| i32::from(*reserved) == port) {
                "is reserved for the nodes themselves".into()
            } else if is_ingress_port((protocol, port)) && yields {
                "belongs to the built-in Ingress".into()
            } else {
                format!("belongs to {}", Key::from_object(*owners.get(&(protocol, port))?))
            };
            Some(format!("port {port}/{protocol} of the nodes {reason}"))
        });
        let mut desired = BTreeSet::new();
        if let Some(message) = conflict {
            plan.refuse(service, "PortUnavailable", message);
        } else {
            desired = candidates.into_iter().flat_map(|node| addresses(node, service)).collect();
            owners.extend(ports().map(|port| (port, &**service)));
        }
        if !desired.is_empty()
            && let Some(message) = request::ignored_with_nodes(service, &desired)
        {
            plan.refuse(service, IGNORED, message);
        }
        if ingress(service).collect::<BTreeSet<_>>() != desired || pool::is_marked(service) {
            let mut desired = Vec::from_iter(desired);
            let primary = objects::cluster_ips(service).next().map(Family::of);
            desired.sort_by_key(|address| Some(Family::of(*address)) != primary);
            plan.assign(service, &desired, false);
        }
    }
}

fn is_ingress_port((protocol, port): (&Protocol, i32)) -> bool {
    *protocol == Protocol::TCP && matches!(port, 80 | 443)
}

/// Whether the Service is new, and wants all nodes while one runs the Ingress proxy. With the policy `Local` it cannot
/// be told from one whose pods are restarting, so it still gets the nodes without a proxy.
fn yields_to_ingress(service: &Service, nodes: &[Arc<Node>]) -> bool {
    service.status.load_balancer.ingress.is_empty()
        && !is_local(service)
        && nodes.iter().any(|node| objects::serves_ingresses(node))
}

/// The nodes to which the Service's clients may be sent.
pub fn eligible<'a>(nodes: &'a [Arc<Node>], service: &Service, slices: &[Arc<EndpointSlice>]) -> Vec<&'a Node> {
    let ready = slices.iter().flat_map(|slice| &slice.endpoints).filter(|endpoint| objects::is_ready(endpoint));
    let with_endpoints: Option<HashSet<&str>> =
        is_local(service).then(|| ready.filter_map(|endpoint| endpoint.node_name.as_deref()).collect());
    let is_eligible = |node: &&Node| {
        with_endpoints.as_ref().is_none_or(|names| names.contains(node.name()))
            && node.status.conditions.is_true(NodeConditionType::Ready)
            && !node.is_deleted()
            && node.label(EXCLUDE_LABEL).is_none()
    };
    nodes.iter().map(|node| &**node).filter(is_eligible).collect()
}

/// Whether only nodes with endpoints take the Service's clients.
pub fn is_local(service: &Service) -> bool {
    service.spec.external_traffic_policy == ServiceExternalTrafficPolicy::Local
}

/// Returns the node's ExternalIPs in each of the Service's address families, or its InternalIPs where there are none.
fn addresses(node: &Node, service: &Service) -> Vec<IpAddr> {
    let of_family = |family: Family| {
        let of_type = |type_| -> Vec<IpAddr> {
            objects::node_addresses(node, type_).filter(|address| Family::of(*address) == family).collect()
        };
        let external = of_type(NodeAddressType::ExternalIP);
        if external.is_empty() { of_type(NodeAddressType::InternalIP) } else { external }
    };
    objects::cluster_ips(service).map(Family::of).flat_map(of_family).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{
        balancer::{plan, pool::Pool},
        objects::fixture,
    };

    fn service(name: &str, port: u16, policy: &str, ingress: &[&str]) -> Arc<Service> {
        let ingress: Vec<Value> = ingress.iter().map(|ip| json!({"ip": ip})).collect();
        fixture(json!({
            "metadata": {"name": name, "creationTimestamp": format!("2026-01-01T00:00:0{}Z", name.len())},
            "spec": {
                "type": "LoadBalancer", "externalTrafficPolicy": policy,
                "clusterIPs": ["10.96.0.1"], "ports": [{"port": port}],
            },
            "status": {"loadBalancer": {"ingress": ingress}},
        }))
    }

    fn planned(services: &[Arc<Service>]) -> Vec<String> {
        let node = |name: &str, ip: &str, ready: &str| {
            let addresses =
                json!([{"type": "InternalIP", "address": ip}, {"type": "InternalIP", "address": "fd00::1"}]);
            let conditions = json!([{"type": "Ready", "status": ready}]);
            fixture(json!({"metadata": {"name": name}, "status": {"addresses": addresses, "conditions": conditions}}))
        };
        let nodes = [node("a", "10.0.0.1", "True"), node("b", "10.0.0.2", "True"), node("c", "10.0.0.3", "Unknown")];
        let slices = |_: &Service| vec![fixture(json!({"endpoints": [{"nodeName": "b"}]}))];
        let changes = plan(services, &nodes, slices, &Options::default(), (&Pool::default(), &[])).changes;
        changes.iter().map(|(_, new)| format!("{} {:?}", new.name(), ingress(new).collect::<BTreeSet<_>>())).collect()
    }

    #[test]
    fn only_a_new_service_yields_its_port_to_the_ingress() {
        let nodes = [fixture(json!({"metadata": {"annotations": {"rudder.io/ingress": "serving"}}}))];
        let refused = |port: u16, ingress: &[&str]| {
            let services = [service("a", port, "Cluster", ingress)];
            plan(&services, &nodes, |_: &Service| Vec::new(), &Options::default(), (&Pool::default(), &[]))
                .refused
                .len()
        };
        assert_eq!([refused(80, &[]), refused(8080, &[]), refused(443, &["10.0.0.1"])], [1, 0, 0]);
    }

    #[test]
    fn no_service_gets_the_ports_of_a_node_that_serves_ingresses() {
        let outcome = |state: &str, service: Arc<Service>| {
            let addresses = json!([{"type": "InternalIP", "address": "10.0.0.1"}]);
            let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]});
            let metadata = json!({"name": "a", "annotations": {"rudder.io/ingress": state}});
            let nodes = [fixture(json!({"metadata": metadata, "status": status}))];
            let slices = |_: &Service| vec![fixture(json!({"endpoints": [{"nodeName": "a"}]}))];
            let mut plan = Plan::default();
            share(&mut plan, &[&service], &nodes, slices, &Options::default());
            let service = plan.changes.first().map_or(&*service, |(_, new)| new);
            (ingress(service).count(), plan.refused.len())
        };
        assert_eq!(outcome("serving", service("a", 80, "Local", &[])), (0, 1));
        // This one had another port until now.
        assert_eq!(outcome("serving", service("a", 443, "Cluster", &["10.0.0.1"])), (0, 1));
        assert_eq!(outcome("serving", service("a", 8080, "Local", &[])), (1, 0));
        assert_eq!(outcome("the Service /a has port 80", service("a", 80, "Local", &[])), (1, 0));
    }

    #[test]
    fn services_get_the_addresses_of_nodes_that_serve_them() {
        assert_eq!(planned(&[service("a", 80, "Cluster", &[])]), ["a {10.0.0.1, 10.0.0.2}"]);
        assert_eq!(planned(&[service("a", 80, "Local", &[])]), ["a {10.0.0.2}"]);
        assert_eq!(planned(&[service("a", 80, "Cluster", &["10.0.0.2", "10.0.0.1"])]), [""; 0]);
        assert_eq!(planned(&[service("a", 22, "Cluster", &["10.0.0.1"])]), ["a {}"]);
    }

    #[test]
    fn the_primary_family_comes_first_and_wireguard_keeps_its_port() {
        let assigned = |annotations: Value| {
            let addresses = ["10.0.0.1", "fd00::1"].map(|address| json!({"type": "InternalIP", "address": address}));
            let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]});
            let node = fixture(json!({"metadata": {"annotations": annotations}, "status": status}));
            let spec = json!({"clusterIPs": ["fd01::1", "10.96.0.1"], "ports": [{"port": WIREGUARD_PORT}]});
            let mut plan = Plan::default();
            share(&mut plan, &[&fixture(json!({"spec": spec}))], &[node], |_| Vec::new(), &Options::default());
            format!("{:?}", Vec::from_iter(plan.changes.iter().flat_map(|(_, new)| ingress(new))))
        };
        assert_eq!(assigned(json!({})), "[fd00::1, 10.0.0.1]");
        assert_eq!(assigned(json!({WIREGUARD_KEY: "key"})), "[]");
    }

    #[test]
    fn a_port_belongs_to_the_oldest_service() {
        let both = [service("second", 80, "Local", &["10.0.0.2"]), service("one", 80, "Local", &[])];
        assert_eq!(planned(&both), ["one {10.0.0.2}", "second {}"]);
    }
}
