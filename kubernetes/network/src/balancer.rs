//! Addresses for services of the type LoadBalancer where no cloud gives any: those of the nodes.
//!
//! The service proxy takes what comes for such an address and port, as for a balancer's own. A port of the nodes belongs
//! to the service that asked first; another one waits until it is free.

use futures::future::BoxFuture;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use api_client::{Caches, Client, EventRecorder, Key, Kind, Patch, resource};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::{kernel::Family, routes::VXLAN_PORT, services::service_of};

const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Events expire after an hour, so a warning that still applies is repeated.
const WARN_EVERY: Duration = Duration::from_secs(1800);
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

#[derive(Clone, Debug)]
pub struct Options {
    /// Ports that the nodes need themselves.
    pub reserved: Vec<u16>,
}

impl Default for Options {
    fn default() -> Self {
        // Secure shell, the store, the API server, the tunnel, kubelet and proxy.
        Self { reserved: vec![22, 2379, 2380, 6443, VXLAN_PORT, 10250, 10256] }
    }
}

/// Gives addresses until `stop`. One process of the cluster is enough.
pub fn load_balancers(
    client: Client,
    caches: Arc<Caches>,
    options: Options,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        tokio::select! {
            () = stop.cancelled() => {}
            () = give(&client, &caches, &options) => {}
        }
    })
}

async fn give(client: &Client, caches: &Caches, options: &Options) {
    let services = caches.of(&resource::SERVICES);
    let nodes = caches.of(&resource::NODES);
    let slices = caches.of(&resource::ENDPOINT_SLICES);
    let slices_of = slices.index(|slice| service_of(slice).map(|key| key.to_string()).into_iter().collect());
    let (mut service_changes, mut node_changes) = (services.subscribe(), nodes.subscribe());
    let mut slice_changes = slices.subscribe();
    tokio::join!(services.synced(), nodes.synced(), slices.synced());
    let slices_of = |service: &Object| slices_of.get(&Key::of(service).to_string());
    let events = EventRecorder::new(client.clone(), "service-controller", "");
    let mut warned: HashMap<(String, String), Instant> = HashMap::new();
    loop {
        while service_changes.try_recv().is_ok() || node_changes.try_recv().is_ok() || slice_changes.try_recv().is_ok()
        {
        }
        let mut failed = false;
        let Plan { changes, refused } = plan(&services.list(""), &nodes.list(""), slices_of, options);
        let mut earlier = std::mem::take(&mut warned);
        for (service, why) in refused {
            let key = (service.uid().to_owned(), why);
            let at = earlier.remove(&key).filter(|at| at.elapsed() < WARN_EVERY).unwrap_or_else(|| {
                warn!(
                    namespace = service.namespace(),
                    name = service.name(),
                    "load balancer gets no address: {}",
                    key.1
                );
                let about = json!({"apiVersion": "v1", "kind": "Service", "metadata": service["metadata"]});
                events.event(&about, Kind::Warning, "PortUnavailable", key.1.as_str());
                Instant::now()
            });
            warned.insert(key, at);
        }
        for (service, addresses) in changes {
            let ingress: Vec<Value> = addresses.iter().map(|address| json!({"ip": address})).collect();
            let patch = Patch::Merge(json!({"status": {"loadBalancer": {"ingress": ingress}}}));
            let (namespace, name) = (service.namespace(), service.name());
            match client.patch_status(&resource::SERVICES, namespace, name, &patch).await {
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
            Some(_) = service_changes.recv() => {}
            Some(_) = node_changes.recv() => {}
            Some(_) = slice_changes.recv() => {}
            () = tokio::time::sleep(WARN_EVERY) => {}
        }
    }
}

#[derive(Default)]
struct Plan {
    /// The services whose addresses are not what they should be, with those.
    changes: Vec<(Arc<Object>, BTreeSet<IpAddr>)>,
    /// The services that cannot have their ports, with the reason.
    refused: Vec<(Arc<Object>, String)>,
}

fn plan(
    services: &[Arc<Object>],
    nodes: &[Arc<Object>],
    slices: impl Fn(&Object) -> Vec<Arc<Object>>,
    options: &Options,
) -> Plan {
    let ours = |service: &&Arc<Object>| {
        // Other classes have controllers of their own.
        service["spec"]["type"] == "LoadBalancer"
            && service.text("/spec/loadBalancerClass").is_empty()
            && !service.is_deleted()
    };
    let mut services: Vec<&Arc<Object>> = services.iter().filter(ours).collect();
    services.sort_by_key(|service| (service.text("/metadata/creationTimestamp"), service.namespace(), service.name()));
    let mut taken: BTreeMap<(String, i64), Key> = BTreeMap::new();
    let mut plan = Plan::default();
    for service in services {
        let ports = service.items("/spec/ports").iter();
        let ports: Vec<(String, i64)> = ports
            .map(|port| (port["protocol"].as_str().unwrap_or("TCP").to_owned(), port.int("/port").unwrap_or(0)))
            .collect();
        let unavailable = ports.iter().find_map(|port| {
            let reserved = options.reserved.iter().any(|reserved| i64::from(*reserved) == port.1);
            let why = if reserved {
                "is reserved for the nodes themselves".into()
            } else {
                format!("belongs to {}", taken.get(port)?)
            };
            Some(format!("port {}/{} of the nodes {why}", port.1, port.0))
        });
        let mut wanted = BTreeSet::new();
        if let Some(why) = unavailable {
            plan.refused.push((service.clone(), why));
        } else {
            let slices = slices(service);
            wanted = nodes
                .iter()
                .filter(|node| serves(node, service, &slices))
                .flat_map(|node| addresses(node, service))
                .collect();
            taken.extend(ports.into_iter().map(|port| (port, Key::of(service))));
        }
        let ingress = service.items("/status/loadBalancer/ingress").iter();
        let now: BTreeSet<IpAddr> = ingress.filter_map(|ingress| ingress.text("/ip").parse().ok()).collect();
        if now != wanted {
            plan.changes.push((service.clone(), wanted));
        }
    }
    plan
}

/// Whether clients may come to this node for the service.
fn serves(node: &Object, service: &Object, slices: &[Arc<Object>]) -> bool {
    if !node.is_condition_true("Ready") || node.is_deleted() || node.label(EXCLUDED).is_some() {
        return false;
    }
    let here = |endpoint: &Value| endpoint["nodeName"] == node.name() && endpoint["conditions"]["ready"] != false;
    service["spec"]["externalTrafficPolicy"] != "Local"
        || slices.iter().flat_map(|slice| slice.items("/endpoints")).any(here)
}

/// The addresses that the world knows, if there are any; else those of the nodes' own network.
fn addresses(node: &Object, service: &Object) -> Vec<IpAddr> {
    let families: Vec<Family> = service
        .items("/spec/clusterIPs")
        .iter()
        .filter_map(|address| Some(Family::of(address.as_str()?.parse().ok()?)))
        .collect();
    let of = |kind: &str| -> Vec<IpAddr> {
        let listed = node.items("/status/addresses").iter().filter(|address| address["type"] == kind);
        let parsed = listed.filter_map(|address| address.text("/address").parse().ok());
        parsed.filter(|address| families.contains(&Family::of(*address))).collect()
    };
    let external = of("ExternalIP");
    if external.is_empty() { of("InternalIP") } else { external }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str, port: u16, policy: &str, ingress: &[&str]) -> Arc<Object> {
        let ingress: Vec<Value> = ingress.iter().map(|ip| json!({"ip": ip})).collect();
        Arc::new(json!({
            "metadata": {"name": name, "creationTimestamp": format!("2026-01-01T00:00:0{}Z", name.len())},
            "spec": {
                "type": "LoadBalancer", "externalTrafficPolicy": policy, "clusterIPs": ["10.96.0.1"], "ports": [{"port": port}],
            },
            "status": {"loadBalancer": {"ingress": ingress}},
        }))
    }

    fn planned(services: &[Arc<Object>]) -> Vec<String> {
        let node = |name: &str, ip: &str, ready: &str| {
            let addresses =
                json!([{"type": "InternalIP", "address": ip}, {"type": "InternalIP", "address": "fd00::1"}]);
            let conditions = json!([{"type": "Ready", "status": ready}]);
            Arc::new(json!({"metadata": {"name": name}, "status": {"addresses": addresses, "conditions": conditions}}))
        };
        let nodes = [node("a", "10.0.0.1", "True"), node("b", "10.0.0.2", "True"), node("c", "10.0.0.3", "Unknown")];
        let slices = |_: &Object| vec![Arc::new(json!({"endpoints": [{"nodeName": "b"}]}))];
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
    fn a_port_belongs_to_the_service_that_asked_first() {
        let both = [service("second", 80, "Local", &["10.0.0.2"]), service("one", 80, "Local", &[])];
        assert_eq!(planned(&both), ["one {10.0.0.2}", "second {}"]);
    }
}
