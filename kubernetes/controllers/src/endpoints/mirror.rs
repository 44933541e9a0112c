//! EndpointSlices of Services without selector, made of the Endpoints that someone wrote for them
//! (`endpointslicemirroring/reconciler.go`).

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use api_client::{
    Key,
    resource::{ENDPOINT_SLICES, ENDPOINTS, SERVICES},
};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::{
    pack::ports_key,
    slices::{family_of, slice_owners, slices_of},
};
use crate::{Controller, Event, Plan, Planned, Step, View, Watch, Write};

const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// Endpoints of one subset that are mirrored.
const SUBSET_MAX: usize = 1000;
/// Annotations that say nothing to those who read slices.
const PRIVATE: [&str; 2] =
    ["endpoints.kubernetes.io/last-change-trigger-time", "kubectl.kubernetes.io/last-applied-configuration"];

pub struct MirroredSlices;

impl Controller for MirroredSlices {
    fn watches(&self) -> Vec<Watch> {
        vec![
            Watch::each(&ENDPOINTS),
            Watch::each(&SERVICES),
            Watch::new(&ENDPOINT_SLICES, |change, _| slice_owners(change, MANAGER)),
        ]
    }

    fn plan(&self, key: &Key, view: &dyn View, _now: OffsetDateTime) -> Planned {
        let existing = slices_of(key, MANAGER, view);
        let service = view.get(&SERVICES, &key.namespace, &key.name);
        let is_manual = service.is_some_and(|service| service.map("/spec/selector").is_none());
        let endpoints = view.get(&ENDPOINTS, &key.namespace, &key.name);
        let Some(endpoints) = endpoints.filter(|endpoints| is_manual && is_mirrored(endpoints)) else {
            return Ok(Plan { steps: vec![delete(&existing)], ..Plan::none() });
        };

        let mut plan = Plan::none();
        let mut wanted = slices(&endpoints, &mut plan);
        let (mut free, mut writes) = (Vec::new(), Vec::new());
        for slice in existing {
            let key = (slice.text("/addressType").to_owned(), ports_key(&slice["ports"]));
            match wanted.remove(&key) {
                Some(next) => writes.extend(replace(&slice, next)),
                None => free.push(slice),
            }
        }
        for (_, slice) in wanted {
            // A slice that is not needed any more serves as well.
            match free.iter().position(|old| old["addressType"] == slice["addressType"]) {
                Some(place) => writes.extend(replace(&free.swap_remove(place), slice)),
                None if endpoints.is_deleted() => {}
                None => writes.push(Write::create(&ENDPOINT_SLICES, slice)),
            }
        }
        plan.steps.extend([Step::Together(writes), delete(&free)]);
        Ok(plan)
    }
}

fn delete(slices: &[Arc<Object>]) -> Step {
    Step::Together(slices.iter().map(|slice| Write::delete(&ENDPOINT_SLICES, slice)).collect())
}

fn is_mirrored(endpoints: &Object) -> bool {
    endpoints.label("endpointslice.kubernetes.io/skip-mirror") != Some("true")
        && endpoints.annotation("control-plane.alpha.kubernetes.io/leader").is_none()
}

/// One for each address family and set of ports.
fn slices(endpoints: &Arc<Object>, plan: &mut Plan) -> BTreeMap<(String, String), Object> {
    let mut slices = BTreeMap::new();
    let (mut invalid, mut skipped) = (0, 0);
    for subset in endpoints.items("/subsets") {
        let ports: Value = subset.items("/ports").iter().map(port).collect();
        let mut added = 0;
        for (list, ready) in [("/addresses", true), ("/notReadyAddresses", false)] {
            for address in subset.items(list) {
                let Ok(ip) = address.text("/ip").parse::<IpAddr>() else {
                    invalid += 1;
                    continue;
                };
                if added == SUBSET_MAX {
                    skipped += 1;
                    continue;
                }
                added += 1;
                let slice = slices
                    .entry((family_of(ip).to_owned(), ports_key(&ports)))
                    .or_insert_with(|| fresh(endpoints, family_of(ip), ports.clone()));
                let mut endpoint = json!({"addresses": [ip.to_string()], "conditions": {"ready": ready}});
                for field in ["targetRef", "nodeName", "hostname"] {
                    if !address[field].is_null() && address[field] != "" {
                        endpoint[field] = address[field].clone();
                    }
                }
                if let Some(all) = slice["endpoints"].as_array_mut() {
                    all.push(endpoint);
                }
            }
        }
    }
    if invalid > 0 {
        let text = format!("Skipped {invalid} invalid IP addresses when mirroring to EndpointSlices");
        plan.events.push(Event::warning(endpoints, "InvalidIPAddress", text));
    }
    if skipped > 0 {
        let text = format!(
            "A max of {SUBSET_MAX} addresses can be mirrored to EndpointSlices per Endpoints subset. {skipped} addresses were \
             skipped"
        );
        plan.events.push(Event::warning(endpoints, "TooManyAddressesToMirror", text));
    }
    slices
}

fn port(port: &Value) -> Value {
    let mut own = json!({"name": port.text("/name"), "port": port["port"], "protocol": port["protocol"]});
    if !port["appProtocol"].is_null() {
        own["appProtocol"] = port["appProtocol"].clone();
    }
    own
}

fn fresh(endpoints: &Object, family: &str, ports: Value) -> Object {
    let mut labels = endpoints["metadata"]["labels"].as_object().cloned().unwrap_or_default();
    labels.insert("kubernetes.io/service-name".into(), endpoints.name().into());
    labels.insert("endpointslice.kubernetes.io/managed-by".into(), MANAGER.into());
    let mut annotations = endpoints["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
    annotations.retain(|key, _| !PRIVATE.contains(&key.as_str()));
    let mut metadata = json!({
        "generateName": format!("{}-", endpoints.name()),
        "namespace": endpoints.namespace(),
        "labels": labels,
        "ownerReferences": [ENDPOINTS.owner_reference(endpoints, true)],
    });
    if !annotations.is_empty() {
        metadata["annotations"] = annotations.into();
    }
    json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": metadata,
        "addressType": family,
        "endpoints": [],
        "ports": ports,
    })
}

/// Nothing if the slice is like that already.
fn replace(slice: &Object, mut next: Object) -> Option<Write> {
    let is_same = ["labels", "annotations", "ownerReferences"]
        .iter()
        .all(|field| slice["metadata"][field] == next["metadata"][field]);
    if is_same && slice["endpoints"] == next["endpoints"] && ports_key(&slice["ports"]) == ports_key(&next["ports"]) {
        return None;
    }
    for field in ["name", "uid", "resourceVersion", "generateName"] {
        next["metadata"][field] = slice["metadata"][field].clone();
    }
    Some(Write::update(&ENDPOINT_SLICES, next))
}
