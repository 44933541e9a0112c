//! The ports that `externalIPs` cannot take. A Service of any namespace may name any address there.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use api_client::Informer;
use api_types::{
    ApiObject as _, Str,
    core::{Node, NodeAddressType, Service},
    discovery::EndpointSlice,
};

use super::port::Frontend;
use crate::{
    kernel::Protocol,
    objects,
    routes::{VXLAN_PORT, WIREGUARD_KEY, WIREGUARD_PORT},
};

pub const SSH_PORT: u16 = 22;
/// The ports of the store, the API server, the tunnel, the kubelet and the proxy.
pub const CLUSTER_PORTS: [u16; 6] = [2379, 2380, 6443, VXLAN_PORT, 10250, 10256];

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Reserved {
    /// They are reserved at every address, since nodes may reach the API through one that is no node's.
    cluster_ports: BTreeSet<u16>,
    /// The addresses at which SSH is reserved.
    machines: BTreeSet<IpAddr>,
    /// The addresses at which the Ingress proxy has the ports 80 and 443.
    proxies: BTreeSet<IpAddr>,
}

impl Reserved {
    /// `interfaces` are all addresses of this machine, and `api_servers` the slices of the Service `kubernetes`.
    pub fn new(nodes: &[Arc<Node>], interfaces: Vec<IpAddr>, api_servers: &[Arc<EndpointSlice>]) -> Self {
        let mut reserved =
            Self { cluster_ports: CLUSTER_PORTS.into(), machines: interfaces.into_iter().collect(), ..Self::default() };
        let api_ports = api_servers.iter().flat_map(|slice| &slice.ports);
        reserved.cluster_ports.extend(api_ports.filter_map(|port| u16::try_from(port.port?).ok()));
        for node in nodes {
            let types = [NodeAddressType::InternalIP, NodeAddressType::ExternalIP];
            let mut addresses = Vec::from_iter(types.into_iter().flat_map(|it| objects::node_addresses(node, it)));
            addresses.extend(node.annotation("rudder.io/ingress-virtual-ip").and_then(|it| it.parse::<IpAddr>().ok()));
            if objects::serves_ingresses(node) {
                reserved.proxies.extend(&addresses);
            }
            reserved.machines.extend(addresses);
            reserved.cluster_ports.extend(node.annotation(WIREGUARD_KEY).map(|_| WIREGUARD_PORT));
        }
        reserved
    }

    /// The message of the event, if `externalIPs` cannot have this frontend.
    pub fn refusal(&self, frontend: &Frontend) -> Option<String> {
        let Frontend { address, protocol, port } = frontend;
        let reason = if self.cluster_ports.contains(port) || *port == SSH_PORT && self.machines.contains(address) {
            "is reserved for the nodes themselves"
        } else if *protocol == Protocol::Tcp && matches!(port, 80 | 443) && self.proxies.contains(address) {
            "belongs to the built-in Ingress"
        } else {
            return None;
        };
        Some(format!("port {port}/{} of the external IP {address} {reason}", protocol.name().to_uppercase()))
    }
}

pub fn services_with_external_ips(services: &Informer<Service>) -> Vec<Arc<Service>> {
    const KEY: &str = "has-external-ips";
    fn index(service: &Service) -> Vec<Str> {
        Vec::from_iter((!service.spec.external_ips.is_empty()).then(|| KEY.into()))
    }
    services.by_index(index, KEY)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::fixture;

    #[test]
    fn ssh_and_the_ingress_are_reserved_only_at_the_machines_that_have_them() {
        let node = |address: &str, annotations| {
            let addresses = json!([{"type": "InternalIP", "address": address}]);
            fixture(json!({"metadata": {"annotations": annotations}, "status": {"addresses": addresses}}))
        };
        let serving = json!({"rudder.io/ingress": "serving", "rudder.io/ingress-virtual-ip": "192.0.2.100"});
        let nodes = [node("192.0.2.1", serving), node("192.0.2.2", json!({WIREGUARD_KEY: "key"}))];
        let api_servers = [fixture(json!({"ports": [{"port": 7443}]}))];
        let reserved = Reserved::new(&nodes, vec!["203.0.113.1".parse().unwrap()], &api_servers);
        let refused = |address: &str| {
            let frontend = |port| Frontend { address: address.parse().unwrap(), protocol: Protocol::Tcp, port };
            let ports = [22, 80, 443, 6443, 7443, 8080, 8473];
            Vec::from_iter(ports.into_iter().filter(|port| reserved.refusal(&frontend(*port)).is_some()))
        };
        for server in ["192.0.2.1", "192.0.2.100"] {
            assert_eq!(refused(server), [22, 80, 443, 6443, 7443, 8473]);
        }
        for machine in ["192.0.2.2", "203.0.113.1"] {
            assert_eq!(refused(machine), [22, 6443, 7443, 8473]);
        }
        assert_eq!(refused("198.51.100.1"), [6443, 7443, 8473]);
    }
}
