//! The LimitRanger plugin: applies the default requests and limits of LimitRanges, then enforces their bounds.

use schema::{
    Object, ObjectExt, Quantity,
    quota::amounts::{self, Amounts, Side},
};
use serde_json::{Value, json};

use super::cluster::Cluster;
use crate::{
    api::{Attributes, Status},
    authentication::aggregate,
};

const ANNOTATION: &str = "kubernetes.io/limit-ranger";

fn applies(attributes: &Attributes) -> bool {
    let is_kind = attributes.group.is_empty()
        && match (attributes.resource.as_str(), attributes.subresource.as_str()) {
            ("pods", "") => attributes.is_create(),
            ("pods", "resize") => attributes.is_update(),
            ("persistentvolumeclaims", "") => attributes.is_create() || attributes.is_update(),
            _ => false,
        };
    is_kind && !attributes.old().is_deleted()
}

pub async fn mutate(cluster: &Cluster, attributes: &mut Attributes) -> Result<(), Status> {
    if attributes.resource == "pods" && applies(attributes) {
        for range in cluster.limit_ranges.list(&attributes.namespace).await {
            let range = range.decode().await;
            set_defaults(&mut attributes.object, &range);
        }
    }
    Ok(())
}

pub async fn validate(cluster: &Cluster, attributes: &Attributes) -> Result<(), Status> {
    if !applies(attributes) {
        return Ok(());
    }
    cluster.limit_ranges.check_readable(&attributes.namespace).await?;
    for range in cluster.limit_ranges.list(&attributes.namespace).await {
        let range = range.decode().await;
        let errors = match attributes.resource.as_str() {
            "pods" => pod_violations(&attributes.object, &range),
            _ => claim_violations(&attributes.object, &range),
        };
        if !errors.is_empty() {
            return Err(attributes.forbidden(&aggregate(&errors)));
        }
    }
    Ok(())
}

/// Sets missing container requests and limits to the defaults, and lists them in an annotation.
fn set_defaults(pod: &mut Object, range: &Object) {
    let defaults = |field: &str| {
        let limits = range.items("/spec/limits").iter().filter(|limit| limit["type"] == "Container");
        let mut all = serde_json::Map::new();
        for values in limits.filter_map(|limit| limit[field].as_object()) {
            all.extend(values.clone());
        }
        all
    };
    let wanted = [("request", "requests", defaults("defaultRequest")), ("limit", "limits", defaults("default"))];
    let mut notes: Vec<String> = Vec::new();
    for (kind, containers) in [("container", "containers"), ("init container", "initContainers")] {
        let Some(containers) = pod["spec"].get_mut(containers).and_then(Value::as_array_mut) else { continue };
        for container in containers {
            let name = container["name"].as_str().unwrap_or("").to_owned();
            for (what, field, defaults) in &wanted {
                let has = |resource: &str| container["resources"][*field].get(resource).is_some();
                let missing: Vec<&String> = defaults.keys().filter(|resource| !has(resource)).collect();
                if missing.is_empty() {
                    continue;
                }
                let names: Vec<&str> = missing.iter().map(|name| name.as_str()).collect();
                notes.push(format!("{} {what} for {kind} {name}", names.join(", ")));
                for place in ["resources", field] {
                    let parent = if place == "resources" { &mut *container } else { &mut container["resources"] };
                    if !parent[place].is_object() {
                        parent[place] = json!({});
                    }
                }
                for resource in missing {
                    container["resources"][*field][resource] = defaults[resource].clone();
                }
            }
        }
    }
    if !notes.is_empty() {
        if !pod["metadata"]["annotations"].is_object() {
            pod["metadata"]["annotations"] = json!({});
        }
        pod["metadata"]["annotations"][ANNOTATION] = format!("LimitRanger plugin set: {}", notes.join("; ")).into();
    }
}

fn pod_violations(pod: &Object, range: &Object) -> Vec<String> {
    let mut errors: Vec<String> = Vec::new();
    for limit in range.items("/spec/limits") {
        match limit.text("/type") {
            "Container" => {
                for container in pod.items("/spec/containers").iter().chain(pod.items("/spec/initContainers")) {
                    let of = |field: &str| amounts::parse(container["resources"][field].as_object());
                    check(limit, &of("requests"), &of("limits"), &mut errors);
                }
            }
            "Pod" => {
                let requests = amounts::of_pod(pod, Side::Requests, false);
                let limits = amounts::of_pod(pod, Side::Limits, false);
                check(limit, &requests, &limits, &mut errors);
            }
            _ => {}
        }
    }
    errors
}

fn claim_violations(claim: &Object, range: &Object) -> Vec<String> {
    let mut errors: Vec<String> = Vec::new();
    let requests = amounts::parse(claim["spec"]["resources"]["requests"].as_object());
    for limit in range.items("/spec/limits").iter().filter(|limit| limit["type"] == "PersistentVolumeClaim") {
        for (resource, min) in amounts::parse(limit["min"].as_object()) {
            errors.extend(check_min(&resource, "PersistentVolumeClaim", min, &requests, &Amounts::new()));
        }
        for (resource, max) in amounts::parse(limit["max"].as_object()) {
            let start = format!("maximum {resource} usage per PersistentVolumeClaim is {max}");
            match requests.get(&resource) {
                None => errors.push(format!("{start}.  No request is specified")),
                Some(request) if *request > max => errors.push(format!("{start}, but request is {request}")),
                Some(_) => {}
            }
        }
    }
    errors
}

fn check(limit: &Value, requests: &Amounts, limits: &Amounts, errors: &mut Vec<String>) {
    let kind = limit.text("/type");
    for (resource, min) in amounts::parse(limit["min"].as_object()) {
        errors.extend(check_min(&resource, kind, min, requests, limits));
    }
    for (resource, max) in amounts::parse(limit["max"].as_object()) {
        let start = format!("maximum {resource} usage per {kind} is {max}");
        match (limits.get(&resource), requests.get(&resource)) {
            (None, _) => errors.push(format!("{start}.  No limit is specified")),
            (Some(limit), _) if *limit > max => errors.push(format!("{start}, but limit is {limit}")),
            (_, Some(request)) if *request > max => errors.push(format!("{start}, but request is {request}")),
            _ => {}
        }
    }
    for (resource, max) in amounts::parse(limit["maxLimitRequestRatio"].as_object()) {
        let start = format!("{resource} max limit to request ratio per {kind} is {max}");
        let positive = |amounts: &Amounts| amounts.get(&resource).copied().filter(|amount| !amount.is_zero());
        match (positive(requests), positive(limits)) {
            (None, _) => errors.push(format!("{start}, but no request is specified or request is 0")),
            (_, None) => errors.push(format!("{start}, but no limit is specified or limit is 0")),
            (Some(request), Some(limit)) => {
                // Dividing whole numbers rounds once, so equal ratios compare as equal.
                let ratio = limit.milli_value() as f64 / request.milli_value() as f64;
                if ratio > max.milli_value() as f64 / 1000.0 {
                    errors.push(format!("{start}, but provided ratio is {ratio:.6}"));
                }
            }
        }
    }
}

fn check_min(resource: &str, kind: &str, min: Quantity, requests: &Amounts, limits: &Amounts) -> Option<String> {
    let start = format!("minimum {resource} usage per {kind} is {min}");
    match (requests.get(resource), limits.get(resource)) {
        (None, _) => Some(format!("{start}.  No request is specified")),
        (Some(request), _) if *request < min => Some(format!("{start}, but request is {request}")),
        (_, Some(limit)) if *limit < min => Some(format!("{start}, but limit is {limit}")),
        _ => None,
    }
}
