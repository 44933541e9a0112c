//! The API status of one container (upstream's `convertToAPIContainerStatuses`).

use api_types::{
    ApiObject, List, Str,
    core::{
        Container, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
        ContainerStatus, ContainerUser, LinuxContainerUser, Pod, PodConditionType, RecursiveReadOnlyMode,
        ResourceRequirements, VolumeMount, VolumeMountStatus,
    },
};

use crate::{
    pod::{
        cri_config::mounts::container_path,
        state::{Backoff, WorkerState},
    },
    runtime::observed::{Observed, RuntimeContainer, RuntimeState},
    spec::{self, Role},
    time::{Time, duration_text},
};

pub const CRASH_LOOP_BACK_OFF: &str = "CrashLoopBackOff";
/// The bytes of termination messages that the containers of a pod share equally, as upstream.
const MAX_TERMINATION_MESSAGES: usize = 12 << 10;
/// The same for the messages of waiting containers, in which the runtime may quote a whole command.
const MAX_WAITING_MESSAGES: usize = 128 << 10;

/// Cuts the messages of one of a pod's `containers`, so that the API server can store the status.
pub fn with_short_messages(mut status: ContainerStatus, containers: usize) -> ContainerStatus {
    let cut = |message: &mut Str, shared: usize| {
        let limit = shared / containers.max(1);
        if message.len() > limit {
            let end = (0..=limit).rfind(|end| message.is_char_boundary(*end)).unwrap_or(0);
            *message = message[..end].into();
        }
    };
    for state in [&mut status.state, &mut status.last_state] {
        state.terminated.iter_mut().for_each(|state| cut(&mut state.message, MAX_TERMINATION_MESSAGES));
        state.waiting.iter_mut().for_each(|state| cut(&mut state.message, MAX_WAITING_MESSAGES));
    }
    status
}

pub fn status(
    pod: &Pod,
    container: &Container,
    old: Option<&ContainerStatus>,
    observed: &Observed,
    state: &WorkerState,
    now: Time,
) -> ContainerStatus {
    let name = container.name.as_str();
    let error = state.container_errors.get(name).map(|error| waiting(error.reason, &error.message));
    let creating = if pod.spec.init_containers.is_empty() { "ContainerCreating" } else { "PodInitializing" };
    let not_started = || error.clone().unwrap_or_else(|| waiting(creating, ""));
    let Some(latest) = observed.latest(name) else {
        return without_container(pod, container, old, observed, not_started());
    };

    let role = spec::role(pod, name);
    let exited = latest.state == RuntimeState::Exited;
    let is_initialized = pod.status.conditions.is_true(PodConditionType::Initialized);
    let init_code = spec::init_exit_code(latest.exit_code, if is_initialized { "" } else { latest.reason.as_str() });
    let succeeded = init_code == 0;
    let mut current = api_state(latest);
    let mut last = observed.previous(name).map(api_state).or_else(|| Some(old?.last_state.clone())).unwrap_or_default();
    let completed_init = role == Some(Role::Init) && succeeded;
    // An exit that was reported before its OOM kill became known cannot be taken back.
    let retries_init = role == Some(Role::Init)
        && spec::should_restart(pod, container, init_code)
        && old.is_none_or(|old| old.state.terminated.is_none());
    let restarts =
        !state.is_terminating(pod) && !completed_init && (retries_init || state.should_restart(pod, container, latest));
    if exited && restarts {
        // A failed start shows its own error first, and then the backoff, on which alerts depend.
        let is_recent = state.container_errors.get(name).is_some_and(|error| error.retry_at > now);
        let backoff = state.backoff_after(container, latest).filter(|_| !is_recent);
        if let Some(waiting) = backoff.and_then(|backoff| crash_loop(pod, latest, backoff, now)).or(error) {
            last = std::mem::replace(&mut current, waiting);
        }
    } else if latest.state == RuntimeState::Created {
        current = not_started();
    }
    // The API server refuses every later status of a container that was `terminated` and restarts against its policy.
    let against_policy = (retries_init || state.replaced.contains(&latest.id))
        && !spec::should_restart(pod, container, latest.exit_code);
    if restarts && against_policy && current.terminated.is_some() {
        last = std::mem::replace(&mut current, waiting("ContainerCreating", ""));
    }

    let started = latest.state == RuntimeState::Running && state.is_started(container, latest);
    let has_resources = role != Some(Role::Ephemeral) || container.resources != ResourceRequirements::default();
    ContainerStatus {
        name: container.name.clone(),
        state: current,
        last_state: last,
        ready: match role {
            Some(Role::Init) => exited && succeeded,
            Some(Role::Ephemeral) => false,
            _ => started && is_ready(container, latest, old, state),
        },
        restart_count: i32::try_from(latest.restarts).unwrap_or(i32::MAX),
        image: if latest.image.is_empty() { container.image.clone() } else { latest.image.as_str().into() },
        image_id: latest.image_ref.as_str().into(),
        container_id: latest.reference.as_str().into(),
        started: Some(started),
        allocated_resources: container.resources.requests.clone(),
        resources: has_resources.then(|| container.resources.clone().into()),
        volume_mounts: volume_mounts(container, &latest.recursive_read_only),
        user: latest.user.clone().map(|(uid, gid, groups)| {
            let linux = LinuxContainerUser { uid, gid, supplemental_groups: groups.into(), ..Default::default() };
            ContainerUser { linux: Some(linux.into()), ..Default::default() }.into()
        }),
        ..ContainerStatus::default()
    }
}

/// The status of a container that the runtime does not have, or no longer has.
fn without_container(
    pod: &Pod,
    container: &Container,
    old: Option<&ContainerStatus>,
    observed: &Observed,
    waiting: ContainerState,
) -> ContainerStatus {
    let old = old.cloned().unwrap_or_default();
    if old.state.terminated.is_some() {
        return old;
    }
    let is_initialized = || pod.spec.containers.iter().any(|regular| observed.latest(&regular.name).is_some());
    if spec::role(pod, &container.name) == Some(Role::Init) && is_initialized() {
        let message = "Unable to get init container status. It has completed, because the pod is initialized".into();
        let completed = ContainerStateTerminated { reason: "Completed".into(), message, ..Default::default() };
        let state = ContainerState { terminated: Some(completed.into()), ..ContainerState::default() };
        let name = container.name.clone();
        let image = container.image.clone();
        return ContainerStatus { name, image, state, ready: true, started: Some(false), ..old };
    }
    let was_running = old.state.running.is_some();
    let message = "The container could not be located when the pod was deleted.  The container used to be Running";
    ContainerStatus {
        name: container.name.clone(),
        image: container.image.clone(),
        state: waiting,
        last_state: if was_running { status_unknown(message) } else { old.last_state },
        restart_count: old.restart_count.saturating_add((was_running && !pod.is_deleted()).into()),
        started: Some(false),
        volume_mounts: volume_mounts(container, &[]),
        ..ContainerStatus::default()
    }
}

/// A container that ran before the kubelet started keeps its readiness until its probe has a result.
fn is_ready(
    container: &Container,
    running: &RuntimeContainer,
    old: Option<&ContainerStatus>,
    state: &WorkerState,
) -> bool {
    match (state.probes.get(&running.id).and_then(|results| results.readiness), old) {
        _ if container.readiness_probe.is_none() => true,
        (Some(ready), _) => ready,
        (None, Some(old)) => old.ready && old.container_id == running.reference,
        // The status of a static pod does not survive a restart of the kubelet.
        (None, None) => running.started < state.kubelet_start,
    }
}

fn crash_loop(pod: &Pod, exited: &RuntimeContainer, backoff: &Backoff, now: Time) -> Option<ContainerState> {
    (Backoff::until(Some(backoff), exited.finished) > now).then(|| {
        let delay = duration_text(backoff.delay);
        let name = &exited.name;
        let pod = spec::full_name(pod);
        waiting(CRASH_LOOP_BACK_OFF, &format!("back-off {delay} restarting failed container={name} pod={pod}"))
    })
}

fn waiting(reason: &str, message: &str) -> ContainerState {
    let waiting = ContainerStateWaiting { reason: reason.into(), message: message.into(), ..Default::default() };
    ContainerState { waiting: Some(waiting.into()), ..ContainerState::default() }
}

/// The state of a container whose result is unknown. It counts as killed.
pub fn status_unknown(message: &str) -> ContainerState {
    let terminated = ContainerStateTerminated {
        exit_code: 137,
        reason: "ContainerStatusUnknown".into(),
        message: message.into(),
        ..Default::default()
    };
    ContainerState { terminated: Some(terminated.into()), ..ContainerState::default() }
}

fn api_state(container: &RuntimeContainer) -> ContainerState {
    let started_at = Some(container.started.api());
    match container.state {
        RuntimeState::Running => {
            let running = ContainerStateRunning { started_at, ..Default::default() };
            ContainerState { running: Some(running.into()), ..ContainerState::default() }
        }
        RuntimeState::Exited => {
            let terminated = ContainerStateTerminated {
                exit_code: container.exit_code,
                reason: container.reason.as_str().into(),
                message: container.message.as_str().into(),
                started_at,
                finished_at: Some(container.finished.api()),
                container_id: container.reference.as_str().into(),
                ..Default::default()
            };
            ContainerState { terminated: Some(terminated.into()), ..ContainerState::default() }
        }
        RuntimeState::Created | RuntimeState::Unknown => waiting("", ""),
    }
}

fn volume_mounts(container: &Container, recursive_read_only: &[String]) -> List<VolumeMountStatus> {
    let status = |mount: &VolumeMount| VolumeMountStatus {
        name: mount.name.clone(),
        mount_path: mount.mount_path.clone(),
        read_only: mount.read_only,
        recursive_read_only: mount.read_only.then(|| match recursive_read_only.contains(&container_path(mount)) {
            true => RecursiveReadOnlyMode::Enabled,
            false => RecursiveReadOnlyMode::Disabled,
        }),
        ..VolumeMountStatus::default()
    };
    container.volume_mounts.iter().map(status).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_share_the_room_for_messages() {
        let long = "€".repeat(100_000);
        let status =
            ContainerStatus { state: waiting("Error", &long), last_state: status_unknown(&long), ..Default::default() };
        let short = with_short_messages(status, 4);
        let lengths = (short.state.waiting.unwrap().message.len(), short.last_state.terminated.unwrap().message.len());
        assert_eq!(lengths, (32_766, 3072));
    }
}
