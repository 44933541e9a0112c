//! Warnings about pods and pod templates.

use std::collections::{HashMap, HashSet};

use super::{Warnings, deprecated_label, paths};
use crate::validate::at::At;

const DEPRECATED_ANNOTATIONS: [(&str, &str); 3] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    ("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
    ("security.alpha.kubernetes.io/unsafe-sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
];

/// Deprecated and removed volume types, with the warning for each.
const DEPRECATED_VOLUMES: [(&str, &str); 9] = [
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

pub fn deprecated_volumes(warnings: &mut Warnings, volume: At<'_>) {
    for (kind, text) in DEPRECATED_VOLUMES {
        if volume.at_unchecked(kind).is_set() {
            warnings.at(volume.at(kind).renamed(if kind == "storageos" { "storageOS" } else { kind }), text);
        }
    }
}

pub fn pod(warnings: &mut Warnings, pod: At<'_>, is_template: bool) {
    let spec = pod.at("spec");
    let annotations = pod.at("metadata").at("annotations");
    for (name, field_path) in spec.at("nodeSelector").entries() {
        if let Some(text) = deprecated_label(name) {
            warnings.at(field_path, text);
        }
    }
    let affinity = spec.at("affinity");
    let needed = "requiredDuringSchedulingIgnoredDuringExecution";
    let preferred = "preferredDuringSchedulingIgnoredDuringExecution";
    let nodes = affinity.at("nodeAffinity");
    nodes.at(needed).at("nodeSelectorTerms").items().for_each(|term| warnings.node_term(term, false));
    nodes.at(preferred).items().for_each(|term| warnings.node_term(term.at("preference"), true));
    for constraint in spec.at("topologySpreadConstraints").items() {
        let key = constraint.at("topologyKey");
        if let Some(text) = deprecated_label(key.text()) {
            warnings.at(key, &format!("{} is {text}", key.text()));
        }
        null_label_selector(warnings, constraint);
    }
    for (annotation, text) in DEPRECATED_ANNOTATIONS.into_iter().map(|(key, text)| (annotations.key(key), text)) {
        if annotation.is_set() {
            warnings.at(annotation, text);
        }
    }
    for volume in spec.at("volumes").items() {
        deprecated_volumes(warnings, volume);
        warnings.claim(volume.at("ephemeral").at("volumeClaimTemplate").at("spec"));
    }
    paths::overlapping(warnings, spec.at("volumes"));
    repeated(warnings, spec.at("hostAliases"), "ip");
    repeated(warnings, spec.at("imagePullSecrets"), "name");
    for name in spec.at("imagePullSecrets").items().map(|secret| secret.at("name")).filter(|name| name.is_empty()) {
        warnings.at(name, "invalid empty name \"\"");
    }
    const BYTES: [&str; 2] = ["memory", "ephemeral-storage"];
    warnings.fractional_bytes(spec.at("overhead"), &BYTES);
    let containers = || {
        let lists = [spec.at("initContainers"), spec.at("containers"), spec.at("ephemeralContainers")];
        lists.into_iter().flat_map(At::items)
    };
    let has_profile = |at: At<'_>, name: &'static str| {
        at.value.pointer("/securityContext").is_some_and(|context| context.get(name).is_some())
    };
    let named = |start: &str, name: &str| annotations.entry(&format!("{start}{name}"));
    const SECCOMP: &str = "non-functional in v1.27+; use the \"seccompProfile\" field instead";
    let seccomp = annotations.key("seccomp.security.alpha.kubernetes.io/pod");
    if seccomp.is_set() && !has_profile(spec, "seccompProfile") {
        warnings.at(seccomp, SECCOMP);
    }
    for container in containers() {
        let name = container.at("name").text();
        if let Some((_, annotation)) = named("container.seccomp.security.alpha.kubernetes.io/", name)
            && !has_profile(container, "seccompProfile")
        {
            warnings.at(annotation, SECCOMP);
        }
        if let Some((_, annotation)) = named("container.apparmor.security.beta.kubernetes.io/", name)
            && is_template
            && !has_profile(container, "appArmorProfile")
            && !has_profile(spec, "appArmorProfile")
        {
            warnings.at(annotation, "deprecated since v1.30; use the \"appArmorProfile\" field instead");
        }
        for kind in ["memory", "ephemeral-storage"] {
            warnings.fractional_bytes(container.at("resources").at("limits"), &[kind]);
            warnings.fractional_bytes(container.at("resources").at("requests"), &[kind]);
        }
        hidden_variables(warnings, container.at("env"));
    }
    ports(warnings, containers().flat_map(|container| container.at("ports").items()));
    if spec.at("terminationGracePeriodSeconds").int() < 0 {
        let text = "must be >= 0; negative values are invalid and will be treated as 1";
        warnings.at(spec.at("terminationGracePeriodSeconds"), text);
    }
    for kind in ["podAffinity", "podAntiAffinity"] {
        affinity.at(kind).at(needed).items().for_each(|term| null_label_selector(warnings, term));
        affinity
            .at(kind)
            .at(preferred)
            .items()
            .for_each(|term| null_label_selector(warnings, term.at("podAffinityTerm")));
    }
    spec.at("dnsConfig").at("nameservers").items().for_each(|address| warnings.address(address));
    spec.at("hostAliases").items().for_each(|alias| warnings.address(alias.at("ip")));
}

fn null_label_selector(warnings: &mut Warnings, field_path: At<'_>) {
    if !field_path.at("labelSelector").is_set() {
        warnings.at(field_path.at("labelSelector"), "a null labelSelector results in matching no pod");
    }
}

fn repeated(warnings: &mut Warnings, list: At<'_>, field: &'static str) {
    let mut seen: HashSet<&str> = HashSet::new();
    for value in list.items().map(|item| item.at(field)) {
        if !seen.insert(value.text()) {
            warnings.at(value, &format!("duplicate {field} {:?}", value.text()));
        }
    }
}

/// Warns about a variable that hides an earlier one of the same name without referring to it.
fn hidden_variables(warnings: &mut Warnings, list: At<'_>) {
    let mut seen: HashSet<&str> = HashSet::new();
    for variable in list.items() {
        let name = variable.at("name").text();
        let value = variable.at("value").text();
        if seen.insert(name) {
            continue;
        }
        let reference = format!("$({name})");
        if variable.at("valueFrom").is_set() || value == reference || !value.contains(&reference) {
            warnings
                .at(variable, &format!("hides previous definition of {name:?}, which may be dropped when using apply"));
        }
    }
}

fn ports<'a>(warnings: &mut Warnings, ports: impl Iterator<Item = At<'a>>) {
    /// Each port is compared with the first so many that have its number and protocol.
    const COMPARED_MAX: usize = 100;
    let mut by_number: HashMap<(i64, &str), Vec<(At<'a>, &str, i64)>> = HashMap::new();
    let mut by_name: HashMap<&str, At<'a>> = HashMap::new();
    let mut named = Warnings::default();
    for port in ports {
        let address = port.at("hostIP").text();
        let host = port.at("hostPort").int();
        if !address.is_empty() && host == 0 {
            let rendered = format!(
                "{{Name:{} HostPort:0 ContainerPort:{} Protocol:{} HostIP:{address}}}",
                port.at("name").text(),
                port.at("containerPort").int(),
                port.at("protocol").text()
            );
            warnings.at(port, &format!("hostIP set without hostPort: {rendered}"));
        }
        let same_number = by_number.entry((port.at("containerPort").int(), port.at("protocol").text())).or_default();
        for &(other, other_address, other_host) in same_number.iter() {
            if warnings.is_full() {
                break;
            }
            let what = if (address, host) == (other_address, other_host) {
                "duplicate"
            } else if host == 0 || other_host == 0 {
                "overlapping"
            } else if host == other_host && address.is_empty() != other_address.is_empty() {
                "dangerously ambiguous"
            } else {
                continue;
            };
            warnings.at(port, &format!("{what} port definition with {}", other.path()));
        }
        let name = port.at("name").text();
        if let Some(other) = by_name.get(name).filter(|_| !name.is_empty()) {
            let other = other.path();
            named.at(port, &format!("duplicate port name {name:?} with {other}, services and probes that select ports by name will use {other}"));
        }
        by_name.entry(name).or_insert(port);
        if same_number.len() < COMPARED_MAX {
            same_number.push((port, address, host));
        }
    }
    warnings.0.append(&mut named.0);
}
