//! A pod's API status. [`generate`] computes it from the runtime's state (upstream's `generateAPIPodStatus`), the
//! [`Monitor`] keeps it current, and the [`StatusWriter`] sends it to the API server.

mod conditions;
mod container;
mod device_health;
mod monitor;
mod patch;
mod phase;
mod terminate;
mod writer;

use std::collections::HashMap;

use api_types::{
    ApiObject, Ip,
    core::{
        Container, ContainerStatus, HostIP, Pod, PodConditionType, PodIP, PodPhase, PodStatus, ResourceRequirements,
    },
    rules::PodResourcesOptions,
};

pub use monitor::{Monitor, StepStart};
pub use writer::StatusWriter;

use super::state::WorkerState;
use crate::{
    runtime::observed::{Observed, RuntimeContainer},
    spec::resources::enforced_limit,
    time::Time,
};

/// The kubelet's part of the status. The conditions and fields of other components are not in it.
pub fn generate(pod: &Pod, observed: &Observed, state: &WorkerState, node_ips: &[String], now: Time) -> PodStatus {
    let old = &pod.status;
    let base = PodStatus {
        observed_generation: pod.metadata.generation,
        qos_class: pod.qos_class(),
        start_time: old.start_time.or(Some(now.api())),
        ..PodStatus::default()
    };
    if let Some(rejection) = state.termination.as_ref().filter(|termination| termination.rejected) {
        let reason = rejection.reason.as_str().into();
        let message = rejection.message.as_str().into();
        return PodStatus { phase: PodPhase::Failed, reason, message, ..base };
    }
    let count = pod.spec.containers.len() + pod.spec.init_containers.len() + pod.spec.ephemeral_containers.len();
    let statuses = |containers: &[Container], old: &[ContainerStatus]| -> Vec<ContainerStatus> {
        let old: HashMap<&str, &ContainerStatus> = old.iter().map(|status| (status.name.as_str(), status)).collect();
        let status =
            |one: &Container| container::status(pod, one, old.get(one.name.as_str()).copied(), observed, state, now);
        containers.iter().map(|one| container::with_short_messages(status(one), count)).collect()
    };
    let mut regular = statuses(&pod.spec.containers, &old.container_statuses);
    let mut init = statuses(&pod.spec.init_containers, &old.init_container_statuses);
    let ephemeral = statuses(&pod.spec.ephemeral_containers, &old.ephemeral_container_statuses);
    regular.sort_by(|one, other| one.name.cmp(&other.name));

    let terminated = !observed.is_alive() && (pod.is_deleted() || state.termination.is_some());
    if terminated {
        terminate::fail_missing_containers(pod, &mut init, &mut regular);
    }
    let is_replaced = |name: &str| observed.latest(name).is_some_and(|latest| state.is_replaced(&latest.id));
    let (mut phase, mut reason, mut message) = match &state.termination {
        // A terminal phase never changes.
        _ if pod.is_terminal() => (old.phase.clone(), old.reason.clone(), old.message.clone()),
        Some(termination) => (PodPhase::Failed, (&termination.reason).into(), (&termination.message).into()),
        None => (phase::of_pod(pod, &init, &regular, is_replaced, terminated), old.reason.clone(), old.message.clone()),
    };
    let host_ips = ips(node_ips);
    let pod_ips = pod_ips(pod, &phase, observed, node_ips);
    let mut conditions = conditions::generate(pod, &phase, &init, &regular, observed, state, now);
    // Controllers replace a pod as soon as its phase is terminal, and the two must not write to one volume together.
    // So the phase waits for the containers to stop, while the pod is already not ready. A termination may have
    // interrupted a container's start, and then only the stop of the sandbox makes sure that nothing runs.
    let stopping = match state.termination {
        Some(_) => observed.is_alive(),
        None => observed.containers.iter().any(RuntimeContainer::may_run),
    };
    // A terminal phase also frees the pod's claims, whose devices must be unprepared before another pod gets them.
    if (stopping || state.has_prepared_claims) && phase.is_terminal() && !pod.is_terminal() {
        phase = if old.phase == PodPhase::Running { PodPhase::Running } else { PodPhase::Pending };
        (reason, message) = (old.reason.clone(), old.message.clone());
        conditions.retain(|condition| condition.type_ != PodConditionType::DisruptionTarget);
    }
    let resources = pod_resources(pod);
    PodStatus {
        phase,
        reason,
        message,
        conditions: conditions.into(),
        host_ip: host_ips.first().cloned().unwrap_or_default(),
        host_ips: host_ips.into_iter().map(|ip| HostIP { ip, ..HostIP::default() }).collect(),
        pod_ip: pod_ips.first().cloned().unwrap_or_default(),
        pod_ips: pod_ips.into_iter().map(|ip| PodIP { ip, ..PodIP::default() }).collect(),
        container_statuses: regular.into(),
        init_container_statuses: init.into(),
        ephemeral_container_statuses: ephemeral.into(),
        allocated_resources: resources.requests.clone(),
        resources: Some(resources.into()),
        ..base
    }
}

/// The pod's totals. It has a CPU or memory limit only if its cgroup does.
fn pod_resources(pod: &Pod) -> ResourceRequirements {
    let options = PodResourcesOptions::default();
    let mut limits = pod.limits(&options);
    limits.retain(|name, _| !matches!(name.as_str(), "cpu" | "memory") || enforced_limit(pod, name) > 0);
    ResourceRequirements { requests: pod.requests(&options), limits, ..ResourceRequirements::default() }
}

fn ips(addresses: &[String]) -> Vec<Ip> {
    addresses.iter().map(|address| address.as_str().into()).collect()
}

/// A terminating or terminal pod keeps its last addresses.
fn pod_ips(pod: &Pod, phase: &PodPhase, observed: &Observed, node_ips: &[String]) -> Vec<Ip> {
    if pod.spec.host_network {
        return ips(node_ips);
    }
    let current = observed.sandboxes.first().map_or(&[][..], |sandbox| &sandbox.addresses);
    if current.is_empty() && (pod.is_deleted() || phase.is_terminal()) {
        return pod.status.pod_ips.iter().map(|entry| entry.ip.clone()).collect();
    }
    ips(current)
}
