//! Validation of pod updates.

use std::collections::HashSet;

use serde_json::Value;

use super::{MIRROR, Options, annotations, metadata_and_spec, scheduling};
use crate::ObjectExt;
use crate::go_format::quote;
use crate::validate::at::At;
use crate::validate::{internal, meta};

const MUTABLE_FIELDS: &str = "`spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

pub fn update<'a>(pod: At<'a>, old: At<'a>) {
    let options = Options::of_pod(Some(old.value));
    meta::update(pod.at("metadata"), old.at("metadata"));
    metadata_and_spec(pod, &options);
    annotations_update(pod, old, &options);
    let spec = pod.at("spec");
    let before = old.at("spec");
    for kind in ["containers", "initContainers"] {
        let new = spec.at(kind);
        let old = before.at(kind);
        if new.len() != old.len() {
            return new.forbidden("pod updates may not add or remove containers");
        }
        for container in new.items() {
            container.at("image").require();
            super::container::trimmed_image(container);
        }
    }
    if !active_deadline_update(spec.at("activeDeadlineSeconds"), before.at("activeDeadlineSeconds")) {
        return;
    }
    tolerations_update(spec, before);
    gates_only_removed(spec.at("schedulingGates"), before.at("schedulingGates"));
    if spec.value == before.value {
        return;
    }
    let mut rest = spec.value.clone();
    for kind in ["/containers", "/initContainers"] {
        let Some(containers) = rest.pointer_mut(kind).and_then(Value::as_array_mut) else { continue };
        for (container, old) in containers.iter_mut().zip(before.value.items(kind)) {
            reset_field(container, old, "image");
        }
    }
    for name in ["activeDeadlineSeconds", "schedulingGates", "tolerations"] {
        reset_field(&mut rest, before.value, name);
    }
    if before.at("terminationGracePeriodSeconds").int() < 0 && spec.at("terminationGracePeriodSeconds").int() == 1 {
        reset_field(&mut rest, before.value, "terminationGracePeriodSeconds");
    }
    if !before.at("schedulingGates").is_empty() {
        gated_pod_update(spec, before, &mut rest);
    }
    if rest != *before.value {
        let difference = internal::difference(before.value, &rest, "core/v1.PodSpec");
        spec.forbidden(&format!("pod updates may not change fields other than {MUTABLE_FIELDS}\n{difference}"));
    }
}

/// Resets a field to its old value, so that a later comparison ignores it.
pub fn reset_field(new: &mut Value, old: &Value, name: &str) {
    let Some(fields) = new.as_object_mut() else { return };
    match old.get(name) {
        Some(value) => {
            fields.insert(name.to_owned(), value.clone());
        }
        None => {
            fields.remove(name);
        }
    }
}

/// Rejects adding, changing or removing the AppArmor and mirror pod annotations.
pub fn annotations_update<'a>(pod: At<'a>, old: At<'a>, options: &Options<'_>) {
    const APPARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
    let new = pod.at("metadata").at("annotations");
    let before = old.at("metadata").at("annotations");
    for (key, value) in before.entries() {
        if new.value.get(key) == Some(value.value) {
            continue;
        }
        if key.starts_with(APPARMOR) {
            new.key(key).forbidden("may not remove or update AppArmor annotations");
        }
        if key == MIRROR {
            new.key(key).forbidden("may not remove or update mirror pod annotation");
        }
    }
    for (key, value) in new.entries().filter(|(key, _)| before.value.get(key).is_none()) {
        if key.starts_with(APPARMOR) {
            value.forbidden("may not add AppArmor annotations");
        }
        if key == MIRROR {
            value.forbidden("may not add mirror pod annotation");
        }
    }
    annotations(new, pod.at("spec"), options);
}

/// Checks that `activeDeadlineSeconds` only decreases. Returns false if validation should stop.
fn active_deadline_update(new: At<'_>, old: At<'_>) -> bool {
    if !new.is_set() {
        if old.is_set() {
            new.invalid_as(Value::Null, "must not update from a positive integer to nil value");
        }
        return true;
    }
    let before = new.count();
    new.within(0, i64::from(i32::MAX));
    if new.count() == before && old.is_set() && old.int() < new.int() {
        new.invalid("must be less than or equal to previous value");
    }
    new.count() == before
}

fn tolerations_update(spec: At<'_>, before: At<'_>) {
    let without_seconds = |toleration: &Value| {
        let mut toleration = toleration.clone();
        toleration.as_object_mut().map(|fields| fields.remove("tolerationSeconds"));
        toleration
    };
    let new: HashSet<Value> = spec.value.items("/tolerations").iter().map(without_seconds).collect();
    if !before.value.items("/tolerations").iter().all(|old| new.contains(&without_seconds(old))) {
        let detail = "existing toleration can not be modified except its tolerationSeconds";
        return spec.at("tolerations").forbidden(detail);
    }
    scheduling::tolerations(spec.at("tolerations"));
}

fn gates_only_removed(new: At<'_>, old: At<'_>) {
    let before = old.texts_of("name");
    for name in new.items().map(|gate| gate.at("name")).filter(|name| !before.contains(name.text())) {
        name.forbidden(&format!("only deletion is allowed, but found new scheduling gate '{}'", name.text()));
    }
}

/// Checks that a pod with scheduling gates only narrows its node selector and node affinity.
fn gated_pod_update(spec: At<'_>, before: At<'_>, rest: &mut Value) {
    let new = spec.at("nodeSelector");
    let old = before.at("nodeSelector");
    if new.value != old.value {
        if old.entries().any(|(key, value)| new.value.get(key) != Some(value.value)) {
            let detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
            new.invalid_as(new.value.clone(), detail);
        }
        reset_field(rest, before.value, "nodeSelector");
    }
    let new = spec.at("affinity").at("nodeAffinity");
    let old = before.at("affinity").at("nodeAffinity");
    if new.value == old.value {
        return;
    }
    scheduling::node_affinity_narrowed(new, old.value);
    let mut affinity = rest.get("affinity").cloned().unwrap_or_else(|| Value::Object(serde_json::Map::new()));
    reset_field(&mut affinity, before.at("affinity").value, "nodeAffinity");
    let is_nothing = affinity.as_object().is_some_and(serde_json::Map::is_empty) && !before.at("affinity").is_set();
    if let Some(fields) = rest.as_object_mut() {
        if is_nothing {
            fields.remove("affinity");
        } else {
            fields.insert("affinity".to_owned(), affinity);
        }
    }
}

/// Validates an update of ephemeral containers, which can be added but not changed or removed.
pub fn ephemeral_containers_update<'a>(pod: At<'a>, old: At<'a>) {
    let options = Options::of_pod(Some(old.value));
    meta::update(pod.at("metadata"), old.at("metadata"));
    metadata_and_spec(pod, &options);
    annotations_update(pod, old, &options);
    if old.at("metadata").at("annotations").at(MIRROR).is_set() {
        pod.truncate(0);
        return pod.key("").forbidden("static pods do not support ephemeral containers");
    }
    let list = pod.at("spec").at("ephemeralContainers");
    let by_name = list.by_name();
    for container in old.at("spec").at("ephemeralContainers").items() {
        let name = container.at("name").text();
        match by_name.get(name) {
            None => list.forbidden(&format!("existing ephemeral containers {} may not be removed\n", quote(name))),
            Some(new) if new.value != container.value => {
                let difference = internal::difference(container.value, new.value, "core/v1.EphemeralContainer");
                let name = quote(name);
                list.forbidden(&format!("existing ephemeral containers {name} may not be changed\n{difference}"));
            }
            Some(_) => {}
        }
    }
}
