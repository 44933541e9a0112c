//! In-place resize of the CPU and memory of running containers.

use std::io;

use api_client::Kind;
use api_types::{
    ApiObject, Json, List,
    core::{Container, Pod, PodConditionType, ResourceRequirements, ResourceResizeRestartPolicy},
};
use serde_json::{Value, json};

use super::{plan::StopReason, stop};
use crate::{
    host::Host,
    pod::{
        admission::check_resources,
        cri_config,
        state::{Allocation, ResizeCondition, WorkerState},
    },
    runtime::{
        RpcError,
        observed::{Observed, RuntimeState},
    },
    spec::{self, resources},
};

const RESIZABLE: [&str; 2] = ["cpu", "memory"];

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("attempting to set container {container} memory limit ({limit}) below current usage ({usage})")]
    BelowUsage { container: String, limit: i64, usage: u64 },
    #[error(transparent)]
    Cgroup(#[from] io::Error),
    #[error(transparent)]
    Rpc(#[from] RpcError),
}

/// The allocation at the kubelet's start: what the status reports for a running container, and otherwise the spec.
fn initial_allocation(pod: &Pod) -> Allocation {
    let statuses = || pod.status.container_statuses.iter().chain(&pod.status.init_container_statuses);
    let allocated = |container: &Container| {
        let running = statuses().find(|status| status.name == container.name && status.state.running.is_some());
        let resources = running.and_then(|status| status.resources.as_deref()).unwrap_or(&container.resources);
        (container.name.clone(), resources.clone())
    };
    pod.spec.containers.iter().chain(&pod.spec.init_containers).map(allocated).collect()
}

/// Whether the request or the limit for a resource differs.
fn differs(old: &ResourceRequirements, new: &ResourceRequirements, resource: &str) -> bool {
    let amounts = |of: &ResourceRequirements| [&of.requests, &of.limits].map(|list| resources::amount(list, resource));
    amounts(old) != amounts(new)
}

/// The pod with the allocated instead of the desired resources (upstream's `UpdatePodFromAllocation`).
fn with_allocation(pod: &Pod, allocation: &Allocation) -> Pod {
    let mut pod = pod.clone();
    for container in pod.spec.containers.iter_mut().chain(&mut pod.spec.init_containers) {
        if let Some(resources) = allocation.get(&container.name) {
            container.resources = resources.clone();
        }
    }
    pod
}

/// The `PodResizePending` condition, if the desired resources are infeasible or do not fit beside the other pods.
fn pending(host: &Host, pod: &Pod) -> Option<ResizeCondition> {
    let node = host.cached_node();
    let (reason, message) = if spec::is_static(pod) {
        ("Infeasible", "In-place resize of static-pods is not supported".into())
    } else if let Err(rejection) = check_resources(pod, &node, &[]) {
        ("Infeasible", rejection.message)
    } else {
        ("Deferred", check_resources(pod, &node, &host.admitted.others(pod.uid())).err()?.message)
    };
    Some(ResizeCondition { type_: PodConditionType::PodResizePending, reason, message })
}

/// Records an event whose message ends with upstream's JSON summary of the desired resources.
fn record_event(host: &Host, pod: &Pod, reason: &str, prefix: &str, error: Option<&str>) {
    let list = |containers: &List<Container>| -> Value {
        containers.iter().map(|one| json!({"name": one.name.as_str(), "resources": one.resources.to_json()})).collect()
    };
    let generation = Some(pod.metadata.generation).filter(|generation| *generation != 0);
    let mut summary = json!({"containers": list(&pod.spec.containers), "generation": generation});
    if !pod.spec.init_containers.is_empty() {
        summary["initContainers"] = list(&pod.spec.init_containers);
    }
    if let Some(error) = error {
        summary["error"] = error.into();
    }
    let kind = if error.is_some() { Kind::Warning } else { Kind::Normal };
    host.events.record(pod, kind, reason, format!("{prefix}: {summary}"));
}

/// Resizes the pod if that is needed and possible. Returns the pod with the resources that it has afterwards.
pub async fn sync(host: &Host, pod: Pod, observed: &Observed, state: &mut WorkerState) -> Pod {
    if pod.is_deleted() || pod.is_terminal() {
        return pod;
    }
    let allocation = state.allocated.get_or_insert_with(|| initial_allocation(&pod));
    let is_changed = |container: &&Container| {
        let old = allocation.get(&container.name);
        old.is_none_or(|old| RESIZABLE.iter().any(|resource| differs(old, &container.resources, resource)))
    };
    let changed: Vec<_> = pod.spec.containers.iter().chain(&pod.spec.init_containers).filter(is_changed).collect();
    if changed.is_empty() {
        state.resize = None;
        return pod;
    }
    let allocated = with_allocation(&pod, allocation);
    let set_condition = |state: &mut WorkerState, condition: ResizeCondition, prefix: &str| {
        if state.resize.as_ref() != Some(&condition) {
            record_event(host, &pod, &format!("Resize{}", condition.reason), prefix, Some(&condition.message));
            state.resize = Some(condition);
        }
    };
    if let Some(condition) = pending(host, &pod) {
        let prefix = format!("Pod resize {}", condition.reason);
        set_condition(state, condition, &prefix);
        return allocated;
    }
    let in_progress = PodConditionType::PodResizeInProgress;
    if state.resize.as_ref().is_none_or(|condition| condition.type_ != in_progress) {
        record_event(host, &pod, "ResizeStarted", "Pod resize started", None);
    }
    if let Err(error) = actuate(host, &pod, &allocated, &changed, observed, state).await {
        let condition = ResizeCondition { type_: in_progress, reason: "Error", message: error.to_string() };
        set_condition(state, condition, "Pod resize error");
        return allocated;
    }
    let resized = changed.iter().map(|container| (container.name.clone(), container.resources.clone()));
    state.allocated.get_or_insert_default().extend(resized);
    state.resize = None;
    host.admitted.insert(&pod);
    host.update_qos_cgroups();
    record_event(host, &pod, "ResizeCompleted", "Pod resize completed", None);
    pod
}

/// Applies the new resources of the `changed` containers to the cgroups and the runtime.
async fn actuate(
    host: &Host,
    pod: &Pod,
    allocated: &Pod,
    changed: &[&Container],
    observed: &Observed,
    state: &mut WorkerState,
) -> Result<(), Error> {
    let running =
        |container: &Container| observed.latest(&container.name).filter(|latest| latest.state == RuntimeState::Running);
    let pod_cgroup = host.cgroups.pod_path(pod);
    for container in changed {
        // A limit below the usage would cause an OOM kill.
        let cgroup = running(container).and_then(|latest| host.cgroups.container_path(&pod_cgroup, &latest.id));
        let usage = cgroup.and_then(|cgroup| host.cgroups.usage(&cgroup).ok()).map_or(0, |usage| usage.memory);
        let limit = resources::amount(&container.resources.limits, "memory").unwrap_or(0);
        if limit > 0 && i64::try_from(usage).unwrap_or(i64::MAX) > limit {
            return Err(Error::BelowUsage { container: container.name.to_string(), limit, usage });
        }
    }
    let (old, new) = (resources::cgroup_limits(allocated), resources::cgroup_limits(pod));
    // The pod's limits must never be lower than those of its containers.
    host.cgroups.set_limits(pod, &old.widest(&new))?;
    for container in changed {
        let Some(latest) = running(container) else { continue };
        let name = container.name.as_str();
        let result = if spec::container(allocated, name)
            .is_some_and(|(_, old)| needs_restart(container, &old.resources))
        {
            state.replaced.insert(latest.id.clone());
            let message = format!("Container {name} resize requires restart");
            stop::container(host, pod, &latest.id, name, observed.pod_address(), &message, StopReason::Changed).await
        } else {
            host.runtime.update_resources(&latest.id, cri_config::resources::on_node(host, pod, container)).await
        };
        result.map_err(RpcError)?;
    }
    Ok(host.cgroups.set_limits(pod, &new)?)
}

/// Whether the container's `resizePolicy` demands a restart for the change from `old`.
fn needs_restart(container: &Container, old: &ResourceRequirements) -> bool {
    container.resize_policy.iter().any(|policy| {
        policy.restart_policy == ResourceResizeRestartPolicy::RestartContainer
            && RESIZABLE.contains(&policy.resource_name.as_str())
            && differs(old, &container.resources, &policy.resource_name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::fixture;

    #[test]
    fn the_allocation_of_a_running_container_comes_from_its_status() {
        let json = |cpu: &str| json!({"requests": {"cpu": cpu}});
        let resources = |cpu: &str| fixture::<ResourceRequirements>(json(cpu));
        let mut pod: Pod = fixture(json!({
            "spec": {"containers": [{"name": "a", "resources": json("2")}, {"name": "b", "resources": json("1")}]},
            "status": {"containerStatuses": [{"name": "a", "state": {"running": {}}, "resources": json("1000m")}]},
        }));
        let allocation = initial_allocation(&pod);
        assert_eq!((&allocation["a"], &allocation["b"]), (&resources("1000m"), &resources("1")));
        assert_eq!(with_allocation(&pod, &allocation).spec.containers[0].resources, resources("1000m"));

        let container = &mut pod.spec.containers[0];
        assert!(!needs_restart(container, &resources("1")));
        container.resize_policy = fixture(json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]));
        assert!(needs_restart(container, &resources("1")) && !needs_restart(container, &resources("2000m")));
    }
}
