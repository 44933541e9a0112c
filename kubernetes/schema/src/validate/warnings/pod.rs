//! Warnings about pods and pod templates.

use super::{Notes, old_label, paths};
use crate::validate::at::At;

const OLD_ANNOTATIONS: [(&str, &str); 3] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    ("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
    ("security.alpha.kubernetes.io/unsafe-sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
];

/// Deprecated and removed volume types, with the warning for each.
const OLD_VOLUMES: [(&str, &str); 9] = [
    ("photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
    ("gitRepo", "deprecated in v1.11, and disabled by default in v1.33+"),
    ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

pub fn old_volumes(notes: &mut Notes, volume: At<'_>) {
    for (kind, text) in OLD_VOLUMES {
        if volume.at(kind).is_set() {
            notes.at(volume.at(kind).called(if kind == "storageos" { "storageOS" } else { kind }), text);
        }
    }
}

pub fn pod(notes: &mut Notes, pod: At<'_>, is_template: bool) {
    let (spec, annotations) = (pod.at("spec"), pod.at("metadata").at("annotations"));
    for (name, place) in spec.at("nodeSelector").entries() {
        if let Some(text) = old_label(name) {
            notes.at(place, text);
        }
    }
    let affinity = spec.at("affinity");
    let (needed, preferred) =
        ("requiredDuringSchedulingIgnoredDuringExecution", "preferredDuringSchedulingIgnoredDuringExecution");
    let nodes = affinity.at("nodeAffinity");
    nodes.at(needed).at("nodeSelectorTerms").items().for_each(|term| notes.node_term(term, false));
    nodes.at(preferred).items().for_each(|term| notes.node_term(term.at("preference"), true));
    for constraint in spec.at("topologySpreadConstraints").items() {
        let key = constraint.at("topologyKey");
        if let Some(text) = old_label(key.text()) {
            notes.at(key, &format!("{} is {text}", key.text()));
        }
        selects_something(notes, constraint);
    }
    for (note, text) in OLD_ANNOTATIONS.into_iter().map(|(key, text)| (annotations.key(key), text)) {
        if note.is_set() {
            notes.at(note, text);
        }
    }
    for volume in spec.at("volumes").items() {
        old_volumes(notes, volume);
        notes.claim(volume.at("ephemeral").at("volumeClaimTemplate").at("spec"));
    }
    paths::overlapping(notes, spec.at("volumes"));
    repeated(notes, spec.at("hostAliases"), "ip");
    repeated(notes, spec.at("imagePullSecrets"), "name");
    for name in spec.at("imagePullSecrets").items().map(|secret| secret.at("name")).filter(|name| name.is_empty()) {
        notes.at(name, "invalid empty name \"\"");
    }
    const BYTES: [&str; 2] = ["memory", "ephemeral-storage"];
    notes.whole_bytes(spec.at("overhead"), &BYTES);
    let containers = || {
        let lists = [spec.at("initContainers"), spec.at("containers"), spec.at("ephemeralContainers")];
        lists.into_iter().flat_map(At::items)
    };
    let has_profile = |at: At<'_>, name: &'static str| {
        at.value.pointer("/securityContext").is_some_and(|context| context.get(name).is_some())
    };
    let named = |start: &str, name: &str| annotations.entries().find(|(key, _)| key.strip_prefix(start) == Some(name));
    const SECCOMP: &str = "non-functional in v1.27+; use the \"seccompProfile\" field instead";
    let seccomp = annotations.key("seccomp.security.alpha.kubernetes.io/pod");
    if seccomp.is_set() && !has_profile(spec, "seccompProfile") {
        notes.at(seccomp, SECCOMP);
    }
    for container in containers() {
        let name = container.at("name").text();
        if let Some((_, note)) = named("container.seccomp.security.alpha.kubernetes.io/", name)
            && !has_profile(container, "seccompProfile")
        {
            notes.at(note, SECCOMP);
        }
        if let Some((_, note)) = named("container.apparmor.security.beta.kubernetes.io/", name)
            && is_template
            && !has_profile(container, "appArmorProfile")
            && !has_profile(spec, "appArmorProfile")
        {
            notes.at(note, "deprecated since v1.30; use the \"appArmorProfile\" field instead");
        }
        for kind in ["memory", "ephemeral-storage"] {
            notes.whole_bytes(container.at("resources").at("limits"), &[kind]);
            notes.whole_bytes(container.at("resources").at("requests"), &[kind]);
        }
        hidden_variables(notes, container.at("env"));
    }
    ports(notes, containers().flat_map(|container| container.at("ports").items()));
    if spec.at("terminationGracePeriodSeconds").int() < 0 {
        let text = "must be >= 0; negative values are invalid and will be treated as 1";
        notes.at(spec.at("terminationGracePeriodSeconds"), text);
    }
    for kind in ["podAffinity", "podAntiAffinity"] {
        affinity.at(kind).at(needed).items().for_each(|term| selects_something(notes, term));
        affinity.at(kind).at(preferred).items().for_each(|term| selects_something(notes, term.at("podAffinityTerm")));
    }
    spec.at("dnsConfig").at("nameservers").items().for_each(|address| notes.address(address));
    spec.at("hostAliases").items().for_each(|alias| notes.address(alias.at("ip")));
}

fn selects_something(notes: &mut Notes, place: At<'_>) {
    if !place.at("labelSelector").is_set() {
        notes.at(place.at("labelSelector"), "a null labelSelector results in matching no pod");
    }
}

fn repeated(notes: &mut Notes, list: At<'_>, field: &'static str) {
    let mut seen: Vec<&str> = Vec::new();
    for value in list.items().map(|item| item.at(field)) {
        if seen.contains(&value.text()) {
            notes.at(value, &format!("duplicate {field} {:?}", value.text()));
        }
        seen.push(value.text());
    }
}

/// A variable may build on an earlier one of the same name, but not forget it.
fn hidden_variables(notes: &mut Notes, list: At<'_>) {
    let mut seen: Vec<&str> = Vec::new();
    for variable in list.items() {
        let (name, value) = (variable.at("name").text(), variable.at("value").text());
        if !seen.contains(&name) {
            seen.push(name);
            continue;
        }
        let reference = format!("$({name})");
        if variable.at("valueFrom").is_set() || value == reference || !value.contains(&reference) {
            notes
                .at(variable, &format!("hides previous definition of {name:?}, which may be dropped when using apply"));
        }
    }
}

fn ports<'a>(notes: &mut Notes, ports: impl Iterator<Item = At<'a>>) {
    let mut seen: Vec<At<'a>> = Vec::new();
    let mut named = Notes::default();
    for port in ports {
        let (address, host) = (port.at("hostIP").text(), port.at("hostPort").int());
        if !address.is_empty() && host == 0 {
            let shown = format!(
                "{{Name:{} HostPort:0 ContainerPort:{} Protocol:{} HostIP:{address}}}",
                port.at("name").text(),
                port.at("containerPort").int(),
                port.at("protocol").text()
            );
            notes.at(port, &format!("hostIP set without hostPort: {shown}"));
        }
        for other in &seen {
            let is_same = |name: &'static str| port.at(name).value == other.at(name).value;
            if !is_same("containerPort") || !is_same("protocol") {
                continue;
            }
            let (other_address, other_host) = (other.at("hostIP").text(), other.at("hostPort").int());
            let what = if (address, host) == (other_address, other_host) {
                "duplicate"
            } else if host == 0 || other_host == 0 {
                "overlapping"
            } else if host == other_host && address.is_empty() != other_address.is_empty() {
                "dangerously ambiguous"
            } else {
                continue;
            };
            notes.at(port, &format!("{what} port definition with {}", other.path()));
        }
        let name = port.at("name").text();
        if let Some(other) = seen.iter().find(|other| !name.is_empty() && other.at("name").text() == name) {
            let other = other.path();
            named.at(port, &format!("duplicate port name {name:?} with {other}, services and probes that select ports by name will use {other}"));
        }
        seen.push(port);
    }
    notes.0.append(&mut named.0);
}
