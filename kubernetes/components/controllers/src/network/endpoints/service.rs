//! The pods that a Service selects, and the ports that it reaches them on.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, HashMap, HashSet},
    net::IpAddr,
    sync::{Arc, LazyLock},
};

use api_client::{Delta, Key};
use api_types::{
    ApiObject, BuiltIn, IntOrString, Labels, Shared, Str, Time,
    core::{ObjectReference, Pod, PodConditionType, Protocol, Service, ServicePort, ServiceType},
};
use schema::LabelSelector;

use crate::{
    objects::{
        label_index::{self, Selecting},
        pods::ready_transition_time,
    },
    runner::View,
};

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

impl Selecting for Service {
    fn selector(&self) -> LabelSelector {
        if has_selector(self) { self.spec.selector.to_selector() } else { LabelSelector::nothing() }
    }
}

/// A terminating pod can still be an endpoint, but a terminal one cannot (upstream's `ShouldPodBeInEndpoints`).
fn can_be_endpoint(pod: &Pod) -> bool {
    !pod.is_terminal() && !pod.status.pod_ips.is_empty()
}

/// The pods that the Service selects and that can be endpoints, ordered by name.
pub fn endpoint_pods(service: &Service, view: &View) -> Vec<Arc<Pod>> {
    let mut pods = label_index::select::<Pod>(view, service.namespace(), &service.selector());
    pods.retain(|pod| can_be_endpoint(pod));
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
        keys.extend(label_index::selecting::<Service>(view, pod.namespace(), pod.labels()));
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

/// The earliest readiness transition among the changed pods. For a Service's first endpoints its creation counts too.
pub fn trigger_time(service: &Service, pods: &[Arc<Pod>], changed_pods: &[Str], is_first: bool) -> Option<Time> {
    let changed_pods: HashSet<&Str> = changed_pods.iter().collect();
    let changed = pods.iter().filter(|pod| changed_pods.contains(&pod.metadata.uid));
    let transitions =
        changed.filter_map(|pod| pod.status.conditions.find(PodConditionType::Ready)?.last_transition_time);
    transitions.chain(service.metadata.creation_timestamp.filter(|_| is_first)).min()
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
    static KIND: LazyLock<Str> = LazyLock::new(|| Pod::KIND.into());
    Shared::from(ObjectReference {
        kind: KIND.clone(),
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
    let mut targets = Vec::new();
    for pod in pods {
        targets.clear();
        let named = LazyCell::new(|| named_ports(pod));
        targets.extend(ports.iter().map(|port| match &port.target_port {
            IntOrString::Int(0) => Some(port.port),
            IntOrString::Int(number) => Some(*number),
            IntOrString::String(name) => named.get(&(name, or_tcp(&port.protocol))).copied(),
        }));
        match groups.get_mut(&targets) {
            Some(group) => group.push(pod),
            None => drop(groups.insert(targets.clone(), vec![pod])),
        }
    }
    let group = |(targets, pods): (Vec<Option<i32>>, _)| PortGroup {
        ports: ports.iter().zip(targets).filter_map(|(port, target)| Some((port, target?))).collect(),
        pods,
    };
    groups.into_iter().map(group).collect()
}

/// The numbers of the pod's ports by name and protocol. The first of equal names counts.
fn named_ports(pod: &Pod) -> HashMap<(&Str, Protocol), i32> {
    let mut named = HashMap::new();
    for port in pod.spec.containers.iter().chain(pod.spec.sidecars()).flat_map(|container| &container.ports) {
        named.entry((&port.name, or_tcp(&port.protocol))).or_insert(port.container_port);
    }
    named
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
