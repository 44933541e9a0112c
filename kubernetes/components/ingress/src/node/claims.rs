//! Services and pods that have port 80 or 443 of a node. The kernel redirects their traffic before it reaches a
//! listener, so a successful `bind` does not show them.

use api_client::Informer;
use api_types::{
    ApiObject as _, Str,
    core::{Node, Pod, Protocol, Service, ServiceType},
};

use crate::{
    PORTS,
    objects::{NODE_STATE, SERVING},
};

fn is_ours(protocol: &Protocol, port: i32) -> bool {
    *protocol == Protocol::TCP && PORTS.map(i32::from).contains(&port)
}

/// Returns the port, if the Service has one of ours on a load balancer's or an external address.
pub fn service_port(service: &Service) -> Option<i32> {
    let is_external = service.spec.type_ == ServiceType::LoadBalancer || !service.spec.external_ips.is_empty();
    service.spec.ports.iter().find(|port| is_external && is_ours(&port.protocol, port.port)).map(|port| port.port)
}

/// Describes a pod or Service that has one of the ports on this node.
pub fn first(node: &Node, pods: &Informer<Pod>, services: &Informer<Service>) -> Option<String> {
    const HAS_PORT: &str = "has-port";
    fn index(service: &Service) -> Vec<Str> {
        service_port(service).map(|_| HAS_PORT.into()).into_iter().collect()
    }
    let of_pod = pods.list("").iter().find_map(|pod| by_pod(pod));
    of_pod.or_else(|| services.by_index(index, HAS_PORT).iter().find_map(|service| by_service(service, node)))
}

fn by_service(service: &Service, node: &Node) -> Option<String> {
    let port = service_port(service)?;
    let claim = format!("the Service {}/{} has port {port}", service.namespace(), service.name());
    let balanced = &service.status.load_balancer.ingress;
    // A serving node keeps its ports: the service proxy refuses them to `externalIPs`, and the built-in load balancer
    // withdraws the node's address from a Service that has changed its port to ours.
    let is_serving = node.annotation(NODE_STATE) == Some(SERVING);
    let is_withdrawn = is_serving && service.spec.load_balancer_class.is_none();
    let balancer_ips = balanced.iter().filter(|_| !is_withdrawn).map(|it| &it.ip);
    let external_ips = service.spec.external_ips.iter().filter(|_| !is_serving);
    let mut addresses = balancer_ips.chain(external_ips).filter_map(|ip| ip.addr());
    let is_on_node =
        addresses.any(|address| node.status.addresses.iter().any(|own| own.address.parse() == Ok(address)));
    // A load balancer has no address while its nodes or pods restart, and must get its port back afterwards.
    let is_returning = balanced.is_empty() && node.annotation(NODE_STATE) == Some(&claim);
    (is_on_node || is_returning).then_some(claim)
}

pub fn by_pod(pod: &Pod) -> Option<String> {
    let mut ports = pod.spec.containers.iter().chain(&pod.spec.init_containers).flat_map(|container| &container.ports);
    let port = ports.find(|port| is_ours(&port.protocol, port.host_port)).filter(|_| !pod.is_terminal())?;
    Some(format!("the pod {}/{} has port {}", pod.namespace(), pod.name(), port.host_port))
}

/// Returns the namespace in a result of [`by_pod`].
pub fn namespace_of_pod(claim: &str) -> Option<&str> {
    Some(claim.strip_prefix("the pod ")?.split_once('/')?.0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::plan::fixture::decode;

    #[test]
    fn a_pods_claim_names_its_namespace() {
        let spec = json!({"containers": [{"ports": [{"hostPort": 443, "protocol": "TCP"}]}]});
        let claim = by_pod(&decode(&json!({"metadata": {"namespace": "a", "name": "b"}, "spec": spec}))).unwrap();
        assert_eq!([&claim, SERVING].map(namespace_of_pod), [Some("a"), None]);
    }

    #[test]
    fn a_load_balancer_keeps_its_port_but_does_not_stop_a_serving_proxy() {
        const CLAIM: &str = "the Service a/web has port 80";
        let claims = |state: &str, addresses: &[&str]| {
            let status = json!({"addresses": [{"type": "InternalIP", "address": "10.0.0.1"}]});
            let node = decode(&json!({"metadata": {"annotations": {NODE_STATE: state}}, "status": status}));
            let service = decode(&json!({
                "metadata": {"namespace": "a", "name": "web"},
                "spec": {"type": "LoadBalancer", "ports": [{"port": 80, "protocol": "TCP"}]},
                "status": {"loadBalancer": {"ingress": Vec::from_iter(addresses.iter().map(|ip| json!({"ip": ip})))}},
            }));
            by_service(&service, &node).is_some_and(|claim| claim == CLAIM)
        };
        assert!(claims("", &["10.0.0.1"]) && claims(CLAIM, &[]));
        assert!(!claims(SERVING, &["10.0.0.1"]) && !claims("", &[]) && !claims("", &["10.0.0.2"]));
    }
}
