//! The pod as a state machine: from what is wanted and what is there to the next step. No step depends on an earlier one
//! having been seen, so a kubelet that starts again goes on where the last one was.

use std::cell::Cell;

use schema::{Object, ObjectExt};

use super::{
    memory::{Backoff, Memory, Verdict, Volumes},
    observed::{Container, Observed, State},
    spec::{self, Role},
};
use crate::{runtime::labels, time::Time};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing to do before something changes, or this time has come.
    Wait(Option<Time>),
    /// The pod has to end, for this reason.
    Fail(Verdict),
    MountVolumes,
    CreateSandbox {
        attempt: u32,
    },
    Start {
        container: String,
    },
    /// Ends one container; the next step decides whether it starts again.
    Stop {
        id: String,
        container: String,
        message: String,
        because: StopReason,
    },
    /// Ends all containers, then the sandbox. With `again` the pod goes on in a new one.
    StopPod {
        again: bool,
    },
    UnmountVolumes,
    /// Removes the containers, sandboxes and logs of an evicted pod, whose object stays.
    Purge,
    /// Nothing is left on the node but logs: the API server may forget the pod.
    Finish,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    Changed,
    LivenessProbe,
    StartupProbe,
    RestartAll,
    Unknown,
}

pub fn next(pod: &Object, observed: &Observed, memory: &Memory, now: Time) -> Step {
    if pod.is_deleted() || memory.verdict.is_some() || spec::is_finished(pod) {
        return end(pod, observed, memory);
    }
    if let Some(step) = deadline(pod, now) {
        return step;
    }
    let retry = memory.pod_trouble.as_ref().map(|trouble| trouble.retry).filter(|retry| *retry > now);
    if memory.volumes != Volumes::Mounted {
        return retry.map_or(Step::MountVolumes, |retry| Step::Wait(Some(retry)));
    }
    let Some(sandbox) = observed.usable_sandbox(spec::is_host_network(pod)) else {
        return sandbox(pod, observed, memory, retry);
    };
    // Newest first, so that sidecars outlive the containers they serve.
    if let Some(outdated) = observed.containers.iter().find(|one| one.may_run() && memory.outdated.contains(&one.id)) {
        return Step::Stop {
            id: outdated.id.clone(),
            container: outdated.name.clone(),
            message: format!("Stopping container {} to restart all containers", outdated.name),
            because: StopReason::RestartAll,
        };
    }

    let wake = Cell::new(deadline_at(pod));
    let start = |container: &Object, last: Option<&Container>| {
        let at = start_at(container, last, memory, now);
        if at <= now {
            return Some(Step::Start { container: container.text("/name").to_owned() });
        }
        wake.set(Some(wake.get().map_or(at, |wake| wake.min(at))));
        None
    };

    for container in pod.items("/spec/ephemeralContainers") {
        if observed.latest(container.text("/name")).is_none()
            && let Some(step) = start(container, None)
        {
            return step;
        }
    }

    // In this sandbox; a new one starts from the first init container.
    let here = |name: &str| {
        observed.latest(name).filter(|one| one.sandbox == sandbox.id && !memory.outdated.contains(&one.id))
    };
    let inits = pod.items("/spec/initContainers");
    let begun = pod.items("/spec/containers").iter().any(|container| here(container.text("/name")).is_some());
    // Init containers that are done may have been removed.
    let reached = inits.iter().rposition(|container| here(container.text("/name")).is_some());
    for (index, container) in inits.iter().enumerate() {
        let name = container.text("/name");
        let sidecar = spec::init_role(container) == Role::Sidecar;
        let passed = begun || reached.is_some_and(|reached| index < reached);
        if passed && !sidecar {
            continue;
        }
        let step = match here(name) {
            Some(last) if last.state == State::Running => {
                if let Some(step) = stop(pod, container, last, memory) {
                    return step;
                }
                if passed || (sidecar && is_started(container, last, memory)) {
                    continue;
                }
                return Step::Wait(wake.get());
            }
            Some(last) if last.state == State::Unknown => return stop_unknown(last),
            Some(last) if last.state == State::Exited && !sidecar => {
                if last.exit_code == 0 {
                    continue;
                }
                if !spec::restarts(pod, container, last.exit_code) {
                    return end(pod, observed, memory);
                }
                start(container, Some(last))
            }
            // An init container that keeps restarting the whole pod backs off like any other.
            None => start(container, observed.latest(name).filter(|last| memory.outdated.contains(&last.id))),
            last => start(container, last),
        };
        match step {
            Some(step) => return step,
            // A sidecar that is down for a while holds back nobody who was there already.
            None if passed => {}
            None => return Step::Wait(wake.get()),
        }
    }

    let mut kept = false;
    let mut steps = Vec::new();
    for container in pod.items("/spec/containers") {
        let last = observed.latest(container.text("/name"));
        match last.map(|last| (last, last.state)) {
            Some((last, State::Running)) => {
                kept = true;
                steps.extend(stop(pod, container, last, memory));
            }
            Some((last, State::Unknown)) => steps.push(stop_unknown(last)),
            Some((last, State::Exited)) if !starts_again(pod, container, last, memory) => {}
            _ => {
                kept = true;
                steps.extend(start(container, last));
            }
        }
    }
    match steps.into_iter().next() {
        Some(step) => step,
        None if kept => Step::Wait(wake.get()),
        None => end(pod, observed, memory),
    }
}

fn end(pod: &Object, observed: &Observed, memory: &Memory) -> Step {
    let over = pod.is_deleted() || memory.verdict.is_some() || spec::is_finished(pod);
    if needs_stop(observed, memory) {
        Step::StopPod { again: false }
    } else if over && memory.volumes != Volumes::Gone {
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
fn needs_stop(observed: &Observed, memory: &Memory) -> bool {
    observed.is_alive() || observed.sandboxes.iter().any(|sandbox| !memory.stopped.contains(&sandbox.id))
}

fn deadline_at(pod: &Object) -> Option<Time> {
    let seconds = u64::try_from(pod.int("/spec/activeDeadlineSeconds")?).ok()?;
    let started = Time::parse(pod.text("/status/startTime"));
    (started != Time(0)).then(|| started + std::time::Duration::from_secs(seconds))
}

fn deadline(pod: &Object, now: Time) -> Option<Step> {
    deadline_at(pod).filter(|deadline| *deadline <= now)?;
    Some(Step::Fail(Verdict {
        reason: "DeadlineExceeded".into(),
        message: "Pod was active on the node longer than the specified deadline".into(),
        ..Verdict::default()
    }))
}

/// There is no sandbox that can be used.
fn sandbox(pod: &Object, observed: &Observed, memory: &Memory, retry: Option<Time>) -> Step {
    let ran_before = !observed.sandboxes.is_empty() && !observed.containers.is_empty();
    let containers = pod.items("/spec/containers");
    // None: the container has not exited.
    let restarts = |container: &Object| {
        let last = observed.latest(container.text("/name")).filter(|last| last.state == State::Exited)?;
        Some(starts_again(pod, container, last, memory))
    };
    let all_done = containers.iter().all(|container| restarts(container) == Some(false));
    // A container's own policy and rules take precedence over the pod's.
    let never = pod.text("/spec/restartPolicy") == "Never" && containers.iter().all(|one| restarts(one) != Some(true));
    if ran_before && (all_done || never) {
        return end(pod, observed, memory);
    }
    if needs_stop(observed, memory) {
        return Step::StopPod { again: true };
    }
    match retry {
        Some(retry) => Step::Wait(Some(retry)),
        None => Step::CreateSandbox {
            attempt: observed.sandboxes.first().map_or(0, |sandbox| sandbox.attempt.saturating_add(1)),
        },
    }
}

/// Whether this exit is followed by a new start.
pub fn starts_again(pod: &Object, container: &Object, last: &Container, memory: &Memory) -> bool {
    memory.replaced.contains(&last.id)
        || memory.outdated.contains(&last.id)
        || spec::restarts(pod, container, last.exit_code)
}

/// When a container may start, in view of what went wrong before. What lies in the future, or further in it than anything
/// is put off, is from before the clock was set back, and holds up nothing.
fn start_at(container: &Object, last: Option<&Container>, memory: &Memory, now: Time) -> Time {
    let name = container.text("/name");
    let trouble = memory.trouble.get(name).map_or(Time(0), |trouble| trouble.retry);
    let trouble = if trouble > now + Backoff::LONGEST { Time(0) } else { trouble };
    // A new image starts at once.
    let failed = last.filter(|last| last.state == State::Exited && last.hash == labels::hash(container));
    let failed = failed.filter(|last| last.finished <= now);
    trouble.max(failed.map_or(Time(0), |last| Backoff::until(memory.restarts.get(name), last.finished)))
}

/// Whether the startup probe has passed, or there is none.
pub fn is_started(container: &Object, running: &Container, memory: &Memory) -> bool {
    container.get("startupProbe").is_none()
        || memory.health.get(&running.id).and_then(|health| health.started).unwrap_or(false)
}

/// A reason to end a running container.
fn stop(pod: &Object, container: &Object, running: &Container, memory: &Memory) -> Option<Step> {
    let health = memory.health.get(&running.id).copied().unwrap_or_default();
    let (what, because) = if running.hash != labels::hash(container) {
        ("definition changed", StopReason::Changed)
    } else if health.alive == Some(false) {
        ("failed liveness probe", StopReason::LivenessProbe)
    } else if health.started == Some(false) {
        ("failed startup probe", StopReason::StartupProbe)
    } else {
        return None;
    };
    let policy = container["restartPolicy"].as_str().unwrap_or_else(|| pod.text("/spec/restartPolicy"));
    let (subject, again) = match spec::container(pod, &running.name) {
        Some((Role::Regular, _)) if because == StopReason::Changed || policy != "Never" => {
            ("Container", ", will be restarted")
        }
        Some((Role::Regular, _)) => ("Container", ""),
        _ => ("Init container", ""),
    };
    Some(Step::Stop {
        id: running.id.clone(),
        container: running.name.clone(),
        message: format!("{subject} {} {what}{again}", running.name),
        because,
    })
}

fn stop_unknown(container: &Container) -> Step {
    Step::Stop {
        id: container.id.clone(),
        container: container.name.clone(),
        message: "Container is in \"unknown\" state, try killing it before restart".into(),
        because: StopReason::Unknown,
    }
}

#[cfg(test)]
mod tests;
