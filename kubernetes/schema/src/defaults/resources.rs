//! Defaults for resource requests and limits, of containers and at pod level.

use serde_json::{Map, Value, json};

use crate::pod_resources::{JsonPod, PodResourcesOptions, Side, aggregate_containers, is_supported_pod_level_resource};
use crate::quantity::Quantity;

/// Rounds a quantity up to milli precision.
pub(super) fn round(amount: &mut Value) {
    let Value::String(text) = amount else { return };
    // Only these notations can express a finer precision.
    if !text.bytes().any(|byte| matches!(byte, b'n' | b'u' | b'.' | b'e')) {
        return;
    }
    let Ok(quantity) = text.parse::<Quantity>() else { return };
    let thousandths = Quantity::milli(quantity.milli_value());
    if thousandths != quantity && quantity.as_f64().abs() < 1e15 {
        *text = thousandths.to_string();
    }
}

/// Defaults each missing request of a container to its limit.
pub(super) fn request_limits(container: &mut Value) {
    let Some(Value::Object(resources)) = container.get_mut("resources") else { return };
    let Some(Value::Object(limits)) = resources.get("limits") else { return };
    let limits = limits.clone();
    let requests = entry(resources, "requests");
    for (name, limit) in limits {
        requests.entry(name).or_insert(limit);
    }
}

fn entry<'m>(map: &'m mut Map<String, Value>, name: &str) -> &'m mut Map<String, Value> {
    let value = map.entry(name).or_insert_with(|| json!({}));
    if !value.is_object() {
        *value = json!({});
    }
    value.as_object_mut().expect("the value was just set to an object")
}

/// Defaults missing pod-level requests and limits from the containers, if the pod sets any pod-level resources.
pub(super) fn of_pod(spec: &mut Map<String, Value>) {
    let Some(resources) = spec.get("resources").and_then(Value::as_object) else { return };
    let amounts = |part: &str| resources.get(part).and_then(Value::as_object).cloned().unwrap_or_default();
    let mut limits = amounts("limits");
    let mut requests = amounts("requests");
    if limits.is_empty() && requests.is_empty() {
        return;
    }
    let pod = JsonPod::from_spec(spec);
    let options = PodResourcesOptions::default();
    for (name, amount) in aggregate_containers(&pod, Side::Limits, &options) {
        if name.starts_with("hugepages-") && !requests.contains_key(name) {
            limits.entry(name).or_insert_with(|| amount.to_string().into());
        }
    }
    if !limits.is_empty() {
        for (name, amount) in aggregate_containers(&pod, Side::Requests, &options) {
            if name == "cpu" || name == "memory" {
                requests.entry(name).or_insert_with(|| amount.to_string().into());
            }
        }
        for (name, limit) in &limits {
            if is_supported_pod_level_resource(name) {
                requests.entry(name.clone()).or_insert_with(|| limit.clone());
            }
        }
    }
    let resources = entry(spec, "resources");
    for (part, amounts) in [("limits", limits), ("requests", requests)] {
        if !amounts.is_empty() {
            resources.insert(part.to_owned(), Value::Object(amounts));
        }
    }
}
