//! The resources that a pod has on this node. During a resize its spec has other values.

use std::collections::HashMap;

use api_types::{
    ResourceList, Str,
    core::{Container, Pod, PodConditionType, ResourceRequirements},
};

use crate::spec::resources::{amount, container_limit};

const RESIZABLE: [&str; 2] = ["cpu", "memory"];

#[derive(Clone, Debug)]
pub struct Allocation {
    /// By container name.
    containers: HashMap<Str, ResourceRequirements>,
    /// What stands for `spec.resources`.
    pod_level: Option<ResourceRequirements>,
}

fn resizable_containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.containers.iter().chain(&pod.spec.init_containers)
}

impl Allocation {
    pub(crate) fn of_spec(pod: &Pod) -> Self {
        Self {
            containers: resizable_containers(pod).map(|one| (one.name.clone(), one.resources.clone())).collect(),
            pod_level: pod.spec.resources.as_deref().cloned(),
        }
    }

    /// The allocation at the kubelet's start: what the status reports for what runs or is being resized, and otherwise
    /// the spec.
    pub fn recover(pod: &Pod) -> Self {
        let mut allocation = Self::of_spec(pod);
        let statuses = pod.status.container_statuses.iter().chain(&pod.status.init_container_statuses);
        for status in statuses.filter(|status| status.state.running.is_some() || may_be_resizing(pod)) {
            if let Some((own, reported)) = allocation.containers.get_mut(&status.name).zip(status.resources.as_deref())
            {
                own.clone_from(reported);
            }
        }
        // Upstream's kubelet reports rounded cgroup values, so the status counts only if a resize is outstanding.
        if let Some((own, reported)) = allocation.pod_level.as_mut().zip(pod.status.resources.as_deref())
            && may_be_resizing(pod)
        {
            recover_list(&mut own.requests, &reported.requests, &pod.spec.overhead);
            recover_list(&mut own.limits, &reported.limits, &pod.spec.overhead);
        }
        allocation
    }

    /// Whether the pod's spec asks for other amounts.
    pub(crate) fn differs_from(&self, pod: &Pod) -> bool {
        let none = ResourceRequirements::default();
        let pod_level = (self.pod_level.as_ref().unwrap_or(&none), pod.spec.resources.as_deref().unwrap_or(&none));
        let containers =
            resizable_containers(pod).map(|one| (self.containers.get(&one.name).unwrap_or(&none), &one.resources));
        let amounts = |of: &ResourceRequirements| {
            RESIZABLE.map(|resource| (amount(&of.requests, resource), amount(&of.limits, resource)))
        };
        containers.chain([pod_level]).any(|(old, new)| amounts(old) != amounts(new))
    }

    /// The pod with the allocated instead of the desired resources (upstream's `UpdatePodFromAllocation`).
    pub(crate) fn apply_to(&self, pod: &Pod) -> Pod {
        let mut pod = pod.clone();
        for container in pod.spec.containers.iter_mut().chain(&mut pod.spec.init_containers) {
            if let Some(resources) = self.containers.get(&container.name) {
                container.resources = resources.clone();
            }
        }
        pod.spec.resources = self.pod_level.clone().map(Into::into);
        pod
    }
}

/// The pod with the resources that its status says it has.
pub fn as_reported(pod: &Pod) -> Pod {
    Allocation::recover(pod).apply_to(pod)
}

fn may_be_resizing(pod: &Pod) -> bool {
    let has = |type_: PodConditionType| pod.status.conditions.find(type_).is_some();
    pod.status.observed_generation < pod.metadata.generation
        || has(PodConditionType::PodResizePending)
        || has(PodConditionType::PodResizeInProgress)
}

/// The status has the pod's totals, which include its overhead.
fn recover_list(own: &mut ResourceList, reported: &ResourceList, overhead: &ResourceList) {
    for resource in RESIZABLE {
        if own.remove(resource).is_some() && reported.contains_key(resource) {
            own.insert(resource, reported.amount(resource) - overhead.amount(resource));
        }
    }
}

/// The containers of `new` whose cgroup settings differ from those in `old`, each with the resources that differ. A
/// container without a limit of its own follows the pod-level limit.
pub fn changed_containers<'a>(old: &Pod, new: &'a Pod) -> Vec<(&'a Container, Vec<&'static str>)> {
    let amounts = |pod: &Pod, container: &Container, resource: &str| {
        (amount(&container.resources.requests, resource), container_limit(pod, container, resource))
    };
    let changes = resizable_containers(old).zip(resizable_containers(new)).map(|(before, after)| {
        let differs = |resource: &&str| amounts(old, before, resource) != amounts(new, after, resource);
        (after, RESIZABLE.into_iter().filter(differs).collect::<Vec<_>>())
    });
    changes.filter(|(_, resources)| !resources.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::spec::fixture;

    fn cpu(request: &str) -> Value {
        json!({"requests": {"cpu": request}})
    }

    #[test]
    fn the_allocation_of_a_running_container_comes_from_its_status() {
        let pod: Pod = fixture(json!({
            "spec": {"containers": [{"name": "a", "resources": cpu("2")}, {"name": "b", "resources": cpu("1")}]},
            "status": {"containerStatuses": [{"name": "a", "state": {"running": {}}, "resources": cpu("1000m")}]},
        }));
        let allocation = Allocation::recover(&pod);
        assert!(allocation.differs_from(&pod) && !Allocation::of_spec(&pod).differs_from(&pod));
        let allocated = allocation.apply_to(&pod);
        assert!(allocated.spec.containers.iter().all(|one| amount(&one.resources.requests, "cpu") == Some(1000)));
    }

    #[test]
    fn the_pod_level_status_counts_only_during_a_resize() {
        let recovered = |generation: i64| {
            let pod: Pod = fixture(json!({
                "metadata": {"generation": generation},
                "spec": {
                    "containers": [{"name": "a"}],
                    "overhead": {"cpu": "100m"},
                    "resources": {"requests": {"cpu": "2"}, "limits": {"cpu": "3"}},
                },
                "status": {
                    "observedGeneration": 1,
                    "resources": cpu("1100m"),
                    "containerStatuses": [{"name": "a", "state": {"running": {}}}],
                },
            }));
            let resources = Allocation::recover(&pod).pod_level.unwrap();
            (amount(&resources.requests, "cpu"), amount(&resources.limits, "cpu"))
        };
        assert_eq!([recovered(1), recovered(2)], [(Some(2000), Some(3000)), (Some(1000), None)]);
    }

    #[test]
    fn a_pod_level_limit_changes_the_containers_without_their_own() {
        let pod = |memory: &str| -> Pod {
            let containers = json!([{"name": "a"}, {"name": "b", "resources": {"limits": {"memory": "1Mi"}}}]);
            fixture(json!({"spec": {"containers": containers, "resources": {"limits": {"memory": memory}}}}))
        };
        let old = pod("2Mi");
        let new = pod("3Mi");
        assert!(Allocation::of_spec(&old).differs_from(&new));
        assert_eq!(changed_containers(&old, &new), [(&new.spec.containers[0], vec!["memory"])]);
    }

    #[test]
    fn a_container_in_backoff_does_not_get_its_deferred_resize() {
        let pod: Pod = fixture(json!({
            "spec": {"containers": [{"name": "a", "resources": cpu("2")}]},
            "status": {
                "conditions": [{"type": "PodResizePending", "status": "True"}],
                "containerStatuses": [{"name": "a", "state": {"waiting": {}}, "resources": cpu("1")}],
            },
        }));
        assert!(Allocation::recover(&pod).differs_from(&pod));
    }
}
