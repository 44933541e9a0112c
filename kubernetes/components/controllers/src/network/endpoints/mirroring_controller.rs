//! Mirrors the user-written Endpoints of Services without a selector into EndpointSlices
//! (`endpointslicemirroring/reconciler.go`).

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use api_client::Key;
use api_types::{
    ApiObject, List, Str,
    core::{self, EndpointAddress, Endpoints, Protocol, Service},
    discovery::{AddressType, Endpoint, EndpointConditions, EndpointPort, EndpointSlice},
};
use time::OffsetDateTime;

use super::{
    LEADER_ANNOTATION, TRIGGER_TIME_ANNOTATION,
    slice::{PortSet, SliceManager, address_type, has_same_ports, port_set},
};
use crate::runner::{Controller, Event, Plan, Planned, Step, View, Watch, Write};

const MANAGER: SliceManager = SliceManager("endpointslicemirroring-controller.k8s.io");
const SKIP_MIRROR_LABEL: &str = "endpointslice.kubernetes.io/skip-mirror";
/// These annotations describe the Endpoints object itself, and are not copied to its slices.
const UNMIRRORED_ANNOTATIONS: [&str; 2] = [TRIGGER_TIME_ANNOTATION, "kubectl.kubernetes.io/last-applied-configuration"];

/// Slices by their address type and ports.
type Slices = BTreeMap<(Str, PortSet), EndpointSlice>;

pub struct EndpointSliceMirroringController {
    /// How many addresses of a subset are mirrored.
    pub addresses_max: usize,
}

impl Controller for EndpointSliceMirroringController {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each::<Endpoints>(), Watch::each::<Service>(), MANAGER.watch()]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let existing = MANAGER.slices_of(key, view);
        let lacks_selector = view.by_key::<Service>(key).is_some_and(|service| service.spec.selector.is_empty());
        let endpoints = view.by_key::<Endpoints>(key).filter(|endpoints| lacks_selector && should_mirror(endpoints));
        let Some(endpoints) = endpoints else { return Ok(Plan { steps: vec![delete_all(&existing)], ..Plan::none() }) };

        let mut plan = Plan::none();
        let mut desired = desired_slices(&endpoints, self.addresses_max, &mut plan.events);
        let mut unused = BTreeMap::<Str, Vec<_>>::new();
        let mut writes = Vec::new();
        for slice in existing {
            let key = slice_key(&slice.address_type, &slice.ports);
            match desired.remove(&key) {
                Some(wanted) => writes.extend(update(&slice, wanted)),
                None => unused.entry(key.0).or_default().push(slice),
            }
        }
        for ((address_type, _), slice) in desired {
            // Updating an unused slice saves a write. Its address type is immutable.
            match unused.get_mut(&address_type).and_then(Vec::pop) {
                Some(old) => writes.extend(update(&old, slice)),
                None if endpoints.is_deleted() => {}
                None => writes.push(Write::create(slice)),
            }
        }
        let unused: Vec<_> = unused.into_values().flatten().collect();
        plan.steps.extend([Step::Parallel(writes), delete_all(&unused)]);
        Ok(plan)
    }
}

fn delete_all(slices: &[Arc<EndpointSlice>]) -> Step {
    Step::Parallel(slices.iter().map(|slice| Write::delete(&**slice)).collect())
}

fn should_mirror(endpoints: &Endpoints) -> bool {
    endpoints.label(SKIP_MIRROR_LABEL) != Some("true") && endpoints.annotation(LEADER_ANNOTATION).is_none()
}

fn slice_key(address_type: &AddressType, ports: &[EndpointPort]) -> (Str, PortSet) {
    (address_type.as_str().into(), port_set(ports))
}

/// One slice for each address type and set of ports. Addresses that are left out are reported in `events`.
fn desired_slices(endpoints: &Endpoints, addresses_max: usize, events: &mut Vec<Event>) -> Slices {
    let mut slices = Slices::new();
    let template = template(endpoints);
    let mut invalid = 0;
    let mut skipped = 0;
    for subset in &endpoints.subsets {
        let ready = subset.addresses.iter().map(|address| (address, true));
        let all = ready.chain(subset.not_ready_addresses.iter().map(|address| (address, false)));
        let valid: Vec<_> =
            all.filter_map(|(address, ready)| Some((address.ip.as_str().parse().ok()?, address, ready))).collect();
        invalid += subset.addresses.len() + subset.not_ready_addresses.len() - valid.len();

        let ports: List<EndpointPort> = subset.ports.iter().map(endpoint_port).collect();
        for wanted in [AddressType::IPv4, AddressType::IPv6] {
            let mut of_type = valid.iter().filter(|(ip, ..)| address_type(*ip) == wanted).peekable();
            if of_type.peek().is_none() {
                continue;
            }
            let slice = slices.entry(slice_key(&wanted, &ports)).or_insert_with(|| EndpointSlice {
                address_type: wanted.clone(),
                ports: ports.clone(),
                ..template.clone()
            });
            slice.endpoints.extend(of_type.map(|(ip, address, ready)| to_endpoint(*ip, address, *ready)));
        }
    }
    // Subsets with the same ports count as one, since a slice can hold no more than this.
    for slice in slices.values_mut().filter(|slice| slice.endpoints.len() > addresses_max) {
        skipped += slice.endpoints.len() - addresses_max;
        slice.endpoints.sort_by_key(|endpoint| endpoint.conditions.ready != Some(true));
        slice.endpoints.truncate(addresses_max);
    }
    if invalid > 0 {
        let message = format!("Skipped {invalid} invalid IP addresses when mirroring to EndpointSlices");
        events.push(Event::warning(endpoints, "InvalidIPAddress", message));
    }
    if skipped > 0 {
        let message = format!(
            "A max of {addresses_max} addresses can be mirrored to EndpointSlices per Endpoints subset. \
             {skipped} addresses were skipped"
        );
        events.push(Event::warning(endpoints, "TooManyAddressesToMirror", message));
    }
    slices
}

fn to_endpoint(ip: IpAddr, address: &EndpointAddress, ready: bool) -> Endpoint {
    Endpoint {
        addresses: [ip.into()].into(),
        conditions: EndpointConditions { ready: Some(ready), ..EndpointConditions::default() },
        hostname: Some(address.hostname.clone()).filter(|name| !name.is_empty()),
        node_name: address.node_name.clone().filter(|name| !name.is_empty()),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}

fn endpoint_port(port: &core::EndpointPort) -> EndpointPort {
    EndpointPort {
        name: Some(port.name.clone()),
        port: Some(port.port),
        protocol: Some(port.protocol.clone()).filter(|protocol| *protocol != Protocol::Unset),
        app_protocol: port.app_protocol.clone(),
        ..EndpointPort::default()
    }
}

/// All slices share its labels and annotations, which may be large.
fn template(endpoints: &Endpoints) -> EndpointSlice {
    let mut slice = MANAGER.new_slice(endpoints, endpoints.labels().clone(), AddressType::IPv4, List::new());
    slice.metadata.annotations = endpoints.metadata.annotations.clone();
    slice.metadata.annotations.retain(|key, _| !UNMIRRORED_ANNOTATIONS.contains(&key.as_str()));
    slice
}

/// Returns `None` if the slice is up to date.
fn update(current: &EndpointSlice, desired: EndpointSlice) -> Option<Write> {
    let mut next = current.clone();
    next.metadata.labels = desired.metadata.labels;
    next.metadata.annotations = desired.metadata.annotations;
    next.metadata.owner_references = desired.metadata.owner_references;
    next.endpoints = desired.endpoints;
    if !has_same_ports(&current.ports, &desired.ports) {
        next.ports = desired.ports;
    }
    (next != *current).then(|| Write::update(next))
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn subsets_with_the_same_ports_share_a_slice_and_all_slices_their_labels() {
        let subset = |number: usize| {
            let mut ports = [json!({"name": "a", "port": 1 + number / 2}), json!({"name": "b", "port": 1})];
            ports.rotate_left(number % 2);
            json!({"addresses": [{"ip": format!("10.0.0.{}", number % 2)}], "ports": ports})
        };
        let subsets: Vec<Value> = (0..10_000).map(subset).collect();
        let endpoints = json!({"metadata": {"name": "a", "labels": {"a": "b"}}, "subsets": subsets});
        let slices = desired_slices(&Endpoints::from_json(&endpoints).unwrap(), 1000, &mut Vec::new());
        assert_eq!(slices.len(), 5000);
        assert!(slices.values().all(|slice| slice.endpoints.len() == 2));
        let labels = slices.values().map(|slice| slice.labels().get("a").map(std::ptr::from_ref));
        assert_eq!(labels.collect::<std::collections::HashSet<_>>().len(), 1);
    }

    #[test]
    fn merged_subsets_fit_into_a_slice() {
        let subset = |number: usize| json!({"addresses": [{"ip": format!("fd00::{number}")}], "ports": [{"port": 80}]});
        let subsets: Vec<Value> = (1..=21).map(subset).collect();
        let mut events = Vec::new();
        let slices = desired_slices(&Endpoints::from_json(&json!({"subsets": subsets})).unwrap(), 20, &mut events);
        assert_eq!(slices.values().map(|slice| slice.endpoints.len()).max(), Some(20));
        assert_eq!(events[0].reason, "TooManyAddressesToMirror");
    }
}
