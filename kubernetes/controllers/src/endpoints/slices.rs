//! EndpointSlices of Services that select pods (`endpointslice/reconciler.go`).

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use api_client::{
    Key,
    resource::{ENDPOINT_SLICES, NODES, PODS, SERVICES},
};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::{
    pack::{Packed, pack, ports_key},
    service::{
        addresses, has_selector, hostname, is_headless, is_reachable, protocol, selects, services_of, target_port,
    },
};
use crate::{Controller, Event, Plan, Planned, Step, View, Watch, Write};

const SERVICE_NAME: &str = "kubernetes.io/service-name";
const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const HEADLESS: &str = "service.kubernetes.io/headless";
const MANAGER: &str = "endpointslice-controller.k8s.io";
const TRIGGERED: &str = "endpoints.kubernetes.io/last-change-trigger-time";

pub struct EndpointSlices;

impl Controller for EndpointSlices {
    fn watches(&self) -> Vec<Watch> {
        vec![
            Watch::each(&SERVICES),
            Watch::new(&PODS, services_of),
            Watch::new(&ENDPOINT_SLICES, |change, _| slice_owners(change, MANAGER)),
            // A pod whose node was not there yet is found again by the retry.
            Watch::silent(&NODES),
        ]
    }

    fn plan(&self, key: &Key, view: &dyn View, _now: OffsetDateTime) -> Planned {
        let Some(service) = view.get(&SERVICES, &key.namespace, &key.name).filter(|service| has_selector(service))
        else {
            return Ok(Plan::none());
        };
        let mut pods = view.list(&PODS, &key.namespace);
        pods.retain(|pod| selects(&service, pod) && is_reachable(pod));
        let existing = slices_of(key, MANAGER, view);
        let families = families(&service);
        let mut plan = Plan::none();
        let mut all = Packed::default();
        all.delete.extend(existing.iter().filter(|slice| !families.contains(&slice.text("/addressType"))).cloned());
        for family in families {
            let of_family = existing.iter().filter(|slice| slice["addressType"] == family);
            let (own, foreign): (Vec<_>, Vec<_>) = of_family.cloned().partition(|slice| {
                slice.items("/metadata/ownerReferences").iter().any(|owner| owner["uid"] == service["metadata"]["uid"])
            });
            all.delete.extend(foreign);
            let packed = of_one_family(&service, &pods, &own, family, view, &mut plan.error);
            all.create.extend(packed.create);
            all.update.extend(packed.update);
            all.delete.extend(packed.delete);
            all.changed.extend(packed.changed);
        }
        if service.is_deleted() {
            all.create.clear();
        }
        let triggered = triggered(&service, &pods, &all.changed, existing.is_empty());
        write(&service, all, triggered, &mut plan);
        Ok(plan)
    }
}

fn of_one_family(
    service: &Object,
    pods: &[Arc<Object>],
    existing: &[Arc<Object>],
    family: &str,
    view: &dyn View,
    missing: &mut Option<String>,
) -> Packed {
    let mut wanted: BTreeMap<String, (Value, Vec<Value>)> = BTreeMap::new();
    for pod in pods {
        let ports = ports(service, pod);
        let (_, endpoints) = wanted.entry(ports_key(&ports)).or_insert_with(|| (ports, Vec::new()));
        let node = view.get(&NODES, "", pod.text("/spec/nodeName"));
        if node.is_none() && !service.flag("/spec/publishNotReadyAddresses") {
            let (name, node) = (pod.name(), pod.text("/spec/nodeName"));
            let text = format!("skipping Pod {name} for Service {}: Node {node} Not Found", Key::of(service));
            missing.get_or_insert(text);
            continue;
        }
        endpoints.extend(endpoint(service, pod, node.as_deref(), family));
    }
    let mut packed = Packed::default();
    for slice in existing.iter().filter(|slice| !wanted.contains_key(&ports_key(&slice["ports"]))) {
        packed.delete.push(slice.clone());
    }
    for (key, (ports, endpoints)) in wanted {
        let of_ports: Vec<_> = existing.iter().filter(|slice| ports_key(&slice["ports"]) == key).cloned().collect();
        let more = pack(&of_ports, endpoints, &fresh(service, family, ports));
        packed.create.extend(more.create);
        packed.update.extend(more.update);
        packed.delete.extend(more.delete);
        packed.changed.extend(more.changed);
    }

    // A Service without pods has one slice without endpoints.
    if packed.delete.len() == existing.len() && packed.create.is_empty() {
        let empty = fresh(service, family, json!([]));
        let is_there = |slice: &Arc<Object>| {
            slice.items("/endpoints").is_empty()
                && slice.items("/ports").is_empty()
                && slice["metadata"]["labels"] == empty["metadata"]["labels"]
        };
        if packed.delete.len() == 1 && is_there(&packed.delete[0]) {
            packed.delete.clear();
        } else {
            packed.create.push(empty);
        }
    }
    // A slice to delete serves as one to create.
    while let Some(mut slice) = packed.create.pop() {
        let Some(old) = packed.delete.pop() else {
            packed.create.push(slice);
            break;
        };
        slice["metadata"] = old["metadata"].clone();
        slice["metadata"]["labels"] = labels(service);
        packed.update.push(slice);
    }
    packed
}

fn endpoint(service: &Object, pod: &Object, node: Option<&Object>, family: &str) -> Option<Value> {
    let addresses: Vec<String> =
        addresses(pod).filter(|address| family_of(*address) == family).map(|address| address.to_string()).collect();
    if addresses.is_empty() {
        return None;
    }
    let (serving, terminating) = (pod.is_condition_true("Ready"), pod.is_deleted());
    let ready = service.flag("/spec/publishNotReadyAddresses") || (serving && !terminating);
    let mut endpoint = json!({
        "addresses": addresses,
        "conditions": {"ready": ready, "serving": serving, "terminating": terminating},
        "targetRef": {"kind": "Pod", "namespace": pod.namespace(), "name": pod.name(), "uid": pod.uid()},
    });
    let node_name = pod.text("/spec/nodeName");
    if !node_name.is_empty() {
        endpoint["nodeName"] = node_name.into();
    }
    let zone = node.and_then(|node| node.label("topology.kubernetes.io/zone")).filter(|zone| !zone.is_empty());
    if let Some(zone) = zone {
        endpoint["zone"] = zone.into();
    }
    if let Some(hostname) = hostname(service, pod) {
        endpoint["hostname"] = hostname.into();
    }
    let near = service.text("/spec/trafficDistribution");
    if ready && matches!(near, "PreferClose" | "PreferSameZone" | "PreferSameNode") {
        if let Some(zone) = zone {
            endpoint["hints"]["forZones"] = json!([{"name": zone}]);
        }
        if near == "PreferSameNode" && !node_name.is_empty() {
            endpoint["hints"]["forNodes"] = json!([{"name": node_name}]);
        }
    }
    Some(endpoint)
}

fn ports(service: &Object, pod: &Object) -> Value {
    let port = |port: &Value| {
        let mut own = json!({"name": port.text("/name"), "port": target_port(pod, port)?, "protocol": protocol(port)});
        if let Some(application) = port["appProtocol"].as_str() {
            own["appProtocol"] = application.into();
        }
        Some(own)
    };
    service.items("/spec/ports").iter().filter_map(port).collect()
}

fn fresh(service: &Object, family: &str, ports: Value) -> Object {
    json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {
            "generateName": format!("{}-", service.name()),
            "namespace": service.namespace(),
            "labels": labels(service),
            "ownerReferences": [SERVICES.owner_reference(service, true)],
        },
        "addressType": family,
        "endpoints": [],
        "ports": ports,
    })
}

fn labels(service: &Object) -> Value {
    let mut labels = service["metadata"]["labels"].as_object().cloned().unwrap_or_default();
    labels.remove(HEADLESS);
    if is_headless(service) {
        labels.insert(HEADLESS.into(), "".into());
    }
    labels.insert(SERVICE_NAME.into(), service.name().into());
    labels.insert(MANAGED_BY.into(), MANAGER.into());
    labels.into()
}

fn families(service: &Object) -> Vec<&'static str> {
    let name = |family: &Value| if family == "IPv6" { "IPv6" } else { "IPv4" };
    let families: Vec<_> = service.items("/spec/ipFamilies").iter().map(name).collect();
    if !families.is_empty() {
        return families;
    }
    match service.text("/spec/clusterIP").parse() {
        Ok(address) => vec![family_of(address)],
        Err(_) => vec!["IPv4", "IPv6"],
    }
}

pub fn family_of(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

/// When what is written now began: the earliest change among the pods, or the Service's birth.
fn triggered(service: &Object, pods: &[Arc<Object>], changed: &[Value], is_first: bool) -> Option<String> {
    let changed: std::collections::HashSet<_> =
        changed.iter().map(|endpoint| endpoint.text("/targetRef/uid")).collect();
    let is_changed = |pod: &&Arc<Object>| changed.contains(pod.uid());
    let readiness = |pod: &Arc<Object>| Some(pod.condition("Ready")?.text("/lastTransitionTime").to_owned());
    let born = is_first.then(|| service.text("/metadata/creationTimestamp").to_owned());
    pods.iter().filter(is_changed).filter_map(readiness).chain(born).filter(|time| !time.is_empty()).min()
}

fn write(service: &Arc<Object>, packed: Packed, triggered: Option<String>, plan: &mut Plan) {
    let failed = || {
        let text = format!("Error updating Endpoint Slices for Service {}: ", Key::of(service));
        Event::warning(service, "FailedToUpdateEndpointSlices", text)
    };
    let mark = |mut slice: Object| {
        match &triggered {
            Some(time) => slice["metadata"]["annotations"][TRIGGERED] = time.as_str().into(),
            None => {
                if let Some(annotations) = slice["metadata"]["annotations"].as_object_mut() {
                    annotations.remove(TRIGGERED);
                }
            }
        }
        if slice["metadata"]["annotations"].is_null()
            && let Some(metadata) = slice["metadata"].as_object_mut()
        {
            metadata.remove("annotations");
        }
        slice
    };
    let creates = packed.create.into_iter().map(|slice| Write::create(&ENDPOINT_SLICES, mark(slice)).failed(failed()));
    let updates = packed.update.into_iter().map(|slice| Write::update(&ENDPOINT_SLICES, mark(slice)).failed(failed()));
    // A refused new slice must not keep dead endpoints in the others. Old slices go only when their successors exist.
    plan.steps.push(Step::Chains(std::iter::once(creates.collect()).chain(updates.map(|write| vec![write])).collect()));
    let deletes = packed.delete.iter().map(|slice| Write::delete(&ENDPOINT_SLICES, slice).failed(failed()));
    plan.steps.push(Step::Together(deletes.collect()));
}

/// The slices that this manager has for a Service.
pub fn slices_of(service: &Key, manager: &str, view: &dyn View) -> Vec<Arc<Object>> {
    let by_service = |slice: &Object| {
        let service = slice.label(SERVICE_NAME).unwrap_or_default();
        vec![format!("{}/{service}", slice.namespace())]
    };
    let mut slices = view.find(&ENDPOINT_SLICES, by_service, &format!("{}/{}", service.namespace, service.name));
    slices.retain(|slice| slice.label(MANAGED_BY) == Some(manager) && !slice.is_deleted());
    slices
}

/// The Services whose slices by this manager changed.
pub fn slice_owners(change: &api_client::Change, manager: &str) -> Vec<Key> {
    let slices = [&change.old, &change.new].into_iter().flatten();
    let own = slices.filter(|slice| slice.label(MANAGED_BY) == Some(manager));
    let mut keys: Vec<Key> =
        own.filter_map(|slice| Some(Key::new(slice.namespace(), slice.label(SERVICE_NAME)?))).collect();
    keys.dedup();
    keys
}
