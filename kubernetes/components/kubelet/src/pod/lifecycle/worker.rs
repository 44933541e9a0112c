//! The pod worker. It observes the runtime, gets the next step from [`plan::next`], takes it, and observes again.
//!
//! An interrupted step (the pod is deleted, the kubelet dies) needs no rollback: the next observation shows its effect.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use api_client::Kind;
use api_types::{
    ApiObject,
    core::{Pod, PodPhase},
};
use rand::Rng;
use tokio::sync::{Notify, watch};
use tonic::Status;
use tracing::{debug, info, warn};

use super::{
    plan::{self, Step},
    resize, start, stop,
};
use crate::{
    host::Host,
    metrics::operations::OPERATIONS,
    pod::{
        admission, allocation, gc,
        preemption::Preemption,
        restart_all, source,
        state::{SyncError, VolumeState, WorkerState},
        status::{Monitor, StatusWriter, StepStart},
        volumes::{MountError, PodVolumes, SetUpError},
    },
    runtime::observed::Observed,
    spec,
    termination::Termination,
    time::Time,
    volume::gate,
};

/// The wait after the runtime failed to remove a container or a sandbox.
const REMOVE_RETRY: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);
const INITIAL_MOUNT_BACKOFF: Duration = Duration::from_millis(500);
const MAX_MOUNT_BACKOFF: Duration = Duration::from_secs(122);
/// An orphan frees its volumes within its grace period, and a longer backoff would add to the outage.
const ORPHAN_MOUNT_BACKOFF: Duration = Duration::from_secs(4);
/// A hold that is lifted without a restore on this node wakes no pod.
const HELD_MOUNT_BACKOFF: Duration = Duration::from_secs(16);
/// The jittered period, in seconds, in which the files in volumes are updated.
const RESYNC_SECONDS: std::ops::Range<u64> = 60..90;

/// A worker's inputs from the pod manager.
#[derive(Clone)]
pub struct Signals {
    /// The pod as its source has it.
    pub desired: watch::Receiver<Arc<Pod>>,
    /// Set when the pod is evicted or the node shuts down.
    pub termination: watch::Receiver<Option<Termination>>,
    /// Notified for a PLEG event or a new probe result.
    pub wake: Arc<Notify>,
    pub mirror_changed: Arc<Notify>,
}

pub struct Worker {
    host: Arc<Host>,
    signals: Signals,
    state: WorkerState,
    volumes: PodVolumes,
    admission_done: bool,
    preemption: Preemption,
    /// The creation time of a pod that this kubelet admitted, until its start latency is recorded.
    created: Option<Time>,
    cgroup_removed: bool,
    stop_times: stop::StopTimes,
    last_resync: Time,
    next_resync: Time,
    mount_backoff: Duration,
    /// Changes when a volume's directory has been restored.
    arrivals: watch::Receiver<()>,
}

impl Worker {
    pub fn new(host: Arc<Host>, signals: Signals) -> Self {
        Self {
            state: WorkerState { kubelet_start: host.start_time, ..WorkerState::default() },
            host,
            signals,
            volumes: PodVolumes::default(),
            admission_done: false,
            preemption: Preemption::default(),
            created: None,
            cgroup_removed: false,
            stop_times: stop::StopTimes::new(),
            last_resync: Time::now(),
            next_resync: Time::now(),
            mount_backoff: INITIAL_MOUNT_BACKOFF,
            arrivals: gate::arrivals(),
        }
    }

    /// Returns when nothing of the pod is left.
    pub async fn run(mut self) {
        let wake = self.signals.wake.clone();
        let mirror_changed = self.signals.mirror_changed.clone();
        let mut monitor = Monitor::new(self.host.clone(), self.signals.desired.clone(), wake, mirror_changed);
        // A pod that cannot be decoded is neither started nor stopped until it is replaced or deleted.
        let is_actionable = |pod: &Arc<Pod>| !pod.is_unreadable() || pod.is_deleted();
        drop(self.signals.desired.wait_for(is_actionable).await);
        let first_seen = Instant::now();
        self.state.recover_restarts(&self.signals.desired.borrow());
        let uid = self.signals.desired.borrow().metadata.uid.clone();
        let volume_owner = self.host.volumes.own(&uid).await;
        loop {
            if self.state.volumes == VolumeState::Unmounted {
                volume_owner.set_unmounted();
            }
            let began = Instant::now();
            let pod = monitor.with_status(self.desired());
            let observed = match monitor.observe().await {
                Ok(observed) => observed,
                Err(status) => {
                    // The node's health check already logs that the runtime is down.
                    debug!(error = %status.message(), pod = pod.name(), "cannot get the pod's runtime status");
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
            };
            if !self.admission_done
                && let Err(error) = restart_all::load_finished(&self.host.options, &pod, &mut self.state).await
            {
                warn!(%error, pod = pod.name(), "cannot read whether the pod has finished, retrying");
                // A backoff: no event says that the disk works again.
                tokio::time::sleep(RETRY).await;
                continue;
            }
            let mut desired = self.signals.desired.clone();
            let is_first = !self.admission_done;
            let mut termination = self.signals.termination.clone();
            let mut shutdown = self.host.shutting_down.clone();
            let was_shutting_down = *shutdown.borrow();
            let admitted = tokio::select! {
                biased;
                admitted = self.admit(&pod, &observed) => admitted,
                // Admission may wait for a device plugin.
                () = deleted_or_grace_shortened(&mut desired, &pod), if is_first => continue,
                Ok(_) = termination.wait_for(Option::is_some), if is_first => continue,
                // A shutdown stops only admitted pods. The next attempt rejects this one.
                Ok(_) = shutdown.wait_for(|has_begun| *has_begun), if is_first && !was_shutting_down => continue,
            };
            if let Err(error) = admitted {
                debug!(%error, pod = pod.name(), "admission is postponed");
                tokio::time::sleep(RETRY).await;
                continue;
            }
            let replaced = self.state.replaced.len();
            let pod = resize::sync(&self.host, pod, &observed, &mut self.state).await;
            if self.state.replaced.len() != replaced {
                // The status must not show a completed resize with a container that is no longer running.
                continue;
            }
            let now = Time::now();
            self.state.has_prepared_claims = self.host.dra.is_used_by(pod.uid());
            restart_all::mark_outdated(&pod, &observed, &mut self.state, now);
            let status = monitor.status(&pod, &observed, &mut self.state, now);
            if status.phase == PodPhase::Running
                && let Some(created) = self.created.take()
            {
                self.host.metrics.record_pod_start(now.since(created));
                OPERATIONS.pod_start_seconds.observe(first_seen.elapsed().as_secs_f64());
            }
            let delayed_until = monitor.publish(&pod, &observed, status, now);
            // The phase may have just become terminal.
            let pod = monitor.with_status(pod);

            let operation = match self.created {
                _ if self.state.is_terminating(&pod) => "kill",
                Some(_) => "create",
                None => "sync",
            };
            match plan::next(&pod, &observed, &self.state, now) {
                Step::Wait(until) => {
                    self.collect_garbage(&pod, &observed).await;
                    OPERATIONS.pod_worker(operation, began);
                    self.wait(&pod, &monitor, [until, delayed_until].into_iter().flatten().min()).await;
                }
                Step::Finish => {
                    if self.finish(&pod, &observed, &mut monitor.writer).await {
                        return;
                    }
                }
                step => {
                    self.state.replaced.extend(step.replaces(&pod, &observed));
                    self.record_finish(&step, &pod, &observed).await;
                    let mut desired = self.signals.desired.clone();
                    let mut termination = self.signals.termination.clone();
                    let earlier = self.state.termination.clone();
                    let hastens =
                        |new: &Option<Termination>| new.as_ref().is_some_and(|new| new.hastens(earlier.as_ref()));
                    let start = StepStart {
                        pod: &pod,
                        observed: &observed,
                        state: self.state.clone(),
                        starting: match &step {
                            Step::Start { container } => restart_all::start_group(&pod, &observed, container),
                            _ => Vec::new(),
                        },
                        desired: desired.clone(),
                    };
                    let uninterruptible = self.state.uninterruptible.clone();
                    let interrupted = async {
                        tokio::select! {
                            () = deleted_or_grace_shortened(&mut desired, &pod) => {}
                            Ok(_) = termination.wait_for(hastens) => {}
                        }
                        drop(uninterruptible.lock().await);
                    };
                    tokio::select! {
                        () = self.take(step, &pod, &observed) => {}
                        () = monitor.follow_step(start) => {}
                        () = interrupted => {}
                    }
                    OPERATIONS.pod_worker(operation, began);
                }
            }
        }
    }

    /// Picks up a termination request, and runs admission once, before anything of the pod is created.
    async fn admit(&mut self, pod: &Pod, observed: &Observed) -> Result<(), admission::Undecided> {
        if let Some(requested) = &*self.signals.termination.borrow_and_update() {
            requested.merge_into(&mut self.state.termination);
        }
        if pod.is_terminal() || self.state.termination.as_ref().is_some_and(|termination| termination.rejected) {
            self.host.admitted.remove(pod.uid());
        } else if !self.admission_done && observed.is_new() && !self.state.is_terminating(pod) {
            self.created = Some(Time::from_api(pod.metadata.creation_timestamp)).filter(|time| *time != Time(0));
            let pod = &allocation::as_reported(pod);
            if let Some(rejection) = admission::admit(&self.host, pod).await? {
                if rejection.reason.starts_with("OutOf")
                    && spec::is_critical(pod)
                    && self.preemption.make_room(&self.host, pod).await
                {
                    return Err(admission::Undecided::Preempting);
                }
                self.host.events.record(pod, Kind::Warning, &rejection.reason, &rejection.message);
                self.state.termination = Some(rejection.into());
            }
        } else if !self.admission_done && !pod.is_deleted() {
            self.host.admitted.insert(&allocation::as_reported(pod));
        }
        self.admission_done = true;
        Ok(())
    }

    async fn record_finish(&mut self, step: &Step, pod: &Pod, observed: &Observed) {
        let Some(sandbox) = step.finishes(pod, observed, &self.state) else { return };
        self.state.finished_sandbox = Some(sandbox);
        // A full disk must not keep the sidecars running.
        if let Err(error) = restart_all::save_finished(&self.host.options, pod, &self.state).await {
            warn!(%error, pod = pod.name(), "cannot record that the pod has finished");
        }
    }

    async fn collect_garbage(&mut self, pod: &Pod, observed: &Observed) {
        gc::collect(&self.host, pod, observed, &mut self.state).await;
        if pod.is_terminal() && !self.cgroup_removed {
            self.remove_cgroup(pod);
            self.host.update_qos_cgroups();
        }
    }

    fn remove_cgroup(&mut self, pod: &Pod) {
        match self.host.cgroups.remove_pod(pod) {
            Ok(()) => self.cgroup_removed = true,
            Err(error) => warn!(%error, pod = pod.name(), "cannot remove the pod's cgroup"),
        }
    }

    fn desired(&mut self) -> Pod {
        Pod::clone(&self.signals.desired.borrow_and_update())
    }

    async fn wait(&mut self, pod: &Pod, monitor: &Monitor, until: Option<Time>) {
        let resync = self.volumes.renew_at().map_or(self.next_resync, |renew| renew.min(self.next_resync));
        let mounted = self.state.volumes == VolumeState::Mounted;
        let next = until.map_or(resync, |until| if mounted { until.min(resync) } else { until });
        // The upper bound keeps the worker going if the clock is set back.
        let delay = next.since(Time::now()).min(Duration::from_secs(RESYNC_SECONDS.end));
        // Upstream updates volumes at every event of a running pod, so a container that restarts gets current files.
        let is_outdated = |worker: &Self| !worker.state.is_terminating(pod) && worker.volumes.has_changed_objects();
        // A container's start is such an event, but wakes nobody.
        let was_outdated = mounted && is_outdated(self);
        let certificates = self.volumes.certificates_changed();
        let mut has_new_certificates = false;
        tokio::select! {
            () = std::future::ready(()), if was_outdated => {}
            () = certificates.notified(), if !self.state.is_terminating(pod) => has_new_certificates = true,
            () = monitor.changed(&mut self.signals.desired, pod) => {}
            Ok(()) = self.signals.termination.changed() => {}
            () = self.signals.wake.notified() => {}
            () = self.volumes.slow_set_up_finished(), if !mounted => self.state.pod_error = None,
            Ok(()) = self.arrivals.changed(), if !mounted => {
                (self.state.pod_error, self.mount_backoff) = (None, INITIAL_MOUNT_BACKOFF);
            }
            () = self.last_resync.ahead_of_clock(), if mounted => {}
            () = tokio::time::sleep(delay), if until.is_some() || mounted => {}
        }
        // Downward API volumes may contain the labels and annotations.
        let changed = {
            let new = self.signals.desired.borrow();
            new.metadata.labels != pod.metadata.labels || new.metadata.annotations != pod.metadata.annotations
        };
        let is_due = resync <= Time::now() || self.last_resync.is_ahead_of_clock();
        if mounted && (is_due || changed || has_new_certificates || is_outdated(self)) {
            let pod = self.desired();
            self.mount(&pod).await;
        } else if has_new_certificates {
            // The pod need not wait for the end of its mount backoff.
            self.state.pod_error = None;
        }
    }

    async fn take(&mut self, step: Step, pod: &Pod, observed: &Observed) {
        match step {
            Step::Wait(_) | Step::Finish => {}
            Step::Fail(termination) => {
                self.host.events.record(pod, Kind::Normal, &termination.reason, &termination.message);
                self.state.termination = Some(termination);
            }
            Step::MountVolumes => self.mount(pod).await,
            Step::CreateSandbox { attempt } => self.create_sandbox(pod, attempt).await,
            Step::Start { container } => {
                if self.volumes.is_incomplete(pod) {
                    self.mount(pod).await;
                }
                for name in restart_all::start_group(pod, observed, &container) {
                    self.start(pod, observed, name).await;
                }
            }
            Step::Stop { id, container, message, reason } => {
                let address = observed.pod_address();
                let _stopping = gate::stop(pod.uid()).await;
                let stopped = stop::container(&self.host, pod, &id, &container, address, &message, reason).await;
                back_off_on_error(pod, stopped).await;
            }
            Step::StopPod { recreate } => back_off_on_error(pod, self.stop_pod(pod, observed, recreate).await).await,
            Step::Purge => {
                gc::remove_logs(&self.host.options, pod).await;
                let uninterruptible = self.state.uninterruptible.lock().await;
                if !gc::remove_from_runtime(&self.host, observed).await {
                    drop(uninterruptible);
                    tokio::time::sleep(REMOVE_RETRY).await;
                }
            }
            Step::UnmountVolumes => self.unmount(pod).await,
        }
    }

    async fn stop_pod(&mut self, pod: &Pod, observed: &Observed, recreate: bool) -> Result<(), Status> {
        let _stopping = gate::stop(pod.uid()).await;
        let host = &self.host;
        let state = &mut self.state;
        if recreate && !observed.sandboxes.is_empty() {
            let message = "Pod sandbox changed, it will be killed and re-created.";
            host.events.record(pod, Kind::Normal, "SandboxChanged", message);
        }
        let grace_override = state.termination.as_ref().and_then(|termination| termination.grace_period);
        // As upstream, `preStop` hooks get a second even without a grace period.
        let grace = grace_override.unwrap_or(i64::MAX).min(spec::grace_period(pod)).max(1);
        let stopped = stop::pod(host, pod, observed, grace, &mut self.stop_times, state).await;
        stopped.inspect_err(|status| {
            host.events.record(pod, Kind::Warning, "FailedKillPod", format!("error killing pod: {}", status.message()));
        })?;
        if !recreate {
            let report = |error| {
                let message = format!("Failed to unprepare dynamic resources: {error}");
                host.events.record(pod, Kind::Warning, "FailedUnprepareDynamicResources", message);
            };
            host.dra.unprepare(pod.uid(), report).await;
        }
        Ok(())
    }

    async fn mount(&mut self, pod: &Pod) {
        self.last_resync = Time::now();
        let period = rand::rng().random_range(RESYNC_SECONDS);
        match self.volumes.mount(&self.host, pod).await {
            Ok(()) => {
                self.state.volumes = VolumeState::Mounted;
                self.state.pod_error = None;
                self.mount_backoff = INITIAL_MOUNT_BACKOFF;
                self.next_resync = Time::now() + Duration::from_secs(period);
            }
            Err(errors) => {
                let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
                let failures = errors.iter().filter(|error| !matches!(error, MountError::Pending(_)));
                let failures: Vec<String> = failures.map(ToString::to_string).collect();
                for message in &failures {
                    self.host.events.record(pod, Kind::Warning, "FailedMount", message);
                }
                if failures.is_empty() {
                    self.mount_backoff = INITIAL_MOUNT_BACKOFF;
                }
                if errors.iter().any(|one| matches!(one, MountError::SetUp { source: SetUpError::OrphanedUser(_), .. }))
                {
                    self.mount_backoff = self.mount_backoff.min(ORPHAN_MOUNT_BACKOFF);
                }
                if errors.iter().any(|one| matches!(one, MountError::SetUp { source: SetUpError::Held(_), .. })) {
                    self.mount_backoff = self.mount_backoff.min(HELD_MOUNT_BACKOFF);
                }
                let retry_at = Time::now() + self.mount_backoff;
                self.mount_backoff = (self.mount_backoff * 2).min(MAX_MOUNT_BACKOFF);
                self.next_resync = retry_at;
                self.state.pod_error = Some(SyncError { reason: "", message: messages.join("; "), retry_at });
            }
        }
    }

    async fn unmount(&mut self, pod: &Pod) {
        match self.volumes.unmount(&self.host, pod).await {
            Ok(()) => self.state.volumes = VolumeState::Unmounted,
            Err(error) => {
                warn!(%error, pod = pod.name(), namespace = pod.namespace(), "cannot unmount volumes, retrying");
                self.host.events.record(pod, Kind::Warning, "FailedUnmount", error.to_string());
                tokio::time::sleep(self.mount_backoff.clamp(RETRY, REMOVE_RETRY)).await;
                self.mount_backoff = (self.mount_backoff * 2).min(MAX_MOUNT_BACKOFF);
            }
        }
    }

    async fn create_sandbox(&mut self, pod: &Pod, attempt: u32) {
        let mut network_error = self.host.network_error.clone();
        let error = network_error.borrow().clone().filter(|_| !pod.spec.host_network);
        if let Some(error) = error {
            self.host.events.record(pod, Kind::Warning, "NetworkNotReady", format!("network is not ready: {error}"));
            let _ = network_error.wait_for(Option::is_none).await;
        }
        self.state.pod_error = start::sandbox(&self.host, pod, attempt, &self.state).await.err();
    }

    async fn start(&mut self, pod: &Pod, observed: &Observed, name: String) {
        match start::container(&self.host, pod, observed, &self.volumes, &name, &mut self.state).await {
            Ok(()) => self.state.container_errors.remove(&name),
            Err(error) => self.state.container_errors.insert(name, error),
        };
    }

    /// Deletes the pod object and what is left of the pod on the node. Returns false if that has to be retried.
    async fn finish(&mut self, pod: &Pod, observed: &Observed, writer: &mut StatusWriter) -> bool {
        // A changed manifest must not wait for the API server: it may be the API server's own.
        let exists = !spec::is_static(pod) && writer.flush().await;
        // The pod's resources are released first, because a client that sees the deletion may reuse them.
        self.remove_cgroup(pod);
        self.host.admitted.remove(pod.uid());
        self.host.devices.release(pod.uid());
        if exists && let Err(error) = source::force_delete(&self.host.client, pod).await {
            warn!(%error, pod = pod.name(), namespace = pod.namespace(), "cannot delete the pod, retrying");
            tokio::time::sleep(RETRY).await;
            return false;
        }
        gc::remove_pod(&self.host, pod.uid(), observed).await;
        self.host.status_cache.remove(pod.uid());
        self.host.update_qos_cgroups();
        self.host.metrics.remove_pod(pod);
        gc::remove_logs(&self.host.options, pod).await;
        info!(pod = pod.name(), namespace = pod.namespace(), "pod removed");
        true
    }
}

async fn back_off_on_error(pod: &Pod, result: Result<(), Status>) {
    if let Err(status) = result {
        let error = status.message();
        warn!(%error, pod = pod.name(), namespace = pod.namespace(), "a request to the runtime failed, retrying");
        tokio::time::sleep(RETRY).await;
    }
}

/// Returns when the running step must be interrupted.
async fn deleted_or_grace_shortened(desired: &mut watch::Receiver<Arc<Pod>>, pod: &Pod) {
    let grace = spec::grace_period(pod);
    let sooner = |new: &Arc<Pod>| new.is_deleted() && (!pod.is_deleted() || spec::grace_period(new) < grace);
    if desired.wait_for(sooner).await.is_err() {
        std::future::pending::<()>().await;
    }
}
