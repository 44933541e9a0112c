//! The EndpointSlices of Services that select pods (`endpointslice/endpointslice_controller.go`).

use std::sync::Arc;

use api_client::Key;
use api_types::{
    ApiObject, Ip, List, Str, Time,
    core::{IPFamily, Node, Pod, Service, ServicePort},
    discovery::{
        AddressType, Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode, ForZone,
    },
};
use time::OffsetDateTime;

use super::{
    TRIGGER_TIME_ANNOTATION,
    reconciler::{SliceChanges, reconcile},
    service::{
        endpoint_pods, group_by_ports, has_selector, hostname, inherited_labels, node_name, or_tcp, pod_addresses,
        services_to_update, target_ref, trigger_time,
    },
    slice::{SliceManager, address_type, has_same_ports},
    topology::{self, Topology},
};
use crate::runner::{Controller, Event, Plan, Planned, Step, View, Watch, Write};

const MANAGER: SliceManager = SliceManager("endpointslice-controller.k8s.io");

pub struct EndpointSliceController {
    topology: Topology,
    /// How many endpoints are put into one slice.
    capacity: usize,
}

impl EndpointSliceController {
    pub fn new(capacity: usize) -> Self {
        // With no room in any slice, the reconciler would never finish.
        Self { topology: Topology::default(), capacity: capacity.max(1) }
    }
}

/// Endpoints that can share a slice, since they have the same ports.
type Group = (List<EndpointPort>, Vec<Endpoint>);

#[derive(Debug, thiserror::Error)]
#[error("skipping Pod {pod} for Service {service}: Node {node} Not Found")]
struct NodeNotFound {
    service: Key,
    pod: Str,
    node: Str,
}

impl Controller for EndpointSliceController {
    fn watches(&self) -> Vec<Watch> {
        // A plan that misses a pod's node fails and is retried, so only hints need the changes of nodes.
        vec![Watch::each::<Service>(), Watch::new(services_to_update), MANAGER.watch(), self.topology.watch()]
    }

    fn batches_updates(&self) -> bool {
        true
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        if *key == topology::rebalance_key() {
            return Ok(Plan::enqueuing(topology::services_to_rebalance(view)));
        }
        let Some(service) = view.by_key::<Service>(key).filter(|service| has_selector(service)) else {
            return Ok(Plan::none());
        };
        let pods = endpoint_pods(&service, view);
        let existing = MANAGER.slices_of(key, view);
        let address_types = address_types(&service);
        // The other slices belong to a deleted Service of the same name, or to an IP family that was removed.
        let (usable, delete): (Vec<_>, Vec<_>) = existing.iter().cloned().partition(|slice| {
            address_types.contains(&slice.address_type)
                && slice.metadata.owner_references.iter().any(|owner| owner.uid == service.metadata.uid)
        });
        let mut changes = SliceChanges { delete, ..SliceChanges::default() };
        let mut skipped = None;
        let mut events = Vec::new();
        for address_type in &address_types {
            let of_type: Vec<_> = usable.iter().filter(|slice| slice.address_type == *address_type).cloned().collect();
            let mut groups = desired_endpoints(&service, &pods, address_type, view, &mut skipped);
            if topology::is_auto(&service) {
                let result = self.topology.add_hints(groups.iter_mut().flat_map(|(_, endpoints)| endpoints), view);
                events.push(topology::event(&service, address_type, &result));
            }
            changes.append(reconcile_address_type(&service, groups, of_type, address_type, self.capacity));
        }
        if service.is_deleted() {
            changes.create.clear();
        }
        let trigger_time = trigger_time(&service, &pods, &changes.changed_pods, existing.is_empty());
        let mut plan = Plan { steps: steps(&service, changes, trigger_time), ..Plan::none() };
        report_changes(&mut plan, events, view);
        if let Some(error) = skipped {
            plan.fail(error);
        }
        Ok(plan)
    }
}

/// Records those of the events that the Service's last sync did not have.
fn report_changes(plan: &mut Plan, mut events: Vec<Event>, view: &View) {
    if !events.is_empty() {
        plan.set_state(events.iter().map(|event| event.message.clone()).collect::<Vec<String>>());
    }
    events.retain(|event| view.state::<Vec<String>>().is_none_or(|last| !last.contains(&event.message)));
    plan.events = events;
}

/// `skipped` receives the first pod that is left out because its node is unknown.
fn desired_endpoints(
    service: &Service,
    pods: &[Arc<Pod>],
    address_type: &AddressType,
    view: &View,
    skipped: &mut Option<NodeNotFound>,
) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for group in group_by_ports(service, pods) {
        let mut endpoints = Vec::with_capacity(group.pods.len());
        for pod in group.pods {
            let node = view.get::<Node>("", &pod.spec.node_name);
            if node.is_some() || service.spec.publish_not_ready_addresses {
                endpoints.extend(pod_to_endpoint(service, pod, node.as_deref(), address_type));
            } else if skipped.is_none() {
                let node = pod.spec.node_name.clone();
                let pod = pod.metadata.name.clone();
                *skipped = Some(NodeNotFound { service: Key::from_object(service), pod, node });
            }
        }
        groups.push((group.ports.into_iter().map(|(port, target)| endpoint_port(port, target)).collect(), endpoints));
    }
    groups
}

fn reconcile_address_type(
    service: &Service,
    groups: Vec<Group>,
    existing: Vec<Arc<EndpointSlice>>,
    address_type: &AddressType,
    capacity: usize,
) -> SliceChanges {
    let new_slice = |ports| MANAGER.new_slice(service, inherited_labels(service), address_type.clone(), ports);
    let existing_count = existing.len();
    let mut changes = SliceChanges::default();
    let mut unmatched = existing;
    for (ports, endpoints) in groups {
        let template = new_slice(ports);
        let matched: Vec<_> = unmatched.extract_if(.., |slice| has_same_ports(&slice.ports, &template.ports)).collect();
        changes.append(reconcile(&matched, &endpoints, &template, capacity));
    }
    changes.delete.splice(..0, unmatched);

    // A Service without endpoints has one placeholder slice.
    if changes.delete.len() == existing_count && changes.create.is_empty() {
        let placeholder = new_slice(Vec::new().into());
        let is_placeholder = |slice: &EndpointSlice| {
            slice.endpoints.is_empty() && slice.ports.is_empty() && slice.labels() == placeholder.labels()
        };
        match changes.delete.as_slice() {
            [only] if is_placeholder(only) => changes.delete.clear(),
            _ => changes.create.push(placeholder),
        }
    }
    // One update replaces each pair of a creation and a deletion.
    while !changes.create.is_empty()
        && let Some(old) = changes.delete.pop()
        && let Some(mut slice) = changes.create.pop()
    {
        let labels = slice.metadata.labels;
        slice.metadata = old.metadata.clone();
        slice.metadata.labels = labels;
        slice.unknown_fields = old.unknown_fields.clone();
        changes.update.push(slice);
    }
    changes
}

/// Returns `None` if the pod has no address of this type.
fn pod_to_endpoint(service: &Service, pod: &Pod, node: Option<&Node>, wanted: &AddressType) -> Option<Endpoint> {
    let addresses: List<Ip> = pod_addresses(pod).filter(|ip| address_type(*ip) == *wanted).map(Ip::from).collect();
    if addresses.is_empty() {
        return None;
    }
    let serving = pod.is_ready();
    let terminating = pod.is_deleted();
    let ready = service.spec.publish_not_ready_addresses || (serving && !terminating);
    let mut endpoint = Endpoint {
        addresses,
        conditions: EndpointConditions {
            ready: Some(ready),
            serving: Some(serving),
            terminating: Some(terminating),
            ..EndpointConditions::default()
        },
        hostname: hostname(service, pod),
        target_ref: Some(target_ref(pod)),
        node_name: node_name(pod),
        zone: node.and_then(topology::zone).cloned(),
        ..Endpoint::default()
    };
    if ready && !topology::is_auto(service) {
        endpoint.hints = hints(service, &endpoint).map(Into::into);
    }
    Some(endpoint)
}

/// The hints that implement the Service's `trafficDistribution`.
fn hints(service: &Service, endpoint: &Endpoint) -> Option<EndpointHints> {
    let node = match service.spec.traffic_distribution.as_deref()? {
        "PreferClose" | "PreferSameZone" => None,
        "PreferSameNode" => endpoint.node_name.clone(),
        _ => return None,
    };
    (node.is_some() || endpoint.zone.is_some()).then(|| EndpointHints {
        for_zones: endpoint.zone.iter().map(|zone| ForZone { name: zone.clone(), ..ForZone::default() }).collect(),
        for_nodes: node.into_iter().map(|name| ForNode { name, ..ForNode::default() }).collect(),
        ..EndpointHints::default()
    })
}

fn endpoint_port(port: &ServicePort, target: i32) -> EndpointPort {
    EndpointPort {
        name: Some(port.name.clone()),
        port: Some(target),
        protocol: Some(or_tcp(&port.protocol)),
        app_protocol: port.app_protocol.clone(),
        ..EndpointPort::default()
    }
}

fn address_types(service: &Service) -> Vec<AddressType> {
    let of_family = |family: &IPFamily| if *family == IPFamily::IPv6 { AddressType::IPv6 } else { AddressType::IPv4 };
    if !service.spec.ip_families.is_empty() {
        return service.spec.ip_families.iter().map(of_family).collect();
    }
    match service.spec.cluster_ip.addr() {
        Some(address) => vec![address_type(address)],
        None => vec![AddressType::IPv4, AddressType::IPv6],
    }
}

fn steps(service: &Service, changes: SliceChanges, trigger_time: Option<Time>) -> Vec<Step> {
    let reported = |write: Write| {
        let message = format!("Error updating Endpoint Slices for Service {}: ", Key::from_object(service));
        write.on_failure(Event::warning(service, "FailedToUpdateEndpointSlices", message))
    };
    let annotated = |mut slice: EndpointSlice| {
        match trigger_time {
            Some(time) => slice.metadata.annotations.insert(TRIGGER_TIME_ANNOTATION, time.to_string()),
            None => slice.metadata.annotations.remove(TRIGGER_TIME_ANNOTATION),
        };
        slice
    };
    let creates = changes.create.into_iter().map(|slice| reported(Write::create(annotated(slice)))).collect();
    let updates = changes.update.into_iter().map(|slice| vec![reported(Write::update(annotated(slice)))]);
    let deletes = changes.delete.iter().map(|slice| reported(Write::delete(&**slice))).collect();
    // A rejected new slice must not keep dead endpoints in the others. Old slices are deleted only when their
    // replacements exist.
    vec![Step::ParallelChains(std::iter::once(creates).chain(updates).collect()), Step::Parallel(deletes)]
}
