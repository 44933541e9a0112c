//! Accessors for the fields of API objects that several components read.

use std::{net::IpAddr, sync::Arc};

use api_client::{Client, Delta, Informer, Key, resource};
use api_types::{
    ApiObject, Str,
    core::{ContainerPort, Node, NodeAddressType, NodeConditionType, Pod, Protocol, Service},
    discovery::{Endpoint, EndpointSlice},
};

use crate::kernel::{self, Family};

pub const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
/// A Service with this label is ignored by kube-proxy and by our proxy.
pub const SERVICE_PROXY_NAME_LABEL: &str = "service.kubernetes.io/service-proxy-name";
/// An EndpointSlice with this label is for DNS only: the proxy ignores it.
pub(crate) const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";

/// Only a Node with the built-in pod network has this annotation.
pub(crate) const DIRECT_NETWORKS: &str = "rudder.io/direct-networks";

/// The shared informer from which the pods of the whole cluster are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodSource {
    /// The reduced resource `podnetworks`, which is all that a node may read of other nodes' pods.
    PodNetworks,
    /// Whole pods. This saves a cache in a process whose controllers or scheduler watch all pods anyway.
    Pods,
}

impl PodSource {
    pub(crate) fn informer(self, client: &Client) -> Informer<Pod> {
        match self {
            Self::PodNetworks => client.informer_of(&resource::POD_NETWORKS),
            Self::Pods => client.informer(),
        }
    }
}

/// Returns the pod's own address. A pod on the host's network has none, and a terminated pod has released it.
pub fn pod_address(pod: &Pod, family: Family) -> Option<IpAddr> {
    if pod.is_terminal() || pod.spec.host_network {
        return None;
    }
    let listed = pod.status.pod_ips.iter().map(|entry| &entry.ip).chain([&pod.status.pod_ip]);
    listed.filter_map(|ip| ip.addr()).find(|address| Family::of(*address) == family)
}

/// Returns the ports of all containers. Init containers count, because sidecars are among them.
pub fn container_ports(pod: &Pod) -> impl Iterator<Item = &ContainerPort> {
    pod.spec.containers.iter().chain(&pod.spec.init_containers).flat_map(|container| &container.ports)
}

/// Applies the API's default to a port's protocol.
pub fn protocol_or_tcp<'a>(protocol: impl Into<Option<&'a Protocol>>) -> &'a Protocol {
    static TCP: Protocol = Protocol::TCP;
    protocol.into().filter(|protocol| **protocol != Protocol::Unset).unwrap_or(&TCP)
}

/// Returns `None` for a protocol that a later API may add.
pub fn transport_protocol<'a>(protocol: impl Into<Option<&'a Protocol>>) -> Option<kernel::Protocol> {
    match protocol_or_tcp(protocol) {
        Protocol::Unset | Protocol::TCP => Some(kernel::Protocol::Tcp),
        Protocol::UDP => Some(kernel::Protocol::Udp),
        Protocol::SCTP => Some(kernel::Protocol::Sctp),
        Protocol::Other(_) => None,
    }
}

pub fn node_addresses(node: &Node, type_: NodeAddressType) -> impl Iterator<Item = IpAddr> {
    let entries = node.status.addresses.iter().filter(move |entry| entry.type_ == type_);
    entries.filter_map(|entry| entry.address.parse().ok())
}

/// Whether a change of a Node can affect routes or load balancers. The kubelet's regular status reports cannot.
pub fn affects_network(delta: &Delta<Node>) -> bool {
    let (Some(old), Some(new)) = (&delta.old, &delta.new) else { return true };
    let is_ready = |node: &Node| node.status.conditions.is_true(NodeConditionType::Ready);
    old.metadata.labels != new.metadata.labels
        || old.metadata.annotations != new.metadata.annotations
        || old.is_deleted() != new.is_deleted()
        || (&old.spec.pod_cidr, &old.spec.pod_cidrs) != (&new.spec.pod_cidr, &new.spec.pod_cidrs)
        || old.status.addresses != new.status.addresses
        || is_ready(old) != is_ready(new)
}

/// Whether the built-in Ingress proxy has the node's ports 80 and 443.
pub fn serves_ingresses(node: &Node) -> bool {
    node.annotation("rudder.io/ingress") == Some("serving")
}

/// Returns a Service's cluster IPs. A headless Service has none.
pub fn cluster_ips(service: &Service) -> impl Iterator<Item = IpAddr> {
    let spec = &service.spec;
    let primary = spec.cluster_ips.is_empty().then_some(&spec.cluster_ip);
    spec.cluster_ips.iter().chain(primary).filter_map(|ip| ip.addr())
}

/// The API defines an unknown readiness as ready.
pub fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint.conditions.ready != Some(false)
}

pub fn is_on_node(endpoint: &Endpoint, node: &str) -> bool {
    endpoint.node_name.as_deref() == Some(node)
}

/// Returns the name of the Service that an EndpointSlice belongs to.
pub fn service_name(slice: &EndpointSlice) -> Option<&str> {
    slice.label(SERVICE_NAME_LABEL)
}

pub fn service_key(slice: &EndpointSlice) -> Option<Key> {
    Some(Key::new(slice.namespace(), service_name(slice)?))
}

/// Returns a Service's EndpointSlices, from an index that all components share.
pub fn service_slices(slices: &Informer<EndpointSlice>, namespace: &str, service: &str) -> Vec<Arc<EndpointSlice>> {
    fn by_service(slice: &EndpointSlice) -> Vec<Str> {
        service_name(slice).map(|service| format!("{}/{service}", slice.namespace()).into()).into_iter().collect()
    }
    slices.by_index(by_service, &format!("{namespace}/{service}"))
}

/// Decodes a test fixture.
#[cfg(test)]
pub fn fixture<K: api_types::BuiltIn>(json: serde_json::Value) -> Arc<K> {
    Arc::new(K::from_json(&json).unwrap())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_heartbeat_does_not_affect_the_network() {
        let ready = |status: &str, at: &str| json!({"status": {"conditions": [{"type": "Ready", "status": status, "lastHeartbeatTime": at}]}});
        let earlier = "2026-01-01T00:00:00Z";
        let later = "2026-01-01T00:05:00Z";
        let affects =
            |old: Value, new: Value| affects_network(&Delta { old: Some(fixture(old)), new: Some(fixture(new)) });
        assert!(!affects(ready("True", earlier), ready("True", later)));
        assert!(affects(ready("True", earlier), ready("False", later)));
        for change in [
            json!({"metadata": {"labels": {"a": "b"}}}),
            json!({"metadata": {"annotations": {"a": "b"}}}),
            json!({"metadata": {"deletionTimestamp": later}}),
            json!({"spec": {"podCIDRs": ["10.1.0.0/24"]}}),
            json!({"status": {"addresses": [{"type": "InternalIP", "address": "10.0.0.1"}]}}),
        ] {
            assert!(affects(json!({}), change.clone()), "{change}");
        }
    }
}
