//! A pod's quality of service class (`pkg/apis/core/v1/helper/qos`).

use super::{PodResources, ResourceList, Side, add, is_supported_pod_level_resource};
use crate::Quantity;

/// Only these resources affect the class.
const QOS_RESOURCES: [&str; 2] = ["cpu", "memory"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QosClass {
    Guaranteed,
    Burstable,
    BestEffort,
}

impl QosClass {
    /// The value of `status.qosClass`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Guaranteed => "Guaranteed",
            Self::Burstable => "Burstable",
            Self::BestEffort => "BestEffort",
        }
    }
}

/// Upstream's `ComputePodQOS`. If `spec.resources` has a request or a limit, the containers are ignored.
/// The pod must have its defaults: a missing request is not taken from the limit here.
pub fn compute_qos_class(pod: &impl PodResources) -> QosClass {
    let (requests, _) = sum(pod, Side::Requests);
    let (limits, has_all_limits) = sum(pod, Side::Limits);
    if requests.is_empty() && limits.is_empty() {
        QosClass::BestEffort
    } else if has_all_limits && requests == limits {
        QosClass::Guaranteed
    } else {
        QosClass::Burstable
    }
}

fn has_pod_level_resources(pod: &impl PodResources) -> bool {
    let lists = [Side::Requests, Side::Limits].into_iter().filter_map(|side| pod.pod_level(side));
    lists.flat_map(ResourceList::into_keys).any(is_supported_pod_level_resource)
}

/// Sums the positive CPU and memory values, and reports whether every list that was summed had both.
fn sum(pod: &impl PodResources, side: Side) -> (ResourceList<'_>, bool) {
    let lists = match pod.pod_level(side).filter(|_| has_pod_level_resources(pod)) {
        Some(list) => vec![list],
        None => pod.containers(side).map(|container| container.resources).collect(),
    };
    let mut sum = ResourceList::new();
    let mut is_complete = true;
    for mut list in lists {
        list.retain(|name, quantity| QOS_RESOURCES.contains(name) && *quantity > Quantity::ZERO);
        is_complete &= list.len() == QOS_RESOURCES.len();
        add(&mut sum, &list);
    }
    (sum, is_complete)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::pod_resources::JsonPod;

    fn class(spec: Value) -> QosClass {
        compute_qos_class(&JsonPod::new(&json!({"spec": spec})))
    }

    fn guaranteed() -> Value {
        json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "1000m", "memory": "1Gi"}})
    }

    #[test]
    fn the_class_depends_on_cpu_and_memory_of_all_containers() {
        for (resources, expected) in [
            (guaranteed(), QosClass::Guaranteed),
            (json!({"limits": {"cpu": "1", "memory": "1Gi"}}), QosClass::Burstable),
            (json!({"requests": {"cpu": "1"}, "limits": {"cpu": "1"}}), QosClass::Burstable),
            (json!({"requests": {"cpu": "0", "ephemeral-storage": "1Gi"}}), QosClass::BestEffort),
        ] {
            assert_eq!(class(json!({"containers": [{"resources": resources}]})), expected, "{resources}");
        }
        let spec = json!({"containers": [{"resources": guaranteed()}], "initContainers": [{}]});
        assert_eq!(class(spec), QosClass::Burstable);
    }

    #[test]
    fn pod_level_resources_override_the_containers() {
        assert_eq!(class(json!({"resources": guaranteed(), "containers": [{}]})), QosClass::Guaranteed);
        let limited = json!({"resources": {"limits": {"cpu": "1"}}, "containers": [{"resources": guaranteed()}]});
        assert_eq!(class(limited), QosClass::Burstable);
    }

    #[test]
    fn empty_pod_level_resources_are_ignored() {
        for resources in [json!({}), json!({"requests": {}}), json!({"limits": {}})] {
            let spec = json!({"resources": resources, "containers": [{"resources": guaranteed()}]});
            assert_eq!(class(spec), QosClass::Guaranteed, "{resources}");
        }
    }
}
