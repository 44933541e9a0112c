//! Defaults for resource requests and limits, of containers and at pod level.

use serde_json::{Map, Value, json};

use crate::object::Object;
use crate::pod_resources::{
    JsonPod, PodResources, PodResourcesOptions, QosClass, Side, aggregate_containers, is_supported_pod_level_resource,
    quantity,
};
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

/// Defaults the missing requests and limits in a pod's `spec.resources` from its containers, if it has any.
///
/// This is not part of [`apply`](super::apply), because it must see the containers that admission adds.
pub fn pod_level_resources(pod: &mut Object) {
    change_pod_level(pod, |pod, amounts| {
        amounts.default_huge_page_limits(pod);
        amounts.default_requests(pod);
        amounts.default_limits(pod);
    });
}

/// Gives a static pod the `spec.resources` and the QoS class that Kubernetes 1.36 did. Both are computed at each start
/// of the kubelet, and other values would move a running pod to another cgroup.
pub fn static_pod_resources(pod: &mut Object) {
    if pod["spec"]["resources"].is_object() && PodLevel::of(pod).is_empty() {
        pod["status"]["qosClass"] = QosClass::BestEffort.as_str().into();
    }
    change_pod_level(pod, |pod, amounts| {
        amounts.default_huge_page_limits(pod);
        if !amounts.limits.is_empty() {
            amounts.default_requests(pod);
        }
    });
}

fn change_pod_level(pod: &mut Object, change: impl FnOnce(&JsonPod<'_>, &mut PodLevel)) {
    let mut amounts = PodLevel::of(pod);
    if amounts.is_empty() {
        return;
    }
    change(&JsonPod::new(pod), &mut amounts);
    for (side, amounts) in [("limits", amounts.limits), ("requests", amounts.requests)] {
        if !amounts.is_empty() {
            pod["spec"]["resources"][side] = Value::Object(amounts);
        }
    }
}

/// The content of `spec.resources`.
struct PodLevel {
    requests: Map<String, Value>,
    limits: Map<String, Value>,
}

impl PodLevel {
    fn of(pod: &Object) -> Self {
        let amounts = |side: &str| pod["spec"]["resources"][side].as_object().cloned().unwrap_or_default();
        Self { requests: amounts("requests"), limits: amounts("limits") }
    }

    fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.limits.is_empty()
    }

    fn default_huge_page_limits(&mut self, pod: &JsonPod<'_>) {
        for (name, amount) in aggregate_containers(pod, Side::Limits, &PodResourcesOptions::default()) {
            if name.starts_with("hugepages-") && !self.requests.contains_key(name) {
                self.limits.entry(name).or_insert_with(|| amount.to_string().into());
            }
        }
    }

    /// A request defaults to that of the containers, or else to the pod's limit.
    fn default_requests(&mut self, pod: &JsonPod<'_>) {
        for (name, amount) in aggregate_containers(pod, Side::Requests, &PodResourcesOptions::default()) {
            if name == "cpu" || name == "memory" {
                self.requests.entry(name).or_insert_with(|| amount.to_string().into());
            }
        }
        for (name, limit) in &self.limits {
            if is_supported_pod_level_resource(name) {
                self.requests.entry(name.clone()).or_insert_with(|| limit.clone());
            }
        }
    }

    /// A limit defaults to that of the containers if each of them has one. It is at least the pod's request.
    fn default_limits(&mut self, pod: &JsonPod<'_>) {
        for (name, amount) in aggregate_containers(pod, Side::Limits, &PodResourcesOptions::default()) {
            let Some(request) = self.requests.get(name).filter(|_| is_supported_pod_level_resource(name)) else {
                continue;
            };
            if pod.containers(Side::Limits).all(|container| container.resources.contains_key(name)) {
                self.limits.entry(name).or_insert_with(|| quantity(request).max(amount).to_string().into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaulted(default: fn(&mut Object), pod_level: &Value, containers: &[Value]) -> Value {
        let containers: Vec<Value> = containers.iter().map(|resources| json!({"resources": resources})).collect();
        let mut pod = json!({"spec": {"resources": pod_level, "containers": containers}});
        default(&mut pod);
        pod
    }

    fn limited() -> Value {
        json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "2", "memory": "1Gi"}})
    }

    #[test]
    fn a_pod_level_limit_defaults_only_if_every_container_has_one() {
        let without_memory = json!({"limits": {"cpu": "1"}});
        for (request, other, limits) in [
            ("2", limited(), json!({"cpu": "4", "memory": "2Gi"})),
            ("5", limited(), json!({"cpu": "5", "memory": "2Gi"})),
            ("2", without_memory, json!({"cpu": "3"})),
            ("2", json!({}), Value::Null),
        ] {
            let pod = defaulted(pod_level_resources, &json!({"requests": {"cpu": request}}), &[limited(), other]);
            assert_eq!(pod["spec"]["resources"]["limits"], limits);
            assert!(pod["spec"]["resources"]["requests"]["memory"].is_string());
        }
    }

    #[test]
    fn empty_pod_level_resources_get_no_defaults() {
        assert_eq!(defaulted(pod_level_resources, &json!({}), &[limited()])["spec"]["resources"], json!({}));
    }

    #[test]
    fn a_static_pod_keeps_the_resources_and_the_class_of_earlier_releases() {
        let requests = json!({"requests": {"cpu": "2"}});
        assert_eq!(defaulted(static_pod_resources, &requests, &[limited()])["spec"]["resources"], requests);
        let pod = defaulted(static_pod_resources, &json!({"limits": {"cpu": "2"}}), &[limited()]);
        let expected = json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "2"}});
        assert_eq!(pod["spec"]["resources"], expected);
        assert_eq!(defaulted(static_pod_resources, &json!({}), &[limited()])["status"]["qosClass"], "BestEffort");
    }
}
