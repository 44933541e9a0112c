//! `kubelet_internal_checkpoint`: the resources of device plugins, and the devices of containers.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use prost::Message;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{checksum, go_map, go_slice};
use crate::{
    devices::{
        plugin::api,
        state::{Assignment, Resource, State},
    },
    hardware::NumaSet,
};

/// The key of devices without a NUMA node.
const NO_NODE: i64 = -1;

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct File {
    data: Data,
    checksum: u64,
}

/// Go writes `null` for an empty list.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Data {
    pod_device_entries: Option<Vec<Entry>>,
    registered_devices: Option<BTreeMap<String, Option<Vec<String>>>>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    #[serde(rename = "PodUID")]
    pod_uid: String,
    container_name: String,
    resource_name: String,
    /// By NUMA node.
    #[serde(rename = "DeviceIDs")]
    device_ids: BTreeMap<i64, Vec<String>>,
    /// The plugin's response, as protobuf in base64.
    alloc_resp: Option<String>,
}

pub fn restore(File { data, .. }: File, state: &mut State) {
    for name in data.registered_devices.unwrap_or_default().into_keys() {
        state.resources.insert(name, Resource { absent_since: Some(Instant::now()), ..Resource::default() });
    }
    for entry in data.pod_device_entries.unwrap_or_default() {
        // The plugin is asked again before the container starts, so an unreadable response does no harm.
        let bytes = BASE64_STANDARD.decode(entry.alloc_resp.unwrap_or_default()).unwrap_or_default();
        let response = Some(api::ContainerAllocateResponse::decode(bytes.as_slice()).unwrap_or_default());
        let mut assignment = Assignment { response, ..Assignment::default() };
        for (node, ids) in entry.device_ids {
            for id in ids {
                let nodes = assignment.devices.entry(id).or_default();
                *nodes = *nodes | u32::try_from(node).map(NumaSet::of).unwrap_or_default();
            }
        }
        let allocation = state.pods.entry(entry.pod_uid).or_default().entry(entry.container_name).or_default();
        allocation.devices.insert(entry.resource_name, assignment);
    }
}

pub fn encode(state: &State) -> Option<String> {
    let mut entries = Vec::new();
    let mut printed = Vec::new();
    let containers = state.pods.iter().flat_map(|(uid, pod)| pod.iter().map(move |container| (uid, container)));
    for (uid, (container, allocation)) in containers {
        for (resource, assignment) in &allocation.devices {
            let Some(response) = assignment.response.as_ref().map(Message::encode_to_vec) else { continue };
            let device_ids = by_node(assignment);
            printed.push(format!(
                "{{PodUID:(string){uid} ContainerName:(string){container} ResourceName:(string){resource} \
                 DeviceIDs:(checkpoint.DevicesPerNUMA){} AllocResp:([]uint8){}}}",
                go_map(device_ids.iter().map(|(node, ids)| (node, go_slice(ids)))),
                go_slice(&response),
            ));
            entries.push(Entry {
                pod_uid: uid.clone(),
                container_name: container.clone(),
                resource_name: resource.clone(),
                device_ids,
                alloc_resp: Some(BASE64_STANDARD.encode(response)),
            });
        }
    }
    if entries.is_empty() && state.resources.is_empty() {
        return None;
    }
    let healthy = |resource: &Resource| resource.healthy().map(|(id, _)| id.clone()).collect::<Vec<_>>();
    let registered = || state.resources.iter().map(|(name, resource)| (name.clone(), healthy(resource)));
    let printed = format!(
        "(checkpoint.checkpointData){{PodDeviceEntries:([]checkpoint.PodDevicesEntry){} \
         RegisteredDevices:(map[string][]string){}}}",
        go_slice(printed),
        go_map(registered().map(|(name, ids)| (name, go_slice(ids)))),
    );
    let registered_devices = Some(registered().map(|(name, ids)| (name, Some(ids))).collect());
    let data = Data { pod_device_entries: Some(entries), registered_devices };
    serde_json::to_string(&File { data, checksum: checksum(&printed).into() }).ok()
}

fn by_node(assignment: &Assignment) -> BTreeMap<i64, Vec<String>> {
    let mut by_node = BTreeMap::<i64, Vec<String>>::new();
    for (id, nodes) in &assignment.devices {
        for node in nodes.nodes().map(i64::from).chain(nodes.is_empty().then_some(NO_NODE)) {
            by_node.entry(node).or_default().push(id.clone());
        }
    }
    by_node
}
