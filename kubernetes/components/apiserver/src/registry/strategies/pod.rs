//! The Pod strategy: initial status, QoS class, and what each subresource may change.

use std::{cell::Cell, collections::HashMap};

use schema::{Object, ObjectExt, defaults, time, validate::qos};
use serde_json::{Value, json};

use crate::{
    api::paths::{at, copy, put, remove},
    registry::RequestState,
};

pub fn create(pod: &mut Object, notes: &RequestState) {
    defaults::pod_level_resources(pod);
    // As upstream, a pod that is restored from an export keeps its class.
    let class = match pod.text("/status/qosClass") {
        given @ ("Guaranteed" | "Burstable" | "BestEffort") => given,
        _ => qos::of_pod(pod),
    };
    pod["status"] = json!({"phase": "Pending", "qosClass": class});
    if !pod.items("/spec/schedulingGates").is_empty() {
        let condition = json!({
            "type": "PodScheduled", "status": "False", "reason": "SchedulingGated", "lastProbeTime": null,
            "message": "Scheduling is blocked due to non-empty scheduling gates",
        });
        set_condition(pod, condition);
    }
    merge_label_keys(pod);
    copy_apparmor_annotations(pod, notes);
}

pub fn update(subresource: &str, old: &Object, new: &mut Object) {
    match subresource {
        "status" => return status(old, new),
        "ephemeralcontainers" => {
            let added = new["spec"]["ephemeralContainers"].take();
            reset_to_old(old, new);
            if added.is_null() {
                remove(new, "spec.ephemeralContainers");
            } else {
                new["spec"]["ephemeralContainers"] = added;
            }
        }
        "resize" => resize(old, new),
        _ if at(new, "spec.resources").is_none() && at(old, "spec.resources").is_some() => {
            // The omission alone has already raised the generation.
            for path in ["spec.resources", "metadata.generation"] {
                copy(old, new, path);
            }
        }
        _ => return,
    }
    if old["spec"] != new["spec"] {
        put(new, "metadata.generation", old.int("/metadata/generation").unwrap_or(0).saturating_add(1).into());
    }
}

/// An older client drops the fields that it does not know.
fn keep_if_omitted(old: &Object, new: &mut Object, path: &str) {
    if at(new, path).is_none() {
        copy(old, new, path);
    }
}

/// Resets the spec, the status and the mutable metadata to the old values.
fn reset_to_old(old: &Object, new: &mut Object) {
    for path in
        ["spec", "status", "metadata.labels", "metadata.annotations", "metadata.finalizers", "metadata.ownerReferences"]
    {
        copy(old, new, path);
    }
}

/// Keeps only the new resources and resize policies. Changed container names are left for validation to reject.
fn resize(old: &Object, new: &mut Object) {
    let names = |pod: &Object, list: &str| -> Vec<String> {
        pod.items(list).iter().map(|container| container.text("/name").to_owned()).collect()
    };
    let lists = ["/spec/containers", "/spec/initContainers"];
    if lists.iter().any(|list| names(old, list) != names(new, list)) {
        return;
    }
    let sent = new["spec"].clone();
    reset_to_old(old, new);
    for list in ["containers", "initContainers"] {
        let sent = sent[list].as_array().into_iter().flatten();
        let Some(kept) = new["spec"].get_mut(list).and_then(Value::as_array_mut) else { continue };
        for (container, sent) in kept.iter_mut().zip(sent) {
            for field in ["resources", "resizePolicy"] {
                copy(sent, container, field);
            }
        }
    }
    copy(&sent, &mut new["spec"], "resources");
    keep_if_omitted(old, new, "spec.resources");
    defaults::pod_level_resources(new);
}

/// Preserves `qosClass`, `observedGeneration` and the statuses of resource claims if an older client omits them.
fn status(old: &Object, new: &mut Object) {
    for path in [
        "status.qosClass",
        "status.observedGeneration",
        "status.resourceClaimStatuses",
        "status.extendedResourceClaimStatus",
        "status.nodeAllocatableResourceClaimStatuses",
    ] {
        keep_if_omitted(old, new, path);
    }
    for condition in new.pointer_mut("/status/conditions").and_then(Value::as_array_mut).into_iter().flatten() {
        if condition["observedGeneration"].is_null()
            && let Some(before) = old.condition(condition.text("/type"))
        {
            copy(before, condition, "observedGeneration");
        }
    }
}

/// Copies the deprecated AppArmor annotations to the fields, which are what kubelets read.
fn copy_apparmor_annotations(pod: &mut Object, notes: &RequestState) {
    const PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";
    const FIELD: &str = "securityContext.appArmorProfile";
    let annotations = pod.map("/metadata/annotations").into_iter().flatten();
    let wanted =
        annotations.filter_map(|(key, value)| Some((key.strip_prefix(PREFIX)?.to_owned(), profile(value.text("")))));
    let wanted: HashMap<String, Option<Value>> = wanted.collect();
    if wanted.is_empty() || pod.text("/spec/os/name") == "windows" {
        return;
    }
    let shared = at(&pod["spec"], FIELD).cloned();
    for list in ["/spec/initContainers", "/spec/containers", "/spec/ephemeralContainers"] {
        for container in pod.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            let Some((name, profile)) = wanted.get_key_value(container.text("/name")) else { continue };
            if at(container, FIELD).is_some() || profile.is_some() && *profile == shared {
                continue;
            }
            notes.warn(format!(
                "metadata.annotations[{PREFIX}{name}]: deprecated since v1.30; \
                use the \"appArmorProfile\" field instead"
            ));
            if let Some(profile) = profile {
                put(container, FIELD, profile.clone());
            }
        }
    }
}

fn profile(annotation: &str) -> Option<Value> {
    match annotation {
        "unconfined" => Some(json!({"type": "Unconfined"})),
        "runtime/default" => Some(json!({"type": "RuntimeDefault"})),
        _ => {
            let name = annotation.strip_prefix("localhost/").filter(|name| !name.is_empty() && name.trim() == *name)?;
            Some(json!({"type": "Localhost", "localhostProfile": name}))
        }
    }
}

/// Merges `matchLabelKeys` and `mismatchLabelKeys` into the label selectors, with the pod's label values.
fn merge_label_keys(pod: &mut Object) {
    /// More expressions than this make the pod too large for the store. Adding all could exhaust the memory first.
    const ADDED_MAX: usize = 100_000;
    let labels = pod["metadata"]["labels"].clone();
    let room = Cell::new(ADDED_MAX);
    let add = |term: &mut Value, keys: &str, operator: &str| {
        let keys: Vec<String> =
            term[keys].as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect();
        let expression = |key: &String| {
            // Validation rejects such a label, and copies of it could exhaust the memory.
            let value = labels[key].as_str().filter(|value| value.len() <= 512)?;
            Some(json!({"key": key, "operator": operator, "values": [value]}))
        };
        let mut added: Vec<Value> = keys.iter().filter_map(expression).take(room.get()).collect();
        room.set(room.get() - added.len());
        if !added.is_empty() {
            let mut expressions = term.items("/labelSelector/matchExpressions").to_vec();
            expressions.append(&mut added);
            put(term, "labelSelector.matchExpressions", expressions.into());
        }
    };
    for kind in ["podAffinity", "podAntiAffinity"] {
        for list in
            ["requiredDuringSchedulingIgnoredDuringExecution", "preferredDuringSchedulingIgnoredDuringExecution"]
        {
            let Some(terms) = pod.pointer_mut(&format!("/spec/affinity/{kind}/{list}")).and_then(Value::as_array_mut)
            else {
                continue;
            };
            for term in terms {
                let term = if term["podAffinityTerm"].is_object() { &mut term["podAffinityTerm"] } else { term };
                if term["labelSelector"].is_object() {
                    add(term, "matchLabelKeys", "In");
                    add(term, "mismatchLabelKeys", "NotIn");
                }
            }
        }
    }
    for constraint in
        pod["spec"].get_mut("topologySpreadConstraints").and_then(Value::as_array_mut).into_iter().flatten()
    {
        if constraint["labelSelector"].is_object() {
            add(constraint, "matchLabelKeys", "In");
        }
    }
}

/// Sets a condition. `lastTransitionTime` changes only if the status does.
pub fn set_condition(object: &mut Object, mut condition: Value) {
    let mut conditions = object.items("/status/conditions").to_vec();
    let kind = condition["type"].clone();
    let now = time::format(time::now());
    let before = conditions.iter().find(|known| known["type"] == kind);
    let since = before.filter(|before| before["status"] == condition["status"]);
    condition["lastTransitionTime"] = since.map_or_else(|| now.into(), |since| since["lastTransitionTime"].clone());
    match conditions.iter_mut().find(|known| known["type"] == kind) {
        Some(known) => *known = condition,
        None => conditions.push(condition),
    }
    put(object, "status.conditions", conditions.into());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn qos_class_depends_on_resources() {
        let of = |resources: Value| qos::of_pod(&json!({"spec": {"containers": [{"resources": resources}]}}));
        let all = json!({"cpu": "1", "memory": "1Gi"});
        assert_eq!(of(Value::Null), "BestEffort");
        assert_eq!(of(json!({"requests": {"cpu": "1"}})), "Burstable");
        assert_eq!(of(json!({"limits": all, "requests": {"cpu": "1000m", "memory": "1024Mi"}})), "Guaranteed");
        assert_eq!(of(json!({"limits": all, "requests": {"cpu": "500m"}})), "Burstable");
    }

    #[test]
    fn an_annotation_for_apparmor_becomes_a_field() {
        let annotations = json!({"container.apparmor.security.beta.kubernetes.io/a": "localhost/tight"});
        let mut pod = json!({"metadata": {"annotations": annotations}, "spec": {"containers": [{"name": "a"}]}});
        create(&mut pod, &RequestState::default());
        assert_eq!(pod.text("/spec/containers/0/securityContext/appArmorProfile/localhostProfile"), "tight");
    }

    #[test]
    fn status_update_preserves_omitted_observed_generations() {
        let old = json!({"status": {"observedGeneration": 2, "conditions": [{"type": "A", "observedGeneration": 1}]}});
        let mut new = json!({"status": {"conditions": [{"type": "A"}]}});
        update("status", &old, &mut new);
        assert_eq!(new, old);
    }

    #[test]
    fn resize_changes_only_resources() {
        let old = json!({"metadata": {"generation": 1}, "spec": {"containers": [{"name": "a", "image": "x"}]}});
        let mut new = old.clone();
        new["spec"]["containers"][0] = json!({"name": "a", "image": "y", "resources": {"limits": {"cpu": "1"}}});
        update("resize", &old, &mut new);
        assert_eq!(
            new["spec"],
            json!({"containers": [{"name": "a", "image": "x", "resources": {"limits": {"cpu": "1"}}}]})
        );
        assert_eq!(new["metadata"]["generation"], 2);
    }

    #[test]
    fn status_update_preserves_omitted_claim_statuses() {
        let old = json!({"status": {
            "resourceClaimStatuses": [{"name": "a"}], "extendedResourceClaimStatus": {"resourceClaimName": "b"},
        }});
        let mut new = json!({"status": {}});
        update("status", &old, &mut new);
        assert_eq!(new, old);
    }

    #[test]
    fn pod_level_resources_get_their_defaults_before_the_qos_class() {
        let all = json!({"cpu": "1", "memory": "1Gi"});
        let containers = json!([{"resources": {"requests": all, "limits": all}}]);
        let mut pod = json!({"spec": {"resources": {"requests": {"cpu": "1"}}, "containers": containers}});
        create(&mut pod, &RequestState::default());
        assert_eq!(pod["spec"]["resources"], json!({"requests": all, "limits": all}));
        assert_eq!(pod["status"]["qosClass"], "Guaranteed");
    }

    #[test]
    fn omitted_pod_level_resources_are_preserved() {
        let spec = json!({"resources": {"requests": {"cpu": "1"}}, "containers": [{"name": "a"}]});
        let old = json!({"metadata": {"generation": 1}, "spec": spec});
        for (subresource, generation) in [("", 2), ("resize", 1)] {
            let mut new = json!({"metadata": {"generation": generation}, "spec": {"containers": [{"name": "a"}]}});
            update(subresource, &old, &mut new);
            assert_eq!(new, old, "{subresource}");
        }
    }
}
