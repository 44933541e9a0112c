//! The CPU and memory that a pod requests and is limited to.

use schema::{
    Object, ObjectExt as _,
    pod_resources::{self, ContainerType, JsonPod, PodResources as _, PodResourcesOptions, ResourceList, Side},
};

use crate::usage::Usage;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Reservation {
    pub requests: Usage,
    /// Infinite without a limit, so that one such pod makes a sum unlimited. JSON has null for it.
    pub limits: Usage,
}

impl Reservation {
    /// `None` for a pod that holds nothing of a node: it is not bound yet, or has finished.
    pub fn of(pod: &Object) -> Option<Self> {
        if pod.text("/spec/nodeName").is_empty() || matches!(pod.text("/status/phase"), "Succeeded" | "Failed") {
            return None;
        }
        let pod = JsonPod::new(pod);
        let options = PodResourcesOptions { use_status_resources: true, ..Default::default() };
        let requests = pod_resources::total(&pod, Side::Requests, &options);
        let limits = pod_resources::total(&pod, Side::Limits, &options);
        let limit = |name: &str| if is_limited(&pod, name) { amount(&limits, name) } else { f64::INFINITY };
        Some(Self {
            requests: Usage { cpu: amount(&requests, "cpu"), memory: amount(&requests, "memory") },
            limits: Usage { cpu: limit("cpu"), memory: limit("memory") },
        })
    }
}

/// Whether the pod has a limit of its own, or each container that keeps running has one.
fn is_limited(pod: &JsonPod<'_>, name: &str) -> bool {
    let mut running = pod.containers(Side::Limits).filter(|it| it.container_type != ContainerType::Init);
    pod.pod_level(Side::Limits).is_some_and(|limits| amount(&limits, name) > 0.0)
        || running.all(|container| amount(&container.resources, name) > 0.0)
}

fn amount(list: &ResourceList<'_>, name: &str) -> f64 {
    list.get(name).map_or(0.0, |quantity| quantity.as_f64())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_reserves_while_it_is_on_a_node_and_one_container_can_make_it_unlimited() {
        let containers = json!([
            {"name": "a", "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "2", "memory": "1Ki"}}},
            {"name": "b", "resources": {"requests": {"cpu": "2", "memory": "1Ki"}, "limits": {"memory": "2Ki"}}},
        ]);
        let mut pod = json!({"spec": {"initContainers": [{"name": "init"}], "containers": containers}});
        assert_eq!(Reservation::of(&pod), None);
        pod["spec"]["nodeName"] = "m1".into();
        let Reservation { requests, limits } = Reservation::of(&pod).unwrap();
        assert_eq!(requests, Usage { cpu: 3.0, memory: 1024.0 });
        assert_eq!(json!(limits), json!({"cpu": null, "memory": 3072.0}));
        pod["spec"]["resources"] = json!({"limits": {"cpu": "4"}});
        assert_eq!(Reservation::of(&pod).unwrap().limits, Usage { cpu: 4.0, memory: 3072.0 });
        pod["status"] = json!({"phase": "Succeeded"});
        assert_eq!(Reservation::of(&pod), None);
    }
}
