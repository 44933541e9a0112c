//! Whether containers have started, live, and are ready: one task for each probe of a running container.

mod check;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api_client::Kind as EventKind;
use parking_lot::Mutex;
use rand::Rng;
use schema::{Object, ObjectExt};
use tokio::{
    sync::Notify,
    task::AbortHandle,
    time::{Instant, sleep, sleep_until},
};

use super::{
    memory::Health,
    observed::{Container, Observed, State},
    spec,
    worker::part,
};
use crate::{host::Host, time::Time};
use check::Outcome;
pub use check::dialed;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    Startup,
    Liveness,
    Readiness,
}

impl Kind {
    const ALL: [Self; 3] = [Self::Startup, Self::Liveness, Self::Readiness];

    fn field(self) -> &'static str {
        match self {
            Self::Startup => "startupProbe",
            Self::Liveness => "livenessProbe",
            Self::Readiness => "readinessProbe",
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Liveness => "Liveness",
            Self::Readiness => "Readiness",
        }
    }

    fn of(self, health: &mut Health) -> &mut Option<bool> {
        match self {
            Self::Startup => &mut health.started,
            Self::Liveness => &mut health.alive,
            Self::Readiness => &mut health.ready,
        }
    }
}

/// By container id.
type Results = Arc<Mutex<HashMap<String, Health>>>;

/// The probes of one pod.
pub struct Probes {
    results: Results,
    /// Wakes the pod's worker.
    nudge: Arc<Notify>,
    running: HashMap<(String, Kind), AbortHandle>,
}

impl Probes {
    pub fn new(nudge: Arc<Notify>) -> Self {
        Self { results: Results::default(), nudge, running: HashMap::new() }
    }

    pub fn health(&self) -> HashMap<String, Health> {
        self.results.lock().clone()
    }

    /// Starts and ends probes, as the pod's containers have started and ended.
    pub fn follow(&mut self, host: &Arc<Host>, pod: &Object, observed: &Observed) {
        let mut wanted = HashSet::new();
        for (role, container) in spec::containers(pod) {
            let running = observed.latest(container.text("/name")).filter(|latest| latest.state == State::Running);
            let Some(running) = running.filter(|_| role != spec::Role::Ephemeral) else { continue };
            if Kind::ALL.iter().all(|kind| container.get(kind.field()).is_none()) {
                continue;
            }
            let started = self.is_started(pod, container, running);
            for kind in Kind::ALL {
                let due = match kind {
                    Kind::Startup => !started && !pod.is_deleted(),
                    Kind::Liveness => started && !pod.is_deleted(),
                    Kind::Readiness => started,
                };
                if due && container.get(kind.field()).is_some() {
                    wanted.insert((running.id.clone(), kind));
                    self.start(host, pod, container, observed, running, kind);
                }
            }
        }
        self.running.retain(|key, task| {
            let keep = wanted.contains(key);
            if !keep {
                task.abort();
            }
            keep
        });
        self.results.lock().retain(|id, _| observed.containers.iter().any(|container| container.id == *id));
    }

    fn is_started(&self, pod: &Object, container: &Object, running: &Container) -> bool {
        if container.get(Kind::Startup.field()).is_none() {
            return true;
        }
        let mut results = self.results.lock();
        let health = results.entry(running.id.clone()).or_insert_with(|| {
            // It may have started before this kubelet has.
            let lists = ["/status/containerStatuses", "/status/initContainerStatuses"];
            let mut old = lists.into_iter().flat_map(|list| pod.items(list));
            let known = old.any(|old| old["containerID"] == running.reference.as_str() && old.flag("/started"));
            Health { started: known.then_some(true), ..Health::default() }
        });
        health.started == Some(true)
    }

    fn start(
        &mut self,
        host: &Arc<Host>,
        pod: &Object,
        container: &Object,
        observed: &Observed,
        running: &Container,
        kind: Kind,
    ) {
        let key = (running.id.clone(), kind);
        if self.running.contains_key(&key) {
            return;
        }
        let own = observed.sandboxes.first().and_then(|sandbox| sandbox.addresses.first());
        // A pod whose sandbox has died has no address. Its probes must not go to the node's instead.
        let address = if spec::is_host_network(pod) { host.node_addresses.first() } else { own };
        let probe = Probe {
            host: host.clone(),
            pod: pod.clone(),
            container: container.clone(),
            id: running.id.clone(),
            started: running.started,
            address: address.cloned().unwrap_or_default(),
            kind,
        };
        let (results, nudge) = (self.results.clone(), self.nudge.clone());
        let task = tokio::spawn(async move {
            probe
                .run(|result| {
                    let mut results = results.lock();
                    let place = kind.of(results.entry(probe.id.clone()).or_default());
                    if place.replace(result) != Some(result) {
                        nudge.notify_one();
                    }
                })
                .await;
        });
        self.running.insert(key, task.abort_handle());
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        self.running.values().for_each(AbortHandle::abort);
    }
}

struct Probe {
    host: Arc<Host>,
    pod: Object,
    container: Object,
    id: String,
    started: Time,
    address: String,
    kind: Kind,
}

/// What is asked over the network may be asked more often until it is there for the first time: a server that needs half a
/// second is not left waiting for a whole period. Such early failures count for nothing.
const EARLY: [u64; 6] = [50, 100, 200, 400, 800, 1600];

impl Probe {
    fn seconds(&self, field: &str, least: i64) -> u64 {
        let value = self.container[self.kind.field()][field].as_i64().unwrap_or(0).max(least);
        u64::try_from(value).unwrap_or(0)
    }

    /// Tells results as often as they come. Returns when there is nothing more to find out.
    async fn run(&self, tell: impl Fn(bool)) {
        let period = Duration::from_secs(self.seconds("periodSeconds", 1));
        let up = Time::now().since(self.started);
        sleep(Duration::from_secs(self.seconds("initialDelaySeconds", 0)).saturating_sub(up)).await;
        if self.host.started.elapsed() < period && up > period {
            // After a restart of the kubelet not all probes at once.
            let part = rand::rng().random::<f64>();
            sleep(period.mul_f64(part)).await;
        }
        if self.kind == Kind::Liveness {
            // Nobody is dead before it has begun.
            sleep(period.min(Duration::from_secs(1))).await;
        }
        let mut next = Instant::now();
        if self.kind != Kind::Liveness && self.container[self.kind.field()].get("exec").is_none() {
            for pause in EARLY.map(Duration::from_millis) {
                if next.elapsed() + pause > period {
                    break;
                }
                if matches!(self.check().await, Outcome::Passed(_)) {
                    next = Instant::now();
                    break;
                }
                sleep(pause).await;
            }
        }
        let (mut last, mut same) = (None, 0);
        loop {
            if let Some(passed) = self.once().await {
                same = if last == Some(passed) { same + 1 } else { 1 };
                last = Some(passed);
                let threshold = if passed { "successThreshold" } else { "failureThreshold" };
                if same >= self.seconds(threshold, 1) {
                    tell(passed);
                    if self.kind == Kind::Startup || (self.kind == Kind::Liveness && !passed) {
                        return;
                    }
                }
            }
            next = (next + period).max(Instant::now());
            sleep_until(next).await;
        }
    }

    async fn check(&self) -> Outcome {
        let limit = Duration::from_secs(self.seconds("timeoutSeconds", 1));
        let probe = &self.container[self.kind.field()];
        check::run(&self.host, probe, &self.container, &self.id, &self.address, limit).await
    }

    /// One try that counts. None: it could not be found out.
    async fn once(&self) -> Option<bool> {
        let begun = Instant::now();
        let mut outcome = self.check().await;
        for _ in 0..2 {
            if matches!(outcome, Outcome::Unknown(_)) {
                outcome = self.check().await;
            }
        }
        let name = self.kind.name();
        let say = |reason, message| {
            let part = part(&self.pod, self.container.text("/name"));
            self.host.events.event_at(&self.pod, &part, EventKind::Warning, reason, message);
        };
        let passed = match outcome {
            Outcome::Passed(None) => Some(true),
            Outcome::Passed(Some(doubt)) => {
                say("ProbeWarning", format!("{name} probe warning: {doubt}"));
                Some(true)
            }
            Outcome::Failed(output) => {
                say("Unhealthy", format!("{name} probe failed: {output}"));
                Some(false)
            }
            Outcome::Unknown(error) => {
                say("Unhealthy", format!("{name} probe errored and resulted in unknown state: {error}"));
                None
            }
        };
        self.host.metrics.probed(&self.pod, self.container.text("/name"), name, passed, begun.elapsed());
        passed
    }
}
