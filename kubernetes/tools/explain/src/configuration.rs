//! The parts of the cluster's own configuration that Rudder refuses: manifests, and entries of its ConfigMaps.

use api_types::{
    ApiObject as _,
    core::{ConfigMap, Node},
};

use crate::{
    Finding, ObjectRef,
    events::{self, Events},
    reader::{Lookup, Reader},
};

const NAMESPACE: &str = "kube-system";
/// The ConfigMaps whose invalid entries get events that stay after the cure.
const SETTINGS: [&str; 3] = [network::dns::CONFIG_MAP, network::dns::COREDNS_CONFIG_MAP, "rudder-load-balancer"];
const INVALID: &str = "InvalidSetting";
/// Has a key for each server that cannot apply all its manifests, with a line for each error.
const MANIFEST_ERRORS: &str = "rudder-manifest-errors";

pub fn is_settings(object: &ObjectRef) -> bool {
    object.kind == "ConfigMap" && object.namespace == NAMESPACE && SETTINGS.contains(&object.name.as_str())
}

/// The chains start at a server or a ConfigMap.
pub async fn findings(reader: &mut Reader<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Lookup::Found(errors) = reader.get::<ConfigMap>(NAMESPACE, MANIFEST_ERRORS).await {
        let mut servers = reader.list::<Node>("").await.unwrap_or_default();
        // A server that has left cannot remove its key.
        servers.retain(|node| node.label("node-role.kubernetes.io/control-plane").is_some());
        for server in &servers {
            let next = format!("Correct or remove that file on {}.", server.name());
            let lines = errors.data.get_str(server.name()).unwrap_or_default().lines();
            findings
                .extend(lines.map(|line| Finding::new("ManifestRefused", line, &next).at(ObjectRef::of(&**server))));
        }
    }
    for name in SETTINGS {
        if let Lookup::Found(map) = reader.get::<ConfigMap>(NAMESPACE, name).await {
            findings.extend(invalid_entries(reader, &map).await.into_iter().map(|it| it.at(ObjectRef::of(&*map))));
        }
    }
    findings
}

pub async fn invalid_entries(reader: &mut Reader<'_>, map: &ConfigMap) -> Vec<Finding> {
    let events = Events::of(reader, &map.metadata).await;
    let others = events.current(None).into_iter().filter(|event| event.reason != INVALID);
    reader.hint(&ObjectRef::of(map), others.map(events::finding));
    let next = format!("Correct it with {}.", ObjectRef::of(map).kubectl("edit"));
    let mut messages: Vec<&str> = events.iter().map(|event| event.message.as_str()).collect();
    messages.retain(|message| has_entry(map, message));
    messages.sort_unstable();
    messages.dedup();
    messages.into_iter().map(|it| Finding::new("Warning", format!("An entry is ignored: {it}"), &next)).collect()
}

/// Whether the key or the line that a message of `network`'s settings quotes is still there.
fn has_entry(map: &ConfigMap, message: &str) -> bool {
    let has_line = |key: &str, text: &str| {
        (1..).zip(text.trim_start_matches('\u{feff}').lines()).any(|(number, line)| {
            let quoted: String = line.split('#').next().unwrap_or_default().trim().chars().take(80).collect();
            message.contains(&format!("{key}, line {number} ({quoted:?})"))
        })
    };
    map.data.iter().any(|(key, text)| message.contains(&format!("unknown key {key},")) || has_line(key, text))
        || map.binary_data.keys().any(|key| message.contains(key.as_str()))
}
