//! Validation of in-place pod resize, through the `resize` subresource.

use serde_json::{Map, Value};

use super::update::reset_field;
use super::{MIRROR, Options, metadata_and_spec};
use crate::ObjectExt;
use crate::validate::at::At;
use crate::validate::{meta, qos};

const ONLY_COMPUTE: &str = "only cpu and memory resources are mutable";

pub fn resize<'a>(pod: At<'a>, old: At<'a>) {
    let options = Options::of_pod(Some(old.value));
    meta::update(pod.at("metadata"), old.at("metadata"));
    metadata_and_spec(pod, &options);
    let spec = pod.at("spec");
    let before = old.at("spec");
    let refuse = |detail: &str| {
        pod.truncate(0);
        pod.key("").forbidden(detail);
    };
    if old.at("metadata").at("annotations").at(MIRROR).is_set() {
        return refuse("static pods cannot be resized");
    }
    if before.at("os").at("name").text() == "windows" {
        return refuse("windows pods cannot be resized");
    }
    if qos::of_pod(old.value) != qos::of_pod(pod.value) {
        let class = pod.at("status").at("qosClass").text();
        spec.invalid_as(class, "Pod QOS Class may not change as a result of resizing");
    }
    let statuses = old.value.items("/status/containerStatuses");
    let running = statuses.iter().find(|status| status.pointer("/state/running").is_some());
    if running.is_some_and(|status| status.get("resources").is_none()) {
        spec.forbidden("Pod running on node without support for resize");
    }
    let mut rest = spec.value.clone();
    pod_level(spec, before, &mut rest);
    if !old.value.items("/status/nodeAllocatableResourceClaimStatuses").is_empty() {
        spec.forbidden("pods with node allocatable resource claims cannot be resized");
    }
    if !same_containers(spec, before) {
        return;
    }
    for kind in ["initContainers", "containers"] {
        for (new, old) in spec.at(kind).items().zip(before.at(kind).items()) {
            not_removed(new.at("resources"), old.at("resources"), "resource");
        }
    }
    for kind in ["containers", "initContainers"] {
        let Some(containers) = rest.get_mut(kind).and_then(Value::as_array_mut) else { continue };
        let places = spec.at(kind).items().zip(before.at(kind).items());
        for (container, (new, old)) in containers.iter_mut().zip(places) {
            let is_changed = container != old.value;
            let resources = container.get("resources").cloned().unwrap_or_default();
            let kept = reset_cpu_and_memory(&resources, old.at("resources").value);
            container["resources"] = kept;
            if container != old.value {
                if kind == "containers" {
                    spec.forbidden(ONLY_COMPUTE);
                } else {
                    new.forbidden("only cpu and memory resources for init or sidecar containers are mutable");
                }
            }
            let restarts = new.at("resizePolicy").items().any(|at| at.at("restartPolicy").text() == "RestartContainer");
            if kind == "initContainers" && is_changed && restarts && new.at("restartPolicy").text() != "Always" {
                let detail = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
                new.forbidden(detail);
            }
        }
    }
    if pod.count() == 0 && rest != *before.value {
        spec.forbidden(ONLY_COMPUTE);
    }
}

/// Returns the new resources with CPU and memory reset to their old values.
fn reset_cpu_and_memory(new: &Value, old: &Value) -> Value {
    let mut kept = Map::new();
    for kind in ["limits", "requests"] {
        let mut amounts = new.get(kind).cloned().unwrap_or_else(|| Value::Object(Map::new()));
        let nothing = Value::Object(Map::new());
        let before = old.get(kind).unwrap_or(&nothing);
        reset_field(&mut amounts, before, "cpu");
        reset_field(&mut amounts, before, "memory");
        if amounts.as_object().is_some_and(|amounts| !amounts.is_empty()) {
            kept.insert(kind.to_owned(), amounts);
        }
    }
    // As upstream, the result omits `claims`.
    Value::Object(kept)
}

fn not_removed(new: At<'_>, old: At<'_>, what: &str) {
    for kind in ["requests", "limits"] {
        let is_removed = old.at(kind).entries().any(|(name, _)| new.at(kind).value.get(name).is_none());
        if is_removed {
            new.at(kind).forbidden(&format!("{what} {kind} cannot be removed"));
        }
    }
}

fn pod_level(spec: At<'_>, before: At<'_>, rest: &mut Value) {
    let new = spec.at("resources");
    let old = before.at("resources");
    if !new.is_set() && !old.is_set() {
        return;
    }
    if !new.is_set() {
        return new.forbidden("pod-level resources cannot be removed");
    }
    not_removed(new, old, "pod-level resource");
    let kept = reset_cpu_and_memory(new.value, old.value);
    let has_kept = kept.as_object().is_some_and(|kept| !kept.is_empty());
    if (has_kept || old.is_set()) && kept != *old.value {
        spec.forbidden("only cpu and memory resources are mutable at pod-level");
    }
    reset_field(rest, before.value, "resources");
}

fn same_containers(spec: At<'_>, before: At<'_>) -> bool {
    let count = spec.count();
    for kind in ["containers", "initContainers"] {
        let new = spec.at(kind);
        let old = before.at(kind);
        if new.len() != old.len() {
            new.forbidden(&format!("{kind} may not be added or removed on resize"));
            continue;
        }
        for (new, old) in new.items().zip(old.items()) {
            if new.at("name").text() != old.at("name").text() {
                new.at("name").forbidden(&format!("{kind} may not be renamed or reordered on resize"));
            }
        }
    }
    spec.count() == count
}
