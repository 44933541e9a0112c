//! Watches a pod's containers and probes, and publishes the pod's status.

use std::{sync::Arc, time::Duration};

use api_client::Kind;
use api_types::{
    ApiObject,
    core::{Pod, PodStatus},
};
use tokio::sync::{Notify, watch};
use tonic::Status;

use super::{StatusWriter, conditions::is_foreign, container::CRASH_LOOP_BACK_OFF, device_health, generate};
use crate::{
    host::Host,
    pod::{probe::Probes, state::WorkerState},
    runtime::{
        Observer,
        observed::{Observed, RuntimeContainer},
    },
    spec,
    time::Time,
};

/// A step that ends within this time is reported once, when it is over.
const LONG_STEP: Duration = Duration::from_secs(1);

pub struct Monitor {
    host: Arc<Host>,
    wake: Arc<Notify>,
    observer: Observer,
    probes: Probes,
    pub writer: StatusWriter,
    /// The last status that was computed. It can be newer than the API server's.
    status: Option<PodStatus>,
}

/// What the worker knew when it began a step.
pub struct StepStart<'a> {
    pub pod: &'a Pod,
    pub observed: &'a Observed,
    pub state: WorkerState,
    /// The containers that the step starts. They count as running only after their `postStart` hooks.
    pub starting: Vec<String>,
    pub desired: watch::Receiver<Arc<Pod>>,
}

impl Monitor {
    pub fn new(
        host: Arc<Host>,
        desired: watch::Receiver<Arc<Pod>>,
        wake: Arc<Notify>,
        mirror_changed: Arc<Notify>,
    ) -> Self {
        let observer = Observer::new(host.runtime.clone(), &host.runtime_name, desired.borrow().uid())
            .ordered_like(&host.node_addresses);
        Self {
            observer,
            writer: StatusWriter::new(&host, desired, mirror_changed),
            probes: Probes::new(wake.clone()),
            status: None,
            wake,
            host,
        }
    }

    pub async fn observe(&mut self) -> Result<Observed, Status> {
        self.observer.observe().await
    }

    /// Starts and stops probes, and computes the status with their results.
    pub fn status(&mut self, pod: &Pod, observed: &Observed, state: &mut WorkerState, now: Time) -> PodStatus {
        self.probes.sync(&self.host, pod, observed, state);
        state.probes = self.probes.results();
        let mut status = generate(pod, observed, state, &self.host.node_addresses, now);
        device_health::add(&self.host, pod, &mut status);
        status
    }

    /// Hands the status to the writer and the status cache. If the write is delayed, returns until when.
    pub fn publish(&mut self, pod: &Pod, observed: &Observed, status: PodStatus, now: Time) -> Option<Time> {
        self.record_backoff(pod, &status);
        self.host.metrics.record_terminations(self.status.as_ref().unwrap_or(&pod.status), &status);
        if status.phase.is_terminal() {
            // The scheduler gives the pod's resources to another pod as soon as it sees this status.
            self.host.admitted.remove(pod.uid());
            // Another component may have set the phase of a pod that still runs.
            if !observed.containers.iter().any(RuntimeContainer::may_run) {
                self.host.devices.release(pod.uid());
            }
        }
        let delayed_until = self.writer.delay_until(pod, observed, &status, now);
        if delayed_until.is_none() {
            self.writer.set(status.clone());
        }
        self.status = Some(status);
        self.host.status_cache.set(&self.with_status(pod.clone()));
        delayed_until
    }

    /// Keeps the status current while the worker pulls an image, runs a hook or waits for a container to stop, so that
    /// another container that fails meanwhile stops getting traffic. Runs until the caller drops the future.
    pub async fn follow_step(&mut self, step: StepStart<'_>) {
        let StepStart { pod, observed: before, mut state, starting, mut desired } = step;
        tokio::time::sleep(LONG_STEP).await;
        loop {
            let mut retry = true;
            if let Ok(mut observed) = self.observe().await {
                let existed = |id: &str| before.containers.iter().any(|container| container.id == id);
                observed.containers.retain(|one| !starting.contains(&one.name) || existed(&one.id));
                // Readiness gates depend on conditions that other components set.
                let pod = Pod { status: desired.borrow_and_update().status.clone(), ..pod.clone() };
                let pod = self.with_status(pod);
                let now = Time::now();
                let status = self.status(&pod, &observed, &mut state, now);
                // A terminal phase cannot be taken back, so it waits for the step's result.
                retry = !status.phase.is_terminal() && self.publish(&pod, &observed, status, now).is_some();
            }
            tokio::select! {
                () = self.wake.notified() => {}
                Ok(()) = desired.changed() => {}
                () = tokio::time::sleep(LONG_STEP), if retry => {}
            }
        }
    }

    /// Replaces the status of a pod from the API with the last computed one, and keeps other components' conditions
    /// and claims.
    pub fn with_status(&self, mut pod: Pod) -> Pod {
        if let Some(own) = self.status.as_ref().filter(|_| !pod.is_terminal()) {
            let from_api = std::mem::replace(&mut pod.status, own.clone());
            pod.status.resource_claim_statuses = from_api.resource_claim_statuses;
            pod.status.extended_resource_claim_status = from_api.extended_resource_claim_status;
            for condition in from_api.conditions.iter().filter(|condition| is_foreign(condition, &own.conditions)) {
                pod.status.conditions.push(condition.clone());
            }
        }
        pod
    }

    /// Waits until `desired` differs from `pod`, which has the last computed status. The kubelet's own status updates
    /// come back from the API server, and are no reason to observe the runtime again.
    pub async fn changed(&self, desired: &mut watch::Receiver<Arc<Pod>>, pod: &Pod) {
        while desired.changed().await.is_ok() {
            let mut new = self.with_status(Pod::clone(&desired.borrow_and_update()));
            new.metadata.resource_version.clone_from(&pod.metadata.resource_version);
            if new != *pod {
                return;
            }
        }
    }

    /// Records one event each time that a container enters its restart backoff.
    fn record_backoff(&self, pod: &Pod, status: &PodStatus) {
        let was_in_backoff = |name| self.status.iter().flat_map(containers_in_backoff).any(|other| other == name);
        for name in containers_in_backoff(status).filter(|name| !was_in_backoff(*name)) {
            let message = format!("Back-off restarting failed container {name} in pod {}", spec::full_name(pod));
            self.host.container_event(pod, name, Kind::Warning, "BackOff", message);
        }
    }
}

fn containers_in_backoff(status: &PodStatus) -> impl Iterator<Item = &str> {
    let statuses = status.init_container_statuses.iter().chain(&status.container_statuses);
    statuses
        .filter(|status| status.state.waiting.as_ref().is_some_and(|waiting| waiting.reason == CRASH_LOOP_BACK_OFF))
        .map(|status| status.name.as_str())
}
