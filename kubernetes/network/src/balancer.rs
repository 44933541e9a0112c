//! Gives LoadBalancer Services the nodes' addresses, for clusters without a cloud provider.
//!
//! The service proxy treats such an address like any load balancer IP. A port of the nodes can therefore belong to only
//! one Service, the oldest. Another Service with that port stays pending until the port is free.

use std::{
    collections::{BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use api_client::{Caches, Client, EventRecorder, Key, Kind, Patch};
use api_types::{
    ApiObject, Str,
    core::{
        LoadBalancerIngress, Node, NodeAddressType, NodeConditionType, Protocol, Service, ServiceExternalTrafficPolicy,
        ServiceType,
    },
    discovery::EndpointSlice,
};
use futures::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::{kernel::Family, objects, routes::VXLAN_PORT};

const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Events expire after an hour, so a warning that still applies is repeated.
const WARN_EVERY: Duration = Duration::from_secs(1800);
const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

#[derive(Clone, Debug)]
pub struct Options {
    /// Ports that the nodes need themselves.
    pub reserved: Vec<u16>,
}

impl Default for Options {
    fn default() -> Self {
        // These are the ports of SSH, the store, the API server, the tunnel, the kubelet and the proxy.
        Self { reserved: vec![22, 2379, 2380, 6443, VXLAN_PORT, 10250, 10256] }
    }
}

/// Runs the controller until `stop`. One process in the cluster is enough.
pub fn run(client: Client, options: Options, stop: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        stop.run_until_cancelled(reconcile(&client, &options)).await;
    })
}

#[deprecated(note = "use `balancer::run`, which needs no `Caches`")]
pub fn load_balancers(
    client: Client,
    caches: Arc<Caches>,
    options: Options,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    run(client.with_informers_of(caches.client()), options, stop)
}

async fn reconcile(client: &Client, options: &Options) {
    let (services, nodes) = (client.informer::<Service>(), client.informer::<Node>());
    let slices = client.informer::<EndpointSlice>();
    let (mut service_changes, mut node_changes) = (services.subscribe(), nodes.subscribe());
    let mut slice_changes = slices.subscribe();
    tokio::join!(services.synced(), nodes.synced(), slices.synced());
    let slices_of = |service: &Service| objects::service_slices(&slices, service.namespace(), service.name());
    let events = EventRecorder::new(client.clone(), "service-controller", "");
    // The time of the last warning, by the Service's UID and the message.
    let mut warned: HashMap<(Str, String), Instant> = HashMap::new();
    loop {
        while service_changes.try_recv().is_some() {}
        while node_changes.try_recv().is_some() {}
        while slice_changes.try_recv().is_some() {}
        let mut failed = false;
        let Plan { changes, refused } = plan(&services.list(""), &nodes.list(""), slices_of, options);
        let mut earlier = std::mem::take(&mut warned);
        for (service, message) in refused {
            let key = (service.metadata.uid.clone(), message);
            let warned_at = earlier.remove(&key).filter(|at| at.elapsed() < WARN_EVERY).unwrap_or_else(|| {
                let (namespace, name) = (service.namespace(), service.name());
                warn!(namespace, name, "load balancer gets no address: {}", key.1);
                events.record(&*service, Kind::Warning, "PortUnavailable", key.1.as_str());
                Instant::now()
            });
            warned.insert(key, warned_at);
        }
        for (service, addresses) in changes {
            let (namespace, name) = (service.namespace(), service.name());
            match client.api::<Service>().patch_status(namespace, name, &ingress_patch(&service, &addresses)).await {
                Ok(written) => {
                    info!(namespace, name, ?addresses, "load balancer has addresses");
                    services.reached(written.resource_version()).await;
                }
                Err(error) if error.is_not_found() => {}
                Err(error) => {
                    warn!(namespace, name, %error, "load balancer gets no address, trying again");
                    failed = true;
                }
            }
        }
        if failed {
            tokio::time::sleep(RETRY_AFTER).await;
            continue;
        }
        tokio::select! {
            _ = service_changes.recv() => {}
            _ = node_changes.recv() => {}
            _ = slice_changes.recv() => {}
            () = tokio::time::sleep(WARN_EVERY) => {}
        }
    }
}

fn ingress_patch(service: &Service, addresses: &BTreeSet<IpAddr>) -> Patch {
    let ingress = |address: &IpAddr| LoadBalancerIngress { ip: (*address).into(), ..Default::default() };
    let mut updated = service.clone();
    updated.status.load_balancer.ingress = addresses.iter().map(ingress).collect();
    Patch::merge_diff(service, &updated)
}

#[derive(Default)]
struct Plan {
    /// The Services whose status needs an update, with their new addresses.
    changes: Vec<(Arc<Service>, BTreeSet<IpAddr>)>,
    /// The Services that cannot have their ports, with the event's message.
    refused: Vec<(Arc<Service>, String)>,
}

fn plan(
    services: &[Arc<Service>],
    nodes: &[Arc<Node>],
    slices: impl Fn(&Service) -> Vec<Arc<EndpointSlice>>,
    options: &Options,
) -> Plan {
    let is_ours = |service: &&Arc<Service>| {
        // A Service with a load balancer class belongs to another controller.
        service.spec.type_ == ServiceType::LoadBalancer
            && service.spec.load_balancer_class.as_deref().is_none_or(str::is_empty)
            && !service.is_deleted()
    };
    let mut services: Vec<&Arc<Service>> = services.iter().filter(is_ours).collect();
    services.sort_by_key(|service| (service.metadata.creation_timestamp, service.namespace(), service.name()));
    let mut owners: HashMap<(&Protocol, i32), &Service> = HashMap::new();
    let mut plan = Plan::default();
    for service in services {
        let ports = || service.spec.ports.iter().map(|port| (objects::protocol_or_tcp(&port.protocol), port.port));
        let conflict = ports().find_map(|(protocol, port)| {
            let reason = if options.reserved.iter().any(|reserved| i32::from(*reserved) == port) {
                "is reserved for the nodes themselves".into()
            } else {
                format!("belongs to {}", Key::from_object(*owners.get(&(protocol, port))?))
            };
            Some(format!("port {port}/{protocol} of the nodes {reason}"))
        });
        let mut desired = BTreeSet::new();
        if let Some(message) = conflict {
            plan.refused.push((service.clone(), message));
        } else {
            let slices = slices(service);
            let eligible = nodes.iter().filter(|node| is_eligible(node, service, &slices));
            desired = eligible.flat_map(|node| addresses(node, service)).collect();
            owners.extend(ports().map(|port| (port, &**service)));
        }
        let ingress = service.status.load_balancer.ingress.iter();
        let current: BTreeSet<IpAddr> = ingress.filter_map(|ingress| ingress.ip.addr()).collect();
        if current != desired {
            plan.changes.push((service.clone(), desired));
        }
    }
    plan
}

/// Whether the Service's clients may be sent to this node.
fn is_eligible(node: &Node, service: &Service, slices: &[Arc<EndpointSlice>]) -> bool {
    let is_ready = node.status.conditions.is_true(NodeConditionType::Ready);
    if !is_ready || node.is_deleted() || node.label(EXCLUDE_LABEL).is_some() {
        return false;
    }
    let mut endpoints = slices.iter().flat_map(|slice| &slice.endpoints);
    service.spec.external_traffic_policy != ServiceExternalTrafficPolicy::Local
        || endpoints.any(|endpoint| objects::is_on_node(endpoint, node.name()) && objects::is_ready(endpoint))
}

/// Returns the node's ExternalIPs in the Service's address families, or its InternalIPs if there are none.
fn addresses(node: &Node, service: &Service) -> Vec<IpAddr> {
    let families: Vec<Family> = objects::cluster_ips(service).map(Family::of).collect();
    let of_type = |type_| -> Vec<IpAddr> {
        objects::node_addresses(node, type_).filter(|address| families.contains(&Family::of(*address))).collect()
    };
    let external = of_type(NodeAddressType::ExternalIP);
    if external.is_empty() { of_type(NodeAddressType::InternalIP) } else { external }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::objects::fixture;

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
        let changes = plan(services, &nodes, slices, &Options::default()).changes;
        changes.iter().map(|(service, addresses)| format!("{} {addresses:?}", service.name())).collect()
    }

    #[test]
    fn services_get_the_addresses_of_nodes_that_serve_them() {
        assert_eq!(planned(&[service("a", 80, "Cluster", &[])]), ["a {10.0.0.1, 10.0.0.2}"]);
        assert_eq!(planned(&[service("a", 80, "Local", &[])]), ["a {10.0.0.2}"]);
        assert_eq!(planned(&[service("a", 80, "Cluster", &["10.0.0.2", "10.0.0.1"])]), [""; 0]);
        assert_eq!(planned(&[service("a", 22, "Cluster", &["10.0.0.1"])]), ["a {}"]);
    }

    #[test]
    fn a_port_belongs_to_the_oldest_service() {
        let both = [service("second", 80, "Local", &["10.0.0.2"]), service("one", 80, "Local", &[])];
        assert_eq!(planned(&both), ["one {10.0.0.2}", "second {}"]);
    }
}
