//! Startup, liveness and readiness probes. Each probe of a running container has a task of its own.

mod check;
pub mod http;
mod worker;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api_types::{
    ApiObject,
    core::{Container, Pod, Probe},
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

pub use check::exec_output;

use super::state::{ProbeResults, WorkerState};
use crate::{
    host::Host,
    runtime::observed::{Observed, RuntimeContainer, RuntimeState},
    spec,
};
use worker::ProbeWorker;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ProbeType {
    Startup,
    Liveness,
    Readiness,
}

impl ProbeType {
    const ALL: [Self; 3] = [Self::Startup, Self::Liveness, Self::Readiness];

    fn spec(self, container: &Container) -> Option<&Probe> {
        match self {
            Self::Startup => container.startup_probe.as_deref(),
            Self::Liveness => container.liveness_probe.as_deref(),
            Self::Readiness => container.readiness_probe.as_deref(),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Liveness => "Liveness",
            Self::Readiness => "Readiness",
        }
    }

    fn result(self, results: &mut ProbeResults) -> &mut Option<bool> {
        match self {
            Self::Startup => &mut results.startup,
            Self::Liveness => &mut results.liveness,
            Self::Readiness => &mut results.readiness,
        }
    }
}

/// The probes of one pod. Dropping it stops them.
pub struct Probes {
    /// By container id.
    results: Arc<Mutex<HashMap<String, ProbeResults>>>,
    /// Wakes the pod's worker when a result changes.
    wake: Arc<Notify>,
    /// The pod for events and metrics. All probes share it, because it may be large.
    pod: Option<Arc<Pod>>,
    tasks: HashMap<(String, ProbeType), AbortOnDropHandle<()>>,
}

impl Probes {
    pub fn new(wake: Arc<Notify>) -> Self {
        Self { results: Arc::default(), wake, pod: None, tasks: HashMap::new() }
    }

    pub fn results(&self) -> HashMap<String, ProbeResults> {
        self.results.lock().clone()
    }

    /// Starts and stops probes according to which containers are running.
    pub fn sync(&mut self, host: &Arc<Host>, pod: &Pod, observed: &Observed, state: &WorkerState) {
        // A pod whose sandbox has died has no address. Its probes must not go to the node's instead.
        let node_address = host.node_addresses.first().map(String::as_str);
        let address = if pod.spec.host_network { node_address } else { observed.pod_address() };
        // A probe may depend on a later container, whose image is still being pulled. As upstream, it cannot stop a
        // regular container before each of them has had an attempt to start.
        let all_tried = pod.spec.containers.iter().all(|container| {
            observed.latest(&container.name).is_some() || state.container_errors.contains_key(container.name.as_str())
        });
        let mut active = HashSet::new();
        for container in pod.spec.init_containers.iter().chain(&pod.spec.containers) {
            let running = observed.latest(&container.name).filter(|latest| latest.state == RuntimeState::Running);
            let Some(running) = running else { continue };
            let started = self.is_started(host, pod, container, running);
            let is_init = pod.spec.init_containers.iter().any(|init| init.name == container.name);
            let may_stop = !pod.is_deleted() && (all_tried || is_init);
            for type_ in ProbeType::ALL {
                let due = match type_ {
                    ProbeType::Startup => !started && may_stop,
                    ProbeType::Liveness => started && may_stop,
                    ProbeType::Readiness => started,
                };
                let Some(probe) = type_.spec(container).filter(|_| due) else { continue };
                let key = (running.id.clone(), type_);
                active.insert(key.clone());
                if !self.tasks.contains_key(&key) {
                    let pod = self.pod.get_or_insert_with(|| Arc::new(pod.clone())).clone();
                    let task = self.spawn(ProbeWorker {
                        host: host.clone(),
                        pod,
                        container: container.clone(),
                        probe: probe.clone(),
                        type_,
                        container_id: running.id.clone(),
                        container_started: running.started,
                        address: address.unwrap_or_default().to_owned(),
                    });
                    self.tasks.insert(key, task);
                }
            }
        }
        self.tasks.retain(|key, _| active.contains(key));
        self.results.lock().retain(|id, _| observed.containers.iter().any(|container| container.id == *id));
    }

    fn is_started(&self, host: &Host, pod: &Pod, container: &Container, running: &RuntimeContainer) -> bool {
        let Some(probe) = ProbeType::Startup.spec(container) else { return true };
        let mut results = self.results.lock();
        let results = results.entry(running.id.clone()).or_insert_with(|| {
            // The startup probe may have passed before this kubelet started.
            let passed = spec::container_statuses(pod)
                .any(|status| status.container_id == running.reference && status.started == Some(true));
            // The status of a static pod does not survive a restart of the kubelet.
            let passed =
                passed || (spec::is_static(pod) && has_outlived(probe, host.start_time.since(running.started)));
            ProbeResults { startup: passed.then_some(true), ..ProbeResults::default() }
        });
        results.startup == Some(true)
    }

    fn spawn(&self, worker: ProbeWorker) -> AbortOnDropHandle<()> {
        let results = self.results.clone();
        let wake = self.wake.clone();
        AbortOnDropHandle::new(host::task::spawn(async move {
            let report = |result| {
                let mut results = results.lock();
                let stored = worker.type_.result(results.entry(worker.container_id.clone()).or_default());
                if stored.replace(result) != Some(result) {
                    wake.notify_one();
                }
            };
            worker.run(report).await;
        }))
    }
}

/// Whether a container has run for so long that a startup probe which never passed would have stopped it.
fn has_outlived(probe: &Probe, uptime: Duration) -> bool {
    let attempts = i64::from(probe.failure_threshold) * i64::from(probe.period_seconds.max(probe.timeout_seconds));
    uptime.as_secs() > (i64::from(probe.initial_delay_seconds) + attempts).unsigned_abs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_startup_probe_is_outlived_only_after_its_last_attempt() {
        for (timeout_seconds, last) in [(1, 35), (20, 65)] {
            let probe = Probe {
                initial_delay_seconds: 5,
                period_seconds: 10,
                timeout_seconds,
                failure_threshold: 3,
                ..Probe::default()
            };
            let outlived = [0, last, last + 1].map(|uptime| has_outlived(&probe, Duration::from_secs(uptime)));
            assert_eq!(outlived, [false, false, true]);
        }
    }
}
