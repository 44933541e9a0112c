//! The conditions that the kubelet sets on a pod (`pkg/kubelet/status/generate.go`).

use std::collections::HashSet;

use api_types::{
    Condition,
    core::{Container, ContainerStatus, Pod, PodCondition, PodConditionType, PodPhase},
};

use crate::{
    pod::{restart_all, state::WorkerState},
    runtime::observed::Observed,
    time::Time,
};

/// Whether the kubelet removes a condition of this type when it does not generate it (upstream's
/// `PodConditionByKubelet`). `DisruptionTarget` is not among them, because other components set it too.
fn is_owned(type_: &PodConditionType) -> bool {
    use PodConditionType::*;
    matches!(
        type_,
        PodReadyToStartContainers
            | Initialized
            | Ready
            | ContainersReady
            | PodScheduled
            | PodResizePending
            | PodResizeInProgress
            | AllContainersRestarting
    )
}

/// Whether a condition belongs to another component and is not replaced by one of the `generated` conditions.
pub fn is_foreign(condition: &PodCondition, generated: &[PodCondition]) -> bool {
    !is_owned(&condition.type_) && generated.iter().all(|own| own.type_ != condition.type_)
}

pub fn generate(
    pod: &Pod,
    phase: &PodPhase,
    init: &[ContainerStatus],
    regular: &[ContainerStatus],
    observed: &Observed,
    state: &WorkerState,
    now: Time,
) -> Vec<PodCondition> {
    let containers_ready = containers_ready(pod, phase, init, regular);
    let mut conditions = vec![
        (PodConditionType::PodReadyToStartContainers, sandbox_ready(pod, observed)),
        (PodConditionType::Initialized, initialized(pod, phase, init, regular)),
        (PodConditionType::ContainersReady, containers_ready.clone()),
        (PodConditionType::PodScheduled, condition(true, "", "")),
    ];
    let ready = if containers_ready.is_true() { gates_ready(pod, &conditions) } else { containers_ready };
    conditions.insert(2, (PodConditionType::Ready, ready));
    if let Some(termination) = state.termination.as_ref().filter(|termination| termination.disrupted) {
        let disruption = condition(true, "TerminationByKubelet", &termination.message);
        conditions.push((PodConditionType::DisruptionTarget, disruption));
    }
    if let Some(resize) = &state.resize {
        conditions.push((resize.type_.clone(), condition(true, resize.reason, &resize.message)));
    }
    if restart_all::has_rule(pod) {
        conditions.push((PodConditionType::AllContainersRestarting, all_containers_restarting(observed, state)));
    }
    let complete = |(type_, condition): (PodConditionType, PodCondition)| {
        let unchanged = pod.status.conditions.find(&type_).filter(|old| old.status == condition.status);
        let last_transition_time = unchanged.and_then(|old| old.last_transition_time).or(Some(now.api()));
        PodCondition { type_, last_transition_time, observed_generation: pod.metadata.generation, ..condition }
    };
    conditions.into_iter().map(complete).collect()
}

/// A condition without its type and times.
fn condition(status: bool, reason: &str, message: &str) -> PodCondition {
    PodCondition { status: status.into(), reason: reason.into(), message: message.into(), ..PodCondition::default() }
}

/// A condition that is true if there are no such containers, and otherwise lists them.
fn unless_any<'a>(containers: impl Iterator<Item = &'a Container>, reason: &str, prefix: &str) -> PodCondition {
    match containers.map(|container| container.name.as_str()).collect::<Vec<_>>().as_slice() {
        [] => condition(true, "", ""),
        names => condition(false, reason, &format!("{prefix}: [{}]", names.join(" "))),
    }
}

fn sandbox_ready(pod: &Pod, observed: &Observed) -> PodCondition {
    if observed.usable_sandbox(pod.spec.host_network).is_some() {
        return condition(true, "", "");
    }
    // The status of a finished pod is not written again only because its sandbox has been removed.
    let old = pod.status.conditions.find(PodConditionType::PodReadyToStartContainers);
    if let Some(old) = old.filter(|old| pod.is_terminal() && !old.is_true()) {
        return condition(false, &old.reason, &old.message);
    }
    let ready_count = observed.sandboxes.iter().filter(|sandbox| sandbox.ready).count();
    let message = match observed.sandboxes.first() {
        None => "no pod sandbox exists",
        Some(_) if ready_count > 1 => "multiple pod sandboxes are ready and need to be reconciled",
        Some(newest) if !newest.ready => "pod sandbox is not ready",
        Some(newest) if newest.host_network != pod.spec.host_network => {
            "network namespace mode changed and sandbox needs to be recreated"
        }
        Some(_) => "pod sandbox has no IP address",
    };
    condition(false, "PodSandboxNotReady", message)
}

fn initialized(pod: &Pod, phase: &PodPhase, init: &[ContainerStatus], regular: &[ContainerStatus]) -> PodCondition {
    if *phase == PodPhase::Succeeded {
        return condition(true, "PodCompleted", "");
    }
    if pod.status.conditions.is_true(PodConditionType::Initialized)
        || regular.iter().any(|status| status.state.running.is_some() || status.state.terminated.is_some())
    {
        return condition(true, "", "");
    }
    let incomplete = pod.spec.init_containers.iter().zip(init).filter_map(|(container, status)| {
        let done = if container.is_sidecar() { status.started == Some(true) } else { status.ready };
        (!done).then_some(container)
    });
    unless_any(incomplete, "ContainersNotInitialized", "containers with incomplete status")
}

fn containers_ready(
    pod: &Pod,
    phase: &PodPhase,
    init: &[ContainerStatus],
    regular: &[ContainerStatus],
) -> PodCondition {
    match phase {
        PodPhase::Succeeded => return condition(false, "PodCompleted", ""),
        PodPhase::Failed => return condition(false, "PodFailed", ""),
        _ => {}
    }
    let ready: HashSet<_> =
        init.iter().chain(regular).filter(|status| status.ready).map(|status| &status.name).collect();
    let unready = pod.spec.sidecars().chain(&pod.spec.containers).filter(|container| !ready.contains(&container.name));
    unless_any(unready, "ContainersNotReady", "containers with unready status")
}

/// A gate may name one of the kubelet's `own` conditions, which are newer than the pod's.
fn gates_ready(pod: &Pod, own: &[(PodConditionType, PodCondition)]) -> PodCondition {
    let find_own = |gate: &PodConditionType| own.iter().find(|(type_, _)| type_ == gate).map(|(_, found)| found);
    let gates = pod.spec.readiness_gates.iter().map(|gate| &gate.condition_type);
    let unready = gates.filter_map(|gate| match find_own(gate).or_else(|| pod.status.conditions.find(gate)) {
        None => Some(format!("corresponding condition of pod readiness gate \"{gate}\" does not exist.")),
        Some(found) if found.is_true() => None,
        Some(found) => {
            Some(format!("the status of pod readiness gate \"{gate}\" is not \"True\", but {}", found.status))
        }
    });
    match unready.collect::<Vec<_>>().as_slice() {
        [] => condition(true, "", ""),
        messages => condition(false, "ReadinessGatesNotReady", &messages.join(", ")),
    }
}

fn all_containers_restarting(observed: &Observed, state: &WorkerState) -> PodCondition {
    if observed.containers.iter().any(|container| container.may_run() && state.outdated.contains(&container.id)) {
        condition(true, "RestartAllContainersStarted", "a container's exit matched a restart rule")
    } else {
        condition(false, "", "")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{runtime::observed::Sandbox, spec::fixture};

    #[test]
    fn the_sandbox_condition_says_what_is_missing_until_the_pod_has_finished() {
        let message = |phase: &str, sandboxes: Vec<Sandbox>| {
            let old = json!({"type": "PodReadyToStartContainers", "status": "False", "message": "earlier"});
            let pod: Pod = fixture(json!({"status": {"phase": phase, "conditions": [old]}}));
            sandbox_ready(&pod, &Observed { sandboxes, ..Observed::default() }).message
        };
        let sandbox = |ready| Sandbox { ready, ..Sandbox::default() };
        assert_eq!(message("Pending", vec![]), "no pod sandbox exists");
        assert_eq!(message("Running", vec![sandbox(false)]), "pod sandbox is not ready");
        assert_eq!(message("Pending", vec![sandbox(true)]), "pod sandbox has no IP address");
        assert_eq!(message("Succeeded", vec![]), "earlier");
    }

    #[test]
    fn a_gate_sees_the_new_value_of_a_condition_of_the_kubelet() {
        let spec = json!({"containers": [{"name": "c"}], "readinessGates": [{"conditionType": "ContainersReady"}]});
        let old = json!({"conditions": [{"type": "ContainersReady", "status": "False"}]});
        let pod: Pod = fixture(json!({"spec": spec, "status": old}));
        let regular = [fixture(json!({"name": "c", "ready": true}))];
        let observed = Observed::default();
        let state = WorkerState::default();
        let new = generate(&pod, &PodPhase::Running, &[], &regular, &observed, &state, Time::now());
        assert!(new.iter().any(|one| one.type_ == PodConditionType::Ready && one.is_true()));
    }
}
