//! Pods: their class of service, and what their subresources may change.

use schema::{Object, ObjectExt, Quantity, time};
use serde_json::{Value, json};

use crate::write::metadata::{copy, put};

pub fn create(pod: &mut Object) {
    pod["status"] = json!({"phase": "Pending", "qosClass": class(pod)});
    if !pod.items("/spec/schedulingGates").is_empty() {
        let condition = json!({
            "type": "PodScheduled", "status": "False", "reason": "SchedulingGated", "lastProbeTime": null,
            "lastTransitionTime": null, "message": "Scheduling is blocked due to non-empty scheduling gates",
        });
        put(pod, "status.conditions", json!([condition]));
    }
    follow_labels(pod);
}

pub fn update(subresource: &str, old: &Object, new: &mut Object) {
    match subresource {
        "status" if new.text("/status/qosClass").is_empty() => copy(old, new, "status.qosClass"),
        "ephemeralcontainers" => {
            let added = new["spec"]["ephemeralContainers"].take();
            only_spec(old, new);
            if !added.is_null() {
                new["spec"]["ephemeralContainers"] = added;
            }
        }
        "resize" => resize(old, new),
        _ => return,
    }
    if old["spec"] != new["spec"] {
        put(new, "metadata.generation", (old.int("/metadata/generation").unwrap_or(0) + 1).into());
    }
}

/// Takes everything back but the object's identity.
fn only_spec(old: &Object, new: &mut Object) {
    for path in
        ["spec", "status", "metadata.labels", "metadata.annotations", "metadata.finalizers", "metadata.ownerReferences"]
    {
        copy(old, new, path);
    }
}

/// Keeps the resources that were sent, and nothing else. Containers that were renamed stay wrong, for validation to say so.
fn resize(old: &Object, new: &mut Object) {
    let names = |pod: &Object, list: &str| -> Vec<String> {
        pod.items(list).iter().map(|container| container.text("/name").to_owned()).collect()
    };
    let lists = ["/spec/containers", "/spec/initContainers"];
    if lists.iter().any(|list| names(old, list) != names(new, list)) {
        return;
    }
    let sent = new["spec"].clone();
    only_spec(old, new);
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
}

/// `Guaranteed` if each container has limits that are its requests, `BestEffort` if none has anything.
fn class(pod: &Object) -> &'static str {
    let own = &pod["spec"]["resources"];
    let containers = pod.items("/spec/containers").iter().chain(pod.items("/spec/initContainers"));
    let all: Vec<&Value> =
        if own.is_object() { vec![own] } else { containers.map(|container| &container["resources"]).collect() };
    let amount = |of: &Value, kind: &str, name: &str| {
        let amount: Quantity = of[kind][name].as_str()?.parse().ok()?;
        (!amount.is_zero()).then_some(amount)
    };
    let names = ["cpu", "memory"];
    let has_any = all.iter().any(|of| {
        names.iter().any(|name| amount(of, "requests", name).is_some() || amount(of, "limits", name).is_some())
    });
    let is_bound = |of: &&Value| {
        names.iter().all(|name| {
            let limit = amount(of, "limits", name);
            limit.is_some() && amount(of, "requests", name).is_none_or(|request| Some(request) == limit)
        })
    };
    match (has_any, all.iter().all(is_bound)) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}

/// Terms that are about pods with the same labels get these labels' values.
fn follow_labels(pod: &mut Object) {
    let labels = pod["metadata"]["labels"].clone();
    let add = |term: &mut Value, keys: &str, operator: &str| {
        let keys: Vec<String> =
            term[keys].as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect();
        for key in keys {
            let Some(value) = labels[&key].as_str() else { continue };
            let mut expressions = term.items("/labelSelector/matchExpressions").to_vec();
            expressions.push(json!({"key": key, "operator": operator, "values": [value]}));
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

/// Sets a condition; its time changes only with its status.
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
    fn the_class_follows_from_the_resources() {
        let of = |resources: Value| class(&json!({"spec": {"containers": [{"resources": resources}]}}));
        let all = json!({"cpu": "1", "memory": "1Gi"});
        assert_eq!(of(Value::Null), "BestEffort");
        assert_eq!(of(json!({"requests": {"cpu": "1"}})), "Burstable");
        assert_eq!(of(json!({"limits": all, "requests": {"cpu": "1000m", "memory": "1024Mi"}})), "Guaranteed");
        assert_eq!(of(json!({"limits": all, "requests": {"cpu": "500m"}})), "Burstable");
    }

    #[test]
    fn a_resize_changes_resources_alone() {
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
}
