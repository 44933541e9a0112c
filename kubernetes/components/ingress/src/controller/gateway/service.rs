//! A Gateway's Service with its EndpointSlices, and the addresses that follow from them.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use api_types::{
    ApiObject as _,
    core::{Node, NodeConditionType, Service},
};
use serde_json::{Value, json};

use crate::{
    controller::{service, status::addresses},
    objects::{is_chosen, open_ports},
    plan::gateway::{ADDRESSES, Fault, GROUP, GatewayOutcome, MANAGER, SERVICE_MANAGER, node_port, service_key},
};

fn port_name(port: u16) -> String {
    format!("tcp-{port}")
}

pub fn service(outcome: &GatewayOutcome) -> Value {
    let gateway = outcome.gateway();
    let key = service_key(&outcome.gateway().key);
    let mut labels = gateway.spec.infrastructure.labels.clone();
    let mut annotations = gateway.spec.infrastructure.annotations.clone();
    labels.insert(SERVICE_MANAGER.into(), MANAGER.into());
    for (label, name) in [("gateway-name", &gateway.key.name), ("gateway-class-name", &gateway.spec.gateway_class_name)]
    {
        labels.extend((name.len() <= 63).then(|| (format!("{GROUP}/{label}"), name.clone())));
    }
    let ports = outcome.ports.iter().map(|&port| json!({"name": port_name(port), "port": port, "protocol": "TCP"}));
    let mut spec = json!({
        "type": "LoadBalancer",
        "externalTrafficPolicy": "Local",
        "allocateLoadBalancerNodePorts": true,
        "ipFamilyPolicy": "PreferDualStack",
        "ports": Vec::from_iter(ports),
    });
    let requested: Vec<_> = outcome.requested_addresses.iter().map(IpAddr::to_string).collect();
    if !requested.is_empty() {
        annotations.insert(ADDRESSES.into(), requested.join(","));
    }
    // MetalLB and clouds read this field.
    if let [address] = &requested[..] {
        spec["loadBalancerIP"] = json!(address);
    }
    let owner = json!({
        "apiVersion": format!("{GROUP}/v1"),
        "kind": "Gateway",
        "name": gateway.key.name,
        "uid": &*gateway.metadata.uid,
        "controller": true,
    });
    let metadata = json!({
        "namespace": key.namespace,
        "name": key.name,
        "labels": labels,
        "annotations": annotations,
        "ownerReferences": [owner],
    });
    json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
}

/// One slice for each IP family of the Service. A node is an endpoint while its proxy has one of the node ports, so that
/// a new listener does not interrupt the others.
pub fn slices(outcome: &GatewayOutcome, service: &Service, nodes: &[Arc<Node>]) -> Vec<Value> {
    let ports: BTreeMap<_, _> =
        outcome.ports.iter().filter_map(|&port| Some((node_port(service, port)?, port))).collect();
    let is_serving = |node: &Node| {
        is_chosen(node)
            && node.status.conditions.is_true(NodeConditionType::Ready)
            && open_ports(node).any(|port| ports.contains_key(&port))
    };
    let named =
        ports.iter().map(|(node_port, &port)| json!({"name": port_name(port), "port": node_port, "protocol": "TCP"}));
    service::slices(service, MANAGER, &named.collect(), nodes, is_serving)
}

/// Where a Gateway is reached.
#[derive(Default)]
pub struct Address {
    pub addresses: Vec<String>,
    /// Why it is not programmed.
    pub fault: Option<Fault>,
}

/// `service` is the Gateway's own if it has and needs one, or why it could not be written.
pub fn address(outcome: &GatewayOutcome, service: Result<Option<&Service>, String>, nodes: &[Arc<Node>]) -> Address {
    let mut found = Address::default();
    if outcome.uses_shared_ports {
        found.addresses = addresses(nodes).iter().map(IpAddr::to_string).collect();
        let message = "no ready node serves ports 80 and 443: see the annotation rudder.io/ingress of the nodes";
        found.fault = found.addresses.is_empty().then(|| Fault::new("AddressNotAssigned", message));
    }
    let service = match service {
        Ok(Some(service)) => service,
        Ok(None) => return found,
        Err(message) => return Address { fault: Some(Fault::new("NoResources", message)), ..found },
    };
    let entries = service.status.load_balancer.ingress.iter();
    let mut assigned: Vec<_> = entries
        .filter_map(|it| [it.ip.as_str(), &it.hostname].into_iter().find(|it| !it.is_empty()))
        .map(String::from)
        .collect();
    let requested: Vec<_> = outcome.requested_addresses.iter().map(IpAddr::to_string).collect();
    assigned.retain(|it| requested.is_empty() || requested.contains(it));
    let fault = |reason, cause: &str| Some(Fault::new(reason, format!("the Service {} {cause}", service.name())));
    let is_open = |port: u16| nodes.iter().any(|node| open_ports(node).any(|it| Some(it) == node_port(service, port)));
    let fault = if let Some(missing) = requested.iter().find(|it| !assigned.contains(it)) {
        fault("AddressNotUsable", &format!("has not been given {missing}: see its events"))
    } else if assigned.is_empty() {
        fault("AddressNotAssigned", "has no address: see its events")
    } else if let Some(port) = outcome.ports.iter().find(|port| !is_open(**port)) {
        fault("Pending", &format!("has no node that listens for port {port}"))
    } else {
        None
    };
    Address {
        addresses: if outcome.uses_shared_ports { found.addresses } else { assigned },
        fault: found.fault.or(fault),
    }
}
