//! A pod's phase, from the statuses of its containers (upstream's `getPhase`).

use api_types::core::{Container, ContainerStatus, Pod, PodPhase};

use crate::spec;

/// `is_replaced` tells by name which containers restart regardless of the policy. With `terminated` none restarts.
pub fn of_pod(
    pod: &Pod,
    init: &[ContainerStatus],
    regular: &[ContainerStatus],
    is_replaced: impl Fn(&str) -> bool,
    terminated: bool,
) -> PodPhase {
    let restarts =
        |container: &Container, code: i32| spec::should_restart(pod, container, code) || is_replaced(&container.name);
    let initialized = regular.iter().any(|status| status.state.running.is_some() || exit_code(status).is_some());
    let mut pending = false;
    let mut running = false;
    for (container, status) in pod.spec.init_containers.iter().zip(init) {
        let sidecar = container.is_sidecar();
        // The runtime may report an OOM kill late, which must not fail a pod that already runs.
        let reason = status.state.terminated.as_ref().filter(|_| !initialized).map_or("", |exit| exit.reason.as_str());
        match exit_code(status).map(|code| spec::init_exit_code(code, reason)) {
            _ if sidecar && status.state.running.is_some() => {
                running = true;
                pending |= !initialized && status.started != Some(true);
            }
            Some(code) if !sidecar && code != 0 && !restarts(container, code) => return PodPhase::Failed,
            Some(_) => {}
            None => pending |= !(sidecar && initialized),
        }
    }
    let mut exited = false;
    let mut failed = false;
    for container in &pod.spec.containers {
        let Some(status) = regular.iter().find(|status| status.name == container.name) else { continue };
        match exit_code(status) {
            _ if status.state.running.is_some() => running = true,
            Some(code) => {
                exited = true;
                failed |= code != 0;
                running |= !terminated && restarts(container, code);
            }
            None => pending = true,
        }
    }
    if pending {
        if terminated { PodPhase::Failed } else { PodPhase::Pending }
    } else if running {
        PodPhase::Running
    } else if failed {
        PodPhase::Failed
    } else if exited {
        PodPhase::Succeeded
    } else {
        PodPhase::Pending
    }
}

/// For a container that waits for its restart, this is the exit code of the last run.
fn exit_code(status: &ContainerStatus) -> Option<i32> {
    let state = if status.state.waiting.is_some() { &status.last_state } else { &status.state };
    state.terminated.as_ref().map(|terminated| terminated.exit_code)
}
