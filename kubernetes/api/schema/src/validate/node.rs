//! Validation of Node, Namespace and Binding.

use std::collections::HashSet;

use serde_json::Value;

use super::at::At;
use super::pod::taint_effect;
use super::{formats, ip, meta, resources};
use crate::go_format::quote;

const TAINTS: &str = "scheduler.alpha.kubernetes.io/taints";

fn taints(at: At<'_>) {
    let mut seen: HashSet<(&str, &str)> = HashSet::new();
    for taint in at.items() {
        let key = taint.at("key");
        let value = taint.at("value");
        let effect = taint.at("effect");
        meta::label_name(key);
        let errors = formats::label_value(value.text());
        if !errors.is_empty() {
            value.invalid(&errors.join(";"));
        }
        taint_effect(effect);
        let this = (effect.text(), key.text());
        if !seen.insert(this) {
            let rendered = super::internal::rendered(taint.value, "core/v1.Taint");
            taint.duplicate_detail(&rendered, "taints must be unique by key and effect pair");
            continue;
        }
    }
}

fn annotations(metadata: At<'_>) {
    let annotation = metadata.at("annotations").at(TAINTS);
    if annotation.is_empty() {
        return;
    }
    if let Err(error) = serde_json::from_str::<Vec<Value>>(annotation.text()) {
        metadata.at("annotations").invalid_as(TAINTS, &error.to_string());
    }
}

fn status(node: At<'_>) {
    for kind in ["capacity", "allocatable"] {
        for (name, amount) in node.at("status").at(kind).entries() {
            resources::quantity_value(amount.under(node.at("status").at(kind), name), name);
        }
    }
}

fn features(at: At<'_>) {
    let list: Vec<At<'_>> = at.items().collect();
    for (index, feature) in list.iter().enumerate() {
        let text = feature.text();
        let rendered = quote(feature.text());
        let is_name = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let is_ok = text.starts_with(|c: char| c.is_ascii_uppercase())
            && text.split('/').all(is_name)
            && text.split('/').all(|part| part.starts_with(|c: char| c.is_ascii_alphabetic()));
        if text.len() > 253 {
            feature.invalid(&format!("invalid feature name {rendered}: must be no more than 253 characters"));
        } else if !is_ok {
            feature.invalid(&format!("invalid feature name {rendered}: must start with an UpperCamelCase segment, with subsequent segments separated by '/' (e.g., MyFeature or MyFeature/mySubFeature), and contain only alphanumeric characters and slashes"));
        }
        if let Some(next) = list.get(index + 1) {
            if next.text() == text {
                next.duplicate();
            } else if next.text() < text {
                next.invalid("list must be sorted alphabetically");
            }
        }
    }
}

pub fn create(node: At<'_>) {
    let metadata = node.at("metadata");
    let spec = node.at("spec");
    meta::create(metadata, false, formats::dns_subdomain);
    annotations(metadata);
    taints(spec.at("taints").under(metadata, "taints"));
    status(node);
    let swap = node.at("status").at("nodeInfo").at("swap").at("capacity");
    if swap.is_set() {
        swap.under(metadata.at_unchecked("nodeSwapStatus"), "capacity").positive();
    }
    features(node.at("status").at("declaredFeatures"));
    let networks = spec.at("podCIDRs");
    for network in networks.items() {
        ip::legacy_cidr(network, network.text(), &HashSet::new());
    }
    let addresses = || networks.texts().map(|text| text.split('/').next().unwrap_or(""));
    if networks.len() > 1 && (networks.len() > 2 || !ip::is_dual_stack(addresses())) {
        networks.invalid("may specify no more than one CIDR for each IP family");
    }
}

pub fn update(node: At<'_>, old: At<'_>) {
    let metadata = node.at("metadata");
    let spec = node.at("spec");
    let before = old.at("spec");
    meta::update(metadata, old.at("metadata"));
    annotations(metadata);
    status(node);
    features(node.at("status").at("declaredFeatures"));
    let mut seen: HashSet<&Value> = HashSet::new();
    for address in node.at("status").at("addresses").items() {
        if !seen.insert(address.value) {
            address.duplicate_text(&super::internal::rendered(address.value, "core/v1.NodeAddress"));
        }
    }
    let networks = (spec.at("podCIDRs"), before.at("podCIDRs"));
    const DETAIL: &str = "node updates may not change podCIDR except from \"\" to valid";
    if !networks.1.is_empty() {
        if networks.0.len() == networks.1.len() {
            for _ in networks.0.texts().zip(networks.1.texts()).filter(|(new, old)| new != old) {
                networks.0.forbidden(DETAIL);
            }
        } else {
            networks.0.forbidden(DETAIL);
        }
    }
    let provider = spec.at("providerID");
    if !before.at("providerID").is_empty() && before.at("providerID").text() != provider.text() {
        provider.forbidden("node updates may not change providerID except from \"\" to valid");
    }
    taints(spec.at("taints").under(metadata, "taints"));
    if spec.at("externalID").text() != before.at("externalID").text() {
        spec.at("externalID").forbidden("may not be updated");
    }
}

pub fn namespace(namespace: At<'_>) {
    meta::create(namespace.at("metadata"), false, formats::dns_label);
    let finalizers = namespace.at("spec").at("finalizers");
    for finalizer in finalizers.items() {
        let at = finalizers.with(finalizer.value);
        at.check_format(formats::qualified_name);
        meta::standard_finalizer(at);
    }
}

pub fn namespace_status_update(namespace: At<'_>, old: At<'_>) {
    meta::update(namespace.at("metadata"), old.at("metadata"));
    let phase = namespace.at("status").at("phase").renamed("Phase");
    if !namespace.at("metadata").at("deletionTimestamp").is_set() {
        if phase.text() != "Active" {
            phase.invalid("may only be 'Active' if `deletionTimestamp` is empty");
        }
    } else if phase.text() != "Terminating" {
        phase.invalid("may only be 'Terminating' if `deletionTimestamp` is not empty");
    }
}

pub fn namespace_finalize(namespace: At<'_>, old: At<'_>) {
    meta::update(namespace.at("metadata"), old.at("metadata"));
    for finalizer in namespace.at("spec").at("finalizers").items() {
        finalizer.check_format(formats::qualified_name);
        meta::standard_finalizer(finalizer);
    }
}

/// Validates the Binding of a pod to a node.
pub fn binding(binding: At<'_>) {
    let target = binding.at("target");
    if !["", "Node"].contains(&target.at("kind").text()) {
        target.at("kind").unsupported(&["Node", "<empty>"]);
    }
    if target.at("name").require() {
        target.at("name").check_format(formats::dns_subdomain);
    }
}
