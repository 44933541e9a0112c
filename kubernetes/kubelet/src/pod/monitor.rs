//! Watches a pod's containers and probes, and publishes the pod's status.

use std::{sync::Arc, time::Duration};

use api_client::Kind;
use schema::{Object, ObjectExt};
use tokio::sync::{Notify, watch};
use tonic::Status;

use super::{
    conditions::OWN, memory::Memory, observed::Observed, probe::Probes, report::Reporter, spec, status, worker::part,
};
use crate::{host::Host, runtime::Observer, time::Time};

/// A step that ends within this time is reported once, when it is over.
const LONG_STEP: Duration = Duration::from_secs(1);

pub struct Monitor {
    host: Arc<Host>,
    nudged: Arc<Notify>,
    observer: Observer,
    probes: Probes,
    pub reporter: Reporter,
    /// The last status that was computed. It can be newer than the API server's.
    status: Option<Object>,
}

/// What the worker knew when it began a step.
pub struct StepStart<'a> {
    pub pod: &'a Object,
    pub observed: &'a Observed,
    pub memory: Memory,
    /// The container that the step starts. It counts as running only after its `postStart` hook.
    pub starting: Option<String>,
    pub wanted: watch::Receiver<Arc<Object>>,
}

impl Monitor {
    pub fn new(host: Arc<Host>, pod: &Object, nudged: Arc<Notify>, mirror: Arc<Notify>) -> Self {
        Self {
            observer: Observer::new(host.runtime.clone(), &host.runtime_name, pod.uid()),
            reporter: Reporter::new(&host, pod, mirror),
            probes: Probes::new(nudged.clone()),
            status: None,
            nudged,
            host,
        }
    }

    pub async fn observe(&mut self) -> Result<Observed, Status> {
        self.observer.observe().await
    }

    /// Starts and stops probes, and computes the status with their results.
    pub fn status(&mut self, pod: &Object, observed: &Observed, memory: &mut Memory, now: Time) -> Object {
        self.probes.follow(&self.host, pod, observed);
        memory.health = self.probes.health();
        status::of_pod(pod, observed, memory, &self.host.node_addresses, now)
    }

    /// Returns the time until which the status is held back from the API server, if it is.
    pub fn publish(&mut self, pod: &Object, observed: &Observed, status: Object, now: Time) -> Option<Time> {
        self.report_backoff(pod, &status);
        if spec::is_terminal(status.text("/phase")) {
            // The scheduler gives the pod's resources to another pod as soon as it sees this status.
            self.host.admitted.remove(pod.uid());
        }
        let held = self.reporter.held(pod, observed, &status, now);
        if held.is_none() {
            self.reporter.set(status.clone());
        }
        self.status = Some(status);
        self.host.shown.set(&self.with_status(pod.clone()));
        held
    }

    /// Keeps the status current while the worker pulls an image, runs a hook or waits for a container to stop, so that
    /// another container that fails meanwhile stops getting traffic. Runs until the caller drops it.
    pub async fn follow_step(&mut self, step: StepStart<'_>) {
        let StepStart { pod, observed: before, mut memory, starting, mut wanted } = step;
        tokio::time::sleep(LONG_STEP).await;
        loop {
            let mut again = true;
            if let Ok(mut observed) = self.observe().await {
                let known = |id: &str| before.containers.iter().any(|container| container.id == id);
                observed.containers.retain(|one| starting.as_ref() != Some(&one.name) || known(&one.id));
                let mut pod = pod.clone();
                // Readiness gates are conditions that others set.
                pod["status"] = wanted.borrow_and_update()["status"].clone();
                let (pod, now) = (self.with_status(pod), Time::now());
                let status = self.status(&pod, &observed, &mut memory, now);
                // A terminal phase cannot be taken back, so it waits for the step's result.
                again =
                    !spec::is_terminal(status.text("/phase")) && self.publish(&pod, &observed, status, now).is_some();
            }
            tokio::select! {
                () = self.nudged.notified() => {}
                Ok(()) = wanted.changed() => {}
                () = tokio::time::sleep(LONG_STEP), if again => {}
            }
        }
    }

    /// The pod from the API with our newest status in it.
    pub fn with_status(&self, mut pod: Object) -> Object {
        if let Some(own) = &self.status
            && !spec::is_finished(&pod)
        {
            let mut status = own.clone();
            let others = pod.items("/status/conditions").iter().filter(|condition| {
                let is = |kind: &str| condition["type"] == kind;
                !OWN.iter().any(|own| is(own)) && !own.items("/conditions").iter().any(|own| is(own.text("/type")))
            });
            let others: Vec<Object> = others.cloned().collect();
            if let Some(conditions) = status["conditions"].as_array_mut() {
                conditions.extend(others);
            }
            pod["status"] = status;
        }
        pod
    }

    /// Records one event each time that a container enters its restart backoff.
    fn report_backoff(&self, pod: &Object, status: &Object) {
        let waits = |status: &Object, name: &str| {
            let statuses = status.items("/containerStatuses").iter().chain(status.items("/initContainerStatuses"));
            statuses
                .into_iter()
                .any(|own| own["name"] == name && own["state"]["waiting"]["reason"] == "CrashLoopBackOff")
        };
        for (_, container) in spec::containers(pod) {
            let name = container.text("/name");
            if waits(status, name) && !self.status.as_ref().is_some_and(|last| waits(last, name)) {
                let text = format!("Back-off restarting failed container {name} in pod {}", spec::full_name(pod));
                self.host.events.event_at(pod, &part(pod, name), Kind::Warning, "BackOff", text);
            }
        }
    }
}
