//! The pods that a Service selects, and the ports that it reaches them on.
//!
//! Both directions use an index with keys of the form `namespace/label=value`, so that neither scans a namespace. A
//! Service is indexed by the first entry of its selector, and a pod by each of its labels.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use api_client::{Delta, Key};
use api_types::{
    ApiObject, IntOrString, Labels, Shared, Str,
    core::{ObjectReference, Pod, Protocol, Service, ServicePort, ServiceType},
};

use crate::{objects::pods::ready_transition_time, runner::View};

const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";

/// Whether the Service's endpoints are pods. Otherwise a user writes them, or there are none.
pub fn has_selector(service: &Service) -> bool {
    !service.spec.selector.is_empty() && service.spec.type_ != ServiceType::ExternalName
}

pub fn is_headless(service: &Service) -> bool {
    matches!(service.spec.cluster_ip.as_str(), "" | "None")
}

/// The labels that Endpoints and EndpointSlices inherit from their Service.
pub fn inherited_labels(service: &Service) -> Labels {
    let mut labels = service.metadata.labels.clone();
    if is_headless(service) {
        labels.insert(HEADLESS_LABEL, "");
    } else {
        labels.remove(HEADLESS_LABEL);
    }
    labels
}

fn index_key(namespace: &str, (label, value): (&Str, &Str)) -> String {
    [namespace, "/", label, "=", value].concat()
}

#[inline(never)]
fn services_by_selector(service: &Service) -> Vec<Str> {
    let first = service.spec.selector.iter().next().filter(|_| has_selector(service));
    first.map(|entry| index_key(service.namespace(), entry).into()).into_iter().collect()
}

#[inline(never)]
fn endpoint_pods_by_label(pod: &Pod) -> Vec<Str> {
    if !can_be_endpoint(pod) {
        return Vec::new();
    }
    pod.labels().iter().map(|entry| index_key(pod.namespace(), entry).into()).collect()
}

/// A terminating pod can still be an endpoint, but a terminal one cannot (upstream's `ShouldPodBeInEndpoints`).
fn can_be_endpoint(pod: &Pod) -> bool {
    !pod.is_terminal() && !pod.status.pod_ips.is_empty()
}

/// The pods that the Service selects and that can be endpoints, ordered by name.
pub fn endpoint_pods(service: &Service, view: &View) -> Vec<Arc<Pod>> {
    let Some(first) = service.spec.selector.iter().next() else { return Vec::new() };
    let mut pods = view.by_index::<Pod>(endpoint_pods_by_label, &index_key(service.namespace(), first));
    pods.retain(|pod| pod.labels().contains_all(&service.spec.selector));
    pods
}

/// The Services whose endpoints change with this pod (upstream's `GetServicesToUpdateOnPodChange`).
pub fn services_to_update(delta: &Delta<Pod>, view: &View) -> Vec<Key> {
    if let (Some(old), Some(new)) = (&delta.old, &delta.new)
        && is_same_endpoint(old, new)
    {
        return Vec::new();
    }
    let mut keys = Vec::new();
    for pod in delta.states().filter(|pod| can_be_endpoint(pod)) {
        for label in pod.labels() {
            let services = view.by_index::<Service>(services_by_selector, &index_key(pod.namespace(), label));
            let selecting = services.iter().filter(|service| pod.labels().contains_all(&service.spec.selector));
            keys.extend(selecting.map(|service| Key::from_object(&**service)));
        }
    }
    keys.sort_unstable();
    keys.dedup();
    keys
}

fn is_same_endpoint(old: &Pod, new: &Pod) -> bool {
    old.metadata.labels == new.metadata.labels
        && old.is_deleted() == new.is_deleted()
        && old.spec.node_name == new.spec.node_name
        && old.spec.hostname == new.spec.hostname
        && old.spec.subdomain == new.spec.subdomain
        && old.status.pod_ips == new.status.pod_ips
        && old.is_terminal() == new.is_terminal()
        && old.is_ready() == new.is_ready()
        // The informer merges waiting updates, and a sync may have seen a readiness between the two states.
        && ready_transition_time(old) == ready_transition_time(new)
}

pub fn pod_addresses(pod: &Pod) -> impl Iterator<Item = IpAddr> {
    pod.status.pod_ips.iter().filter_map(|address| address.ip.as_str().parse().ok())
}

/// The pod's hostname, if DNS is to publish it below the name of this Service.
pub fn hostname(service: &Service, pod: &Pod) -> Option<Str> {
    (!pod.spec.hostname.is_empty() && pod.spec.subdomain == service.metadata.name).then(|| pod.spec.hostname.clone())
}

pub fn node_name(pod: &Pod) -> Option<Str> {
    (!pod.spec.node_name.is_empty()).then(|| pod.spec.node_name.clone())
}

/// The reference has no resource version, so that it stays the same when the pod changes.
pub fn target_ref(pod: &Pod) -> Shared<ObjectReference> {
    Shared::from(ObjectReference {
        kind: pod.kind().into(),
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        ..ObjectReference::default()
    })
}

/// Pods that resolve all ports of a Service to the same numbers.
pub struct PortGroup<'a> {
    /// Each port with its target. A port whose named target these pods lack is left out.
    pub ports: Vec<(&'a ServicePort, i32)>,
    pub pods: Vec<&'a Pod>,
}

pub fn group_by_ports<'a>(service: &'a Service, pods: &'a [Arc<Pod>]) -> Vec<PortGroup<'a>> {
    let ports = &service.spec.ports;
    let mut groups: BTreeMap<Vec<Option<i32>>, Vec<&Pod>> = BTreeMap::new();
    for pod in pods {
        groups.entry(ports.iter().map(|port| find_port(pod, port)).collect()).or_default().push(pod);
    }
    let group = |(targets, pods): (Vec<Option<i32>>, _)| PortGroup {
        ports: ports.iter().zip(targets).filter_map(|(port, target)| Some((port, target?))).collect(),
        pods,
    };
    groups.into_iter().map(group).collect()
}

/// Resolves a Service port's target, which may be the name of a container port.
fn find_port(pod: &Pod, port: &ServicePort) -> Option<i32> {
    match &port.target_port {
        IntOrString::Int(0) => Some(port.port),
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => {
            let containers = pod.spec.containers.iter().chain(pod.spec.sidecars());
            let mut named = containers.flat_map(|container| &container.ports).filter(|own| own.name == *name);
            named.find(|own| or_tcp(&own.protocol) == or_tcp(&port.protocol)).map(|own| own.container_port)
        }
    }
}

pub fn or_tcp(protocol: &Protocol) -> Protocol {
    if *protocol == Protocol::Unset { Protocol::TCP } else { protocol.clone() }
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::{Value, json};

    use super::*;

    fn service(namespace: &str, name: &str, selector: Value) -> Service {
        let service = json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"selector": selector}});
        Service::from_json(&service).unwrap()
    }

    fn pod(name: &str, labels: Value, ips: Value) -> Pod {
        let metadata = json!({"namespace": "a", "name": name, "labels": labels});
        Pod::from_json(&json!({"metadata": metadata, "status": {"podIPs": ips}})).unwrap()
    }

    #[test]
    fn the_indexes_find_services_and_pods_by_the_whole_selector() {
        let ips = || json!([{"ip": "10.0.0.1"}]);
        let front = pod("front", json!({"app": "web", "tier": "front"}), ips());
        let pending = pod("front", json!({"app": "web", "tier": "front"}), json!([]));
        let back = pod("back", json!({"app": "web", "tier": "back"}), ips());
        let front_service = service("a", "front", json!({"app": "web", "tier": "front"}));
        let view = View::fixed()
            .with(front_service.clone())
            .with(service("a", "back", json!({"tier": "back"})))
            .with(service("a", "manual", json!({})))
            .with(service("b", "elsewhere", json!({"app": "web"})))
            .with(front.clone())
            .with(back.clone());
        assert_eq!(endpoint_pods(&front_service, &view), [Arc::new(front.clone())]);

        let updated = |old: Option<&Pod>, new: &Pod| {
            let delta = Delta { old: old.cloned().map(Arc::new), new: Some(Arc::new(new.clone())) };
            services_to_update(&delta, &view).into_iter().map(|key| key.name).collect::<Vec<_>>()
        };
        assert!(updated(None, &pending).is_empty() && updated(Some(&front), &front).is_empty());
        assert_eq!(updated(Some(&pending), &front), ["front"]);
        assert_eq!(updated(Some(&front), &pending), ["front"]);
        assert_eq!(updated(Some(&front), &back), ["back", "front"]);
    }

    #[test]
    fn a_readiness_flap_that_the_informer_merged_is_a_change() {
        let ready_since = |time: &str| {
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": time});
            Pod::from_json(&json!({"status": {"conditions": [ready]}})).unwrap()
        };
        let before = ready_since("2026-01-01T12:00:00Z");
        assert!(is_same_endpoint(&before, &before));
        assert!(!is_same_endpoint(&before, &ready_since("2026-01-01T12:05:00Z")));
    }
}
