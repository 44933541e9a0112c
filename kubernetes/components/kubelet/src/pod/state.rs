//! What a pod's worker knows beyond the runtime's state. A restarted kubelet rebuilds all but `finished_sandbox`.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api_types::{
    ApiObject,
    core::{Container, Pod, PodConditionType, ResourceRequirements},
};

use super::allocation::Allocation;
use crate::{
    runtime::{
        labels,
        observed::{Observed, RuntimeContainer},
    },
    spec,
    termination::Termination,
    time::Time,
};

#[derive(Clone, Debug, Default)]
pub struct WorkerState {
    pub kubelet_start: Time,
    pub volumes: VolumeState,
    /// Whether the pod has ResourceClaims that must be unprepared when it has stopped.
    pub has_prepared_claims: bool,
    /// Why the kubelet fails the pod, if it does.
    pub termination: Option<Termination>,
    /// Why the volumes or the sandbox could not be set up.
    pub pod_error: Option<SyncError>,
    /// Why a container could not start, by container name (upstream's reason cache).
    pub container_errors: HashMap<String, SyncError>,
    /// By container name, with the resources of the last attempt.
    pub restart_backoff: HashMap<String, (Backoff, ResourceRequirements)>,
    /// Ids of containers that were stopped in order to run again. They restart whatever their exit code.
    pub replaced: HashSet<String>,
    /// Ids of containers that a `RestartAllContainers` rule replaces.
    pub outdated: HashSet<String>,
    /// The id of the sandbox in which the pod's work ended. `restart_all` stores it.
    pub finished_sandbox: Option<String>,
    /// Ids of sandboxes that this kubelet has stopped. The runtime shows a sandbox that died the same way, but that one
    /// holds its address and host ports until it is stopped.
    pub stopped_sandboxes: HashSet<String>,
    /// The backoff and the last error of failed pulls, by image.
    pub pull_backoff: HashMap<String, (Backoff, String)>,
    /// `None` until the first sync.
    pub allocated: Option<Allocation>,
    /// Set while a resize is pending or has failed.
    pub resize: Option<ResizeCondition>,
    /// By container id.
    pub probes: HashMap<String, ProbeResults>,
    /// A step is not interrupted while it holds this lock.
    pub uninterruptible: Arc<tokio::sync::Mutex<()>>,
}

impl WorkerState {
    /// Whether the pod must not start anything any more.
    pub fn is_terminating(&self, pod: &Pod) -> bool {
        pod.is_deleted() || self.termination.is_some() || pod.is_terminal()
    }

    /// Whether the pod's work has ended in its newest sandbox.
    pub fn has_finished(&self, observed: &Observed) -> bool {
        observed.sandboxes.first().is_some_and(|newest| self.finished_sandbox.as_ref() == Some(&newest.id))
    }

    /// Takes over the restarts that an earlier kubelet has reported as waiting.
    pub fn recover_restarts(&mut self, pod: &Pod) {
        let waiting = pod.status.container_statuses.iter().filter(|status| status.state.waiting.is_some());
        let exited = waiting.filter_map(|status| status.last_state.terminated.as_ref()?.container_id.split_once("://"));
        self.replaced.extend(exited.map(|(_, id)| id.to_owned()));
    }

    /// Whether the container with this id is restarted regardless of the restart policy.
    pub fn is_replaced(&self, id: &str) -> bool {
        self.replaced.contains(id) || self.outdated.contains(id)
    }

    /// Whether a new container follows one that has exited.
    pub fn should_restart(&self, pod: &Pod, container: &Container, exited: &RuntimeContainer) -> bool {
        self.is_replaced(&exited.id) || spec::should_restart(pod, container, exited.exit_code)
    }

    /// The backoff for a restart after `last`. There is none with a new image or size, which may be the cure.
    pub fn backoff_after(&self, container: &Container, last: &RuntimeContainer) -> Option<&Backoff> {
        let (backoff, resources) = self.restart_backoff.get(&last.name)?;
        (last.hash == labels::hash(container) && *resources == container.resources).then_some(backoff)
    }

    /// Lengthens the backoff for a restart after `last`, up to `longest`.
    pub fn record_restart(&mut self, container: &Container, last: &RuntimeContainer, longest: Duration, now: Time) {
        let mut next = Backoff::next(self.backoff_after(container, last), last.finished, now);
        next.delay = next.delay.min(longest);
        self.restart_backoff.insert(last.name.clone(), (next, container.resources.clone()));
    }

    /// Whether the startup probe has passed, or there is none.
    pub fn is_started(&self, container: &Container, running: &RuntimeContainer) -> bool {
        container.startup_probe.is_none()
            || self.probes.get(&running.id).is_some_and(|results| results.startup == Some(true))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResizeCondition {
    pub type_: PodConditionType,
    pub reason: &'static str,
    pub message: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum VolumeState {
    /// The volumes have not been checked since the kubelet started.
    #[default]
    Unknown,
    Mounted,
    Unmounted,
}

/// A failed step. Reason and message appear in the `waiting` state of the container's status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncError {
    pub reason: &'static str,
    pub message: String,
    pub retry_at: Time,
}

/// A result is `None` until its probe has reached a threshold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProbeResults {
    pub startup: Option<bool>,
    pub readiness: Option<bool>,
    pub liveness: Option<bool>,
}

/// Exponential backoff, like client-go's `flowcontrol.Backoff`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    pub delay: Duration,
    pub updated: Time,
}

impl Backoff {
    pub const INITIAL: Duration = Duration::from_secs(10);
    pub const MAX: Duration = Duration::from_secs(300);

    /// The backoff is reset if the failure came long after the last attempt.
    fn has_expired(self, failed: Time) -> bool {
        failed.since(self.updated) > Self::MAX * 2
    }

    /// The earliest retry after a failure at the time `failed`.
    pub fn until(last: Option<&Self>, failed: Time) -> Time {
        last.filter(|last| !last.has_expired(failed)).map_or(failed, |last| failed + last.delay)
    }

    /// The backoff after a retry at the time `now`.
    pub fn next(last: Option<&Self>, failed: Time, now: Time) -> Self {
        let longer = last.filter(|last| !last.has_expired(failed)).map(|last| (last.delay * 2).min(Self::MAX));
        Self { delay: longer.unwrap_or(Self::INITIAL), updated: now }
    }
}
