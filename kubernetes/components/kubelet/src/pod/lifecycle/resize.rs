//! In-place resize of the CPU and memory of a pod and its running containers.

use std::{collections::HashSet, io, sync::Arc};

use api_client::Kind;
use api_types::{
    ApiObject, Json, List,
    core::{Container, Pod, PodConditionType, ResourceResizeRestartPolicy},
};
use serde_json::{Value, json};

use super::{plan::StopReason, stop};
use crate::{
    host::Host,
    pod::{
        admission::check_resources,
        allocation::{Allocation, as_reported, changed_containers},
        cri_config,
        state::{ResizeCondition, WorkerState},
    },
    runtime::{
        RpcError,
        observed::{Observed, RuntimeState},
    },
    spec::{self, resources},
    volume::gate,
};

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("attempting to set {subject} memory limit ({limit}) below current usage ({usage})")]
    BelowUsage { subject: String, limit: i64, usage: u64 },
    #[error(transparent)]
    Cgroup(#[from] io::Error),
    #[error(transparent)]
    Rpc(#[from] RpcError),
}

/// The `PodResizePending` condition, if the desired resources are infeasible or do not fit beside the other pods.
fn pending(host: &Host, pod: &Pod, allocated: &Pod) -> Option<ResizeCondition> {
    let node = host.devices.without_devices(&host.cached_node(), pod);
    let (reason, message) = if spec::is_static(pod) {
        ("Infeasible", "In-place resize of static-pods is not supported".into())
    } else if let Some(message) = host.devices.refuses_resize(allocated, pod) {
        ("Infeasible", message)
    } else if let Err(rejection) = check_resources(pod, &node, &[]) {
        ("Infeasible", rejection.message)
    } else {
        let bound = host.pods.list("");
        let fits = |pod: &Pod, admitted: &[Arc<Pod>]| check_resources(pod, &node, &neighbours(pod, admitted, &bound));
        let rejection = host.admitted.admit_resize(pod, fits).err()?;
        ("Deferred", rejection.message)
    };
    if reason == "Infeasible" {
        leave_queue(host, pod);
    }
    Some(ResizeCondition { type_: PodConditionType::PodResizePending, reason, message })
}

/// The pods that hold resources beside `pod`. After the kubelet's start, that includes those of the `bound` pods that
/// an earlier kubelet has admitted, and that no worker has taken over yet.
fn neighbours(pod: &Pod, admitted: &[Arc<Pod>], bound: &[Arc<Pod>]) -> Vec<Arc<Pod>> {
    // A mirror pod has the name of its static pod, but not its uid.
    let counted: HashSet<_> =
        admitted.iter().map(|one| &**one).chain([pod]).map(|one| (one.namespace(), one.name())).collect();
    let started = bound.iter().filter(|one| one.status.start_time.is_some() && !one.is_terminal());
    let missing = started.filter(|one| !counted.contains(&(one.namespace(), one.name())));
    missing.map(|one| Arc::new(as_reported(one))).chain(admitted.iter().cloned()).collect()
}

/// Deferred resizes may fit once the pod's own has been applied or given up.
fn leave_queue(host: &Host, pod: &Pod) {
    for uid in host.admitted.end_resize(pod.uid()) {
        host.waker.wake(&uid);
    }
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
        leave_queue(host, &pod);
        return pod;
    }
    let allocation = state.allocated.get_or_insert_with(|| Allocation::recover(&pod));
    if !allocation.differs_from(&pod) {
        state.resize = None;
        leave_queue(host, &pod);
        return pod;
    }
    let allocated = allocation.apply_to(&pod);
    let set_condition = |state: &mut WorkerState, condition: ResizeCondition, prefix: &str| {
        if state.resize.as_ref() != Some(&condition) {
            record_event(host, &pod, &format!("Resize{}", condition.reason), prefix, Some(&condition.message));
            state.resize = Some(condition);
        }
    };
    if !spec::is_static(&pod) {
        host.pods.synced().await;
    }
    if let Some(condition) = pending(host, &pod, &allocated) {
        let prefix = format!("Pod resize {}", condition.reason);
        set_condition(state, condition, &prefix);
        return allocated;
    }
    let in_progress = PodConditionType::PodResizeInProgress;
    if state.resize.as_ref().is_none_or(|condition| condition.type_ != in_progress) {
        record_event(host, &pod, "ResizeStarted", "Pod resize started", None);
    }
    if let Err(error) = actuate(host, &pod, &allocated, observed, state).await {
        let condition = ResizeCondition { type_: in_progress, reason: "Error", message: error.to_string() };
        set_condition(state, condition, "Pod resize error");
        return allocated;
    }
    state.allocated = Some(Allocation::of_spec(&pod));
    state.resize = None;
    host.admitted.insert(&pod);
    leave_queue(host, &pod);
    host.update_qos_cgroups();
    record_event(host, &pod, "ResizeCompleted", "Pod resize completed", None);
    pod
}

/// Applies the difference between the `allocated` and the desired resources to the cgroups and the runtime.
async fn actuate(
    host: &Host,
    pod: &Pod,
    allocated: &Pod,
    observed: &Observed,
    state: &mut WorkerState,
) -> Result<(), Error> {
    let running: Vec<_> = changed_containers(allocated, pod)
        .into_iter()
        .filter_map(|(container, resources)| {
            let latest = observed.latest(&container.name).filter(|latest| latest.state == RuntimeState::Running)?;
            Some((container, &latest.id, needs_restart(container, &resources)))
        })
        .collect();
    let old = host.cgroups.pod_limits(allocated);
    let new = host.cgroups.pod_limits(pod);
    let pod_cgroup = host.cgroups.pod_path(pod);
    for (container, id, _) in running.iter().filter(|(_, _, restarts)| !restarts) {
        if let Some(cgroup) = host.cgroups.container_path(&pod_cgroup, id) {
            let limit = resources::container_limit(pod, container, "memory");
            check_usage(host, &cgroup, &format!("container {}", container.name), limit)?;
        }
    }
    if new.memory != old.memory {
        check_usage(host, &pod_cgroup, "pod", new.memory.unwrap_or(0))?;
    }
    if let Some(sandbox) = observed.usable_sandbox(pod.spec.host_network) {
        let (resources, overhead) = cri_config::resources::of_sandbox(pod);
        host.runtime.update_sandbox_resources(&sandbox.id, resources, overhead).await.map_err(RpcError)?;
    }
    // The pod's limits must never be lower than those of its containers.
    host.cgroups.set_limits(pod, &old.widest(&new))?;
    for (container, id, restarts) in running {
        let name = container.name.as_str();
        let result = if restarts {
            state.replaced.insert(id.clone());
            let message = format!("Container {name} resize requires restart");
            let _stopping = gate::stop(&pod.metadata.uid).await;
            stop::container(host, pod, id, name, observed.pod_address(), &message, StopReason::Changed).await
        } else {
            host.runtime.update_resources(id, cri_config::resources::for_update(host, pod, container)).await
        };
        result.map_err(RpcError)?;
    }
    Ok(host.cgroups.set_limits(pod, &new)?)
}

/// A memory limit below the usage would cause an OOM kill.
fn check_usage(host: &Host, cgroup: &str, subject: &str, limit: i64) -> Result<(), Error> {
    let usage = host.cgroups.usage(cgroup).map_or(0, |usage| usage.memory);
    if limit > 0 && i64::try_from(usage).unwrap_or(i64::MAX) > limit {
        return Err(Error::BelowUsage { subject: subject.to_owned(), limit, usage });
    }
    Ok(())
}

/// Whether the container's `resizePolicy` demands a restart when these resources change.
fn needs_restart(container: &Container, changed: &[&str]) -> bool {
    container.resize_policy.iter().any(|policy| {
        policy.restart_policy == ResourceResizeRestartPolicy::RestartContainer
            && changed.contains(&policy.resource_name.as_str())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_that_no_worker_has_taken_over_hold_their_resources() {
        let pod =
            |name: &str, status| Arc::new(spec::fixture::<Pod>(json!({"metadata": {"name": name}, "status": status})));
        let started = |name, phase: &str| pod(name, json!({"startTime": "2026-01-01T00:00:00Z", "phase": phase}));
        let mut bound = ["own", "admitted", "earlier"].map(|name| started(name, "Running")).to_vec();
        bound.extend([started("done", "Succeeded"), pod("new", json!({}))]);
        let found = neighbours(&bound[0], &bound[1..2], &bound);
        assert_eq!(found.iter().map(|pod| pod.name()).collect::<Vec<_>>(), ["earlier", "admitted"]);
    }
}
