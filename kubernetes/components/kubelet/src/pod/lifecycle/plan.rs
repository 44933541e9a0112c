//! The pod's state machine (upstream's `computePodActions`): a pure function from the desired and the observed state to
//! the next step. It does not depend on earlier steps, so a restarted kubelet continues where the last one stopped.

use std::{cell::Cell, time::Duration};

use api_types::{
    ApiObject,
    core::{Container, Pod, RestartPolicy},
};

use crate::{
    pod::state::{Backoff, VolumeState, WorkerState},
    runtime::{
        labels,
        observed::{Observed, RuntimeContainer, RuntimeState},
    },
    spec::{self, Role},
    termination::Termination,
    time::Time,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// There is nothing to do until something changes or this time is reached.
    Wait(Option<Time>),
    /// The pod has to fail for this reason.
    Fail(Termination),
    MountVolumes,
    CreateSandbox {
        attempt: u32,
    },
    Start {
        container: String,
    },
    /// Stops one container.
    Stop {
        id: String,
        container: String,
        message: String,
        reason: StopReason,
    },
    /// Stops all containers, then the sandbox. With `recreate` the pod continues in a new sandbox; without it,
    /// its claims are unprepared.
    StopPod {
        recreate: bool,
    },
    UnmountVolumes,
    /// Removes the containers, sandboxes and logs of an evicted pod, whose object stays.
    Purge,
    /// Everything is stopped and unmounted, so the pod object can be deleted.
    Finish,
}

impl Step {
    /// The id of the working sandbox that this step stops because the pod's work has ended.
    pub fn finishes(&self, pod: &Pod, observed: &Observed, state: &WorkerState) -> Option<String> {
        let sandbox = observed.usable_sandbox(pod.spec.host_network)?;
        (matches!(self, Self::StopPod { recreate: false }) && !state.is_terminating(pod)).then(|| sandbox.id.clone())
    }

    /// The ids of the containers that this step stops in order to run them again. Their exit codes say nothing about
    /// their work: many programs exit with 0 on SIGTERM.
    pub fn replaces(&self, pod: &Pod, observed: &Observed) -> Vec<String> {
        let is_replaced = |running: &&RuntimeContainer| {
            let reason = match self {
                Self::Stop { id, reason, .. } if *id == running.id => *reason,
                Self::StopPod { recreate: true } if running.may_run() => StopReason::Unknown,
                _ => return false,
            };
            spec::container(pod, &running.name).is_some_and(|(_, container)| reason.restarts(pod, container))
        };
        observed.containers.iter().filter(is_replaced).map(|container| container.id.clone()).collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    Changed,
    LivenessProbe,
    StartupProbe,
    RestartAll,
    Unknown,
}

impl StopReason {
    fn restarts(self, pod: &Pod, container: &Container) -> bool {
        self == Self::Changed || spec::restart_policy(pod, container) != RestartPolicy::Never
    }
}

pub fn next(pod: &Pod, observed: &Observed, state: &WorkerState, now: Time) -> Step {
    if state.is_terminating(pod) {
        return terminate(pod, observed, state);
    }
    if active_deadline(pod).is_some_and(|deadline| deadline <= now) {
        return Step::Fail(Termination {
            reason: "DeadlineExceeded".into(),
            message: "Pod was active on the node longer than the specified deadline".into(),
            ..Termination::default()
        });
    }
    let retry_at = state.pod_error.as_ref().map(|error| error.retry_at).filter(|retry_at| *retry_at > now);
    if state.volumes != VolumeState::Mounted {
        return retry_at.map_or(Step::MountVolumes, |retry_at| Step::Wait(Some(retry_at)));
    }
    let Some(sandbox) = observed.usable_sandbox(pod.spec.host_network) else {
        return without_sandbox(pod, observed, state, retry_at);
    };
    if state.has_finished(observed) || all_done(pod, observed, state) {
        return terminate(pod, observed, state);
    }
    // The newest container is stopped first, so that sidecars outlive the containers that they serve.
    if let Some(outdated) = observed.containers.iter().find(|one| one.may_run() && state.outdated.contains(&one.id)) {
        let message = format!("Stopping container {} to restart all containers", outdated.name);
        return stop(outdated, message, StopReason::RestartAll);
    }
    let planner = Planner { pod, observed, state, now, sandbox: &sandbox.id, wake_at: active_deadline(pod).into() };
    planner.ephemeral_containers().or_else(|| planner.init_containers()).unwrap_or_else(|| planner.regular_containers())
}

/// Plans for the containers of a pod that has a usable sandbox.
struct Planner<'a> {
    pod: &'a Pod,
    observed: &'a Observed,
    state: &'a WorkerState,
    now: Time,
    sandbox: &'a str,
    /// The earliest time at which a backoff or the active deadline expires.
    wake_at: Cell<Option<Time>>,
}

impl Planner<'_> {
    fn ephemeral_containers(&self) -> Option<Step> {
        let containers = self.pod.spec.ephemeral_containers.iter();
        containers.filter(|one| self.observed.latest(&one.name).is_none()).find_map(|one| self.start(one, None))
    }

    /// Returns `None` if the init containers need nothing and do not hold back the regular containers.
    fn init_containers(&self) -> Option<Step> {
        let Self { pod, observed, state, .. } = *self;
        // Only containers in this sandbox count: a new sandbox starts from the first init container.
        let current = |container: &Container| {
            let latest = observed.latest(&container.name);
            latest.filter(|latest| latest.sandbox == self.sandbox && !state.outdated.contains(&latest.id))
        };
        let initialized = pod.spec.containers.iter().any(|container| current(container).is_some());
        // Init containers that have completed may have been garbage collected.
        let reached = pod.spec.init_containers.iter().rposition(|container| current(container).is_some());
        for (index, container) in pod.spec.init_containers.iter().enumerate() {
            let sidecar = container.is_sidecar();
            let passed = initialized || reached.is_some_and(|reached| index < reached);
            if passed && !sidecar {
                continue;
            }
            let step = match current(container) {
                Some(last) if last.state == RuntimeState::Running => {
                    if sidecar && let Some(step) = self.stop_if_needed(container, last) {
                        return Some(step);
                    }
                    if passed || (sidecar && state.is_started(container, last)) {
                        continue;
                    }
                    return Some(self.wait());
                }
                Some(last) if last.state == RuntimeState::Unknown => return Some(stop_unknown(last)),
                Some(last) if last.state == RuntimeState::Exited && !sidecar => {
                    let exit_code = spec::init_exit_code(last.exit_code, &last.reason);
                    if exit_code == 0 {
                        continue;
                    }
                    if !spec::should_restart(pod, container, exit_code) {
                        return Some(terminate(pod, observed, state));
                    }
                    self.start(container, Some(last))
                }
                // An init container that keeps restarting the whole pod backs off like any other.
                None => {
                    let outdated = observed.latest(&container.name).filter(|last| state.outdated.contains(&last.id));
                    self.start(container, outdated)
                }
                last => self.start(container, last),
            };
            // A sidecar in backoff does not hold back containers that have already started.
            if step.is_some() || !passed {
                return Some(step.unwrap_or_else(|| self.wait()));
            }
        }
        None
    }

    fn regular_containers(&self) -> Step {
        for container in &self.pod.spec.containers {
            let last = self.observed.latest(&container.name);
            let step = match last.map(|last| (last, last.state)) {
                Some((last, RuntimeState::Running)) => self.stop_if_needed(container, last),
                Some((last, RuntimeState::Unknown)) => Some(stop_unknown(last)),
                Some((last, RuntimeState::Exited)) if !self.state.should_restart(self.pod, container, last) => continue,
                _ => self.start(container, last),
            };
            if let Some(step) = step {
                return step;
            }
        }
        self.wait()
    }

    fn wait(&self) -> Step {
        Step::Wait(self.wake_at.get())
    }

    /// Returns `None` if the container is in backoff.
    fn start(&self, container: &Container, last: Option<&RuntimeContainer>) -> Option<Step> {
        let at = self.earliest_start(container, last);
        if at <= self.now {
            return Some(Step::Start { container: container.name.to_string() });
        }
        self.wake_at.set(Some(self.wake_at.get().map_or(at, |wake_at| wake_at.min(at))));
        None
    }

    /// An exit in the future, or a retry beyond the maximum backoff, means that the clock was set back. Neither delays
    /// the start.
    fn earliest_start(&self, container: &Container, last: Option<&RuntimeContainer>) -> Time {
        let name = container.name.as_str();
        let retry_at = self.state.container_errors.get(name).map(|error| error.retry_at);
        // The worker wakes at this time even if the backoff is longer, because the status changes.
        if let Some(retry_at) = retry_at.filter(|at| self.now < *at && *at <= self.now + Backoff::MAX) {
            return retry_at;
        }
        let failed = last.filter(|last| last.state == RuntimeState::Exited && last.finished <= self.now);
        failed.map_or(Time(0), |last| Backoff::until(self.state.backoff_after(container, last), last.finished))
    }

    /// Stops a running container whose spec has changed or whose probe has failed.
    fn stop_if_needed(&self, container: &Container, running: &RuntimeContainer) -> Option<Step> {
        let probes = self.state.probes.get(&running.id).copied().unwrap_or_default();
        let (what, reason) = if running.hash != labels::hash(container) {
            ("definition changed", StopReason::Changed)
        } else if probes.liveness == Some(false) {
            ("failed liveness probe", StopReason::LivenessProbe)
        } else if probes.startup == Some(false) {
            ("failed startup probe", StopReason::StartupProbe)
        } else {
            return None;
        };
        let (subject, suffix) = match spec::role(self.pod, &running.name) {
            Some(Role::Regular) if reason.restarts(self.pod, container) => ("Container", ", will be restarted"),
            Some(Role::Regular) => ("Container", ""),
            _ => ("Init container", ""),
        };
        Some(stop(running, format!("{subject} {} {what}{suffix}", running.name), reason))
    }
}

fn terminate(pod: &Pod, observed: &Observed, state: &WorkerState) -> Step {
    if needs_stop(observed, state) || state.has_prepared_claims {
        Step::StopPod { recreate: false }
    } else if state.is_terminating(pod) && state.volumes != VolumeState::Unmounted {
        Step::UnmountVolumes
    } else if pod.is_deleted() {
        Step::Finish
    } else if spec::is_evicted(pod) && !observed.is_new() {
        Step::Purge
    } else {
        Step::Wait(None)
    }
}

/// Whether anything of the pod runs, or a sandbox may still hold its address.
fn needs_stop(observed: &Observed, state: &WorkerState) -> bool {
    observed.is_alive() || observed.sandboxes.iter().any(|sandbox| !state.stopped_sandboxes.contains(&sandbox.id))
}

fn active_deadline(pod: &Pod) -> Option<Time> {
    let seconds = u64::try_from(pod.spec.active_deadline_seconds?).ok()?;
    let started = Time::from_api(pod.status.start_time);
    (started != Time(0)).then(|| started + Duration::from_secs(seconds))
}

/// Returns `None` for a container that has not exited.
fn restarts(pod: &Pod, container: &Container, observed: &Observed, state: &WorkerState) -> Option<bool> {
    let last = observed.latest(&container.name).filter(|last| last.state == RuntimeState::Exited)?;
    Some(state.should_restart(pod, container, last))
}

/// Whether all regular containers have exited for good.
fn all_done(pod: &Pod, observed: &Observed, state: &WorkerState) -> bool {
    pod.spec.containers.iter().all(|container| restarts(pod, container, observed, state) == Some(false))
}

fn without_sandbox(pod: &Pod, observed: &Observed, state: &WorkerState, retry_at: Option<Time>) -> Step {
    let ran_before = !observed.sandboxes.is_empty() && !observed.containers.is_empty();
    // A container's own policy and rules take precedence over the pod's.
    let never = pod.spec.restart_policy == RestartPolicy::Never
        && pod.spec.containers.iter().all(|container| restarts(pod, container, observed, state) != Some(true));
    if ran_before && (all_done(pod, observed, state) || never) {
        return terminate(pod, observed, state);
    }
    if needs_stop(observed, state) {
        return Step::StopPod { recreate: true };
    }
    match retry_at {
        Some(retry_at) => Step::Wait(Some(retry_at)),
        None => Step::CreateSandbox {
            attempt: observed.sandboxes.first().map_or(0, |sandbox| sandbox.attempt.saturating_add(1)),
        },
    }
}

fn stop(container: &RuntimeContainer, message: String, reason: StopReason) -> Step {
    Step::Stop { id: container.id.clone(), container: container.name.clone(), message, reason }
}

fn stop_unknown(container: &RuntimeContainer) -> Step {
    stop(container, "Container is in \"unknown\" state, try killing it before restart".into(), StopReason::Unknown)
}

#[cfg(test)]
mod tests;
