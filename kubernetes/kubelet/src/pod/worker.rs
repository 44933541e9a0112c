//! Carries one pod through its life: looks, decides by [`plan::next`], does that one step, and looks again.
//!
//! A step that is cut off (the pod is to end, the kubelet dies) needs no undoing, because the next look shows what it did.

use std::{sync::Arc, time::Duration};

use api_client::{DeleteOptions, Kind, resource::PODS};
use rand::Rng;
use schema::{Object, ObjectExt};
use tokio::sync::{Notify, watch};
use tonic::Status;
use tracing::{debug, info, warn};

use super::{
    admission, garbage, manifest,
    memory::{Memory, Trouble, Verdict, Volumes},
    monitor::{Monitor, StepStart},
    observed::Observed,
    plan::{self, Step, StopReason},
    report::Reporter,
    resize, restart_all, spec, start, stop,
    storage::Storage,
};
use crate::{host::Host, time::Time, volume};

/// Before the runtime is asked again to remove what it could not remove.
const REMOVE_RETRY: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);
/// Each is twice the one before.
const MOUNT_PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(122));
/// Seconds after which files in volumes are brought up to date.
const RESYNC: std::ops::Range<u64> = 60..90;

/// The part of a pod that an event is about.
pub fn part(pod: &Object, container: &str) -> String {
    let list = match spec::container(pod, container) {
        Some((spec::Role::Init | spec::Role::Sidecar, _)) => "initContainers",
        Some((spec::Role::Ephemeral, _)) => "ephemeralContainers",
        _ => "containers",
    };
    format!("spec.{list}{{{container}}}")
}

/// What others tell a worker.
pub struct Signals {
    /// The pod as the API or its manifest has it.
    pub wanted: watch::Receiver<Arc<Object>>,
    /// That it has to end, by the node's need.
    pub verdicts: watch::Receiver<Option<Verdict>>,
    /// Something has happened to a container.
    pub nudged: Arc<Notify>,
    /// Something was done to its mirror.
    pub mirror: Arc<Notify>,
}

pub struct Worker {
    host: Arc<Host>,
    wanted: watch::Receiver<Arc<Object>>,
    verdicts: watch::Receiver<Option<Verdict>>,
    nudged: Arc<Notify>,
    /// Whether it was decided that the pod may run here.
    judged: bool,
    /// When a pod that began here was made, until it runs.
    made: Option<Time>,
    memory: Memory,
    storage: Storage,
    mirror: Arc<Notify>,
    /// Whether the cgroup of the finished pod is gone.
    cgroup_removed: bool,
    begun: stop::Begun,
    resync: Time,
    /// Before volumes that could not be mounted are tried again.
    mount_pause: Duration,
}

impl Worker {
    pub fn new(host: Arc<Host>, signals: Signals) -> Self {
        let Signals { wanted, verdicts, nudged, mirror } = signals;
        Self {
            memory: Memory { since: host.began, ..Memory::default() },
            storage: Storage::default(),
            mirror,
            cgroup_removed: false,
            begun: stop::Begun::new(),
            resync: Time::now(),
            mount_pause: MOUNT_PAUSES.0,
            host,
            wanted,
            verdicts,
            nudged,
            judged: false,
            made: None,
        }
    }

    /// Returns when nothing of the pod is left.
    pub async fn run(mut self) {
        let mut monitor = Monitor::new(self.host.clone(), &self.current(), self.nudged.clone(), self.mirror.clone());
        loop {
            let pod = monitor.with_status(self.current());
            let observed = match monitor.observe().await {
                Ok(observed) => observed,
                Err(status) => {
                    // That the runtime is away is said once, for the node.
                    debug!(error = %status.message(), pod = pod.name(), "the runtime does not tell of the pod's containers");
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
            };
            if let Err(error) = self.judge(&pod, &observed).await {
                debug!(%error, pod = pod.name(), "admission is postponed");
                tokio::time::sleep(RETRY).await;
                continue;
            }
            let pod = resize::follow(&self.host, pod, &observed, &mut self.memory).await;
            let now = Time::now();
            self.memory.outdated = restart_all::outdated(&pod, &observed, now);
            let status = monitor.status(&pod, &observed, &mut self.memory, now);
            if status["phase"] == "Running"
                && let Some(made) = self.made.take()
            {
                self.host.metrics.started(now.since(made));
            }
            let held = monitor.publish(&pod, &observed, status, now);
            // The phase may have just become terminal.
            let pod = monitor.with_status(pod);

            match plan::next(&pod, &observed, &self.memory, now) {
                Step::Wait(until) => {
                    self.tidy(&pod, &observed).await;
                    self.wait(&pod, [until, held].into_iter().flatten().min()).await;
                }
                Step::Finish => {
                    if self.finish(&pod, &observed, &mut monitor.reporter).await {
                        return;
                    }
                }
                step => {
                    let (mut wanted, mut verdicts) = (self.wanted.clone(), self.verdicts.clone());
                    let ending = self.memory.verdict.is_some();
                    let start = StepStart {
                        pod: &pod,
                        observed: &observed,
                        memory: self.memory.clone(),
                        starting: if let Step::Start { container } = &step { Some(container.clone()) } else { None },
                        wanted: self.wanted.clone(),
                    };
                    tokio::select! {
                        () = self.take(step, &pod, &observed) => {}
                        () = monitor.follow_step(start) => {}
                        () = cut_off(&mut wanted, &pod) => {}
                        Ok(_) = verdicts.wait_for(Option::is_some), if !ending => {}
                    }
                }
            }
        }
    }

    /// Takes the verdicts of others, and one of its own before anything of the pod is made.
    async fn judge(&mut self, pod: &Object, observed: &Observed) -> Result<(), admission::Undecided> {
        if self.memory.verdict.is_none() {
            self.memory.verdict.clone_from(&self.verdicts.borrow_and_update());
        }
        let over = spec::is_finished(pod) || self.memory.verdict.as_ref().is_some_and(|verdict| verdict.refused);
        if over {
            self.host.admitted.remove(pod.uid());
        } else if !self.judged && (observed.is_new() && !pod.is_deleted()) {
            self.made = Some(Time::parse(pod.text("/metadata/creationTimestamp"))).filter(|made| *made != Time(0));
            if let Some(verdict) = admission::decide(&self.host, pod).await? {
                let message = verdict.message.trim_start_matches("Pod was rejected: ");
                self.host.events.event(pod, Kind::Warning, &verdict.reason, message);
                self.memory.verdict = Some(verdict);
            }
        } else if !self.judged {
            self.host.admitted.put(pod);
        }
        self.judged = true;
        Ok(())
    }

    async fn tidy(&mut self, pod: &Object, observed: &Observed) {
        garbage::collect(&self.host, pod, observed, &mut self.memory).await;
        if spec::is_finished(pod) && !self.cgroup_removed {
            self.remove_cgroup(pod);
            self.host.share_processors();
        }
    }

    fn remove_cgroup(&mut self, pod: &Object) {
        match self.host.cgroups.remove_pod(pod) {
            Ok(()) => self.cgroup_removed = true,
            Err(error) => warn!(%error, pod = pod.name(), "the pod's control group stays"),
        }
    }

    fn current(&mut self) -> Object {
        Object::clone(&self.wanted.borrow_and_update())
    }

    async fn wait(&mut self, pod: &Object, until: Option<Time>) {
        let resync = match self.storage.renew_at() {
            Some(renew) => renew.min(self.resync),
            None => self.resync,
        };
        let mounted = self.memory.volumes == Volumes::Mounted;
        let next = until.map_or(resync, |until| if mounted { until.min(resync) } else { until });
        // However the clock is set meanwhile.
        let pause = next.since(Time::now()).min(Duration::from_secs(RESYNC.end));
        let asleep = async {
            if until.is_none() && !mounted { std::future::pending().await } else { tokio::time::sleep(pause).await }
        };
        tokio::select! {
            _ = self.wanted.changed() => {}
            Ok(()) = self.verdicts.changed() => {}
            () = self.nudged.notified() => {}
            () = asleep => {}
        }
        // Labels and annotations may stand in files of the pod.
        let described = |pod: &Object| ["labels", "annotations"].map(|part| pod["metadata"][part].clone());
        if mounted && (resync <= Time::now() || described(&self.wanted.borrow()) != described(pod)) {
            let pod = self.current();
            self.mount(&pod).await;
        }
    }

    async fn take(&mut self, step: Step, pod: &Object, observed: &Observed) {
        let address = observed.sandboxes.first().and_then(|sandbox| sandbox.addresses.first()).map(String::as_str);
        let done = match step {
            Step::Wait(_) | Step::Finish => Ok(()),
            Step::Fail(verdict) => {
                self.host.events.event(pod, Kind::Normal, &verdict.reason, verdict.message.clone());
                self.memory.verdict = Some(verdict);
                Ok(())
            }
            Step::MountVolumes => {
                self.mount(pod).await;
                Ok(())
            }
            Step::CreateSandbox { attempt } => {
                self.create_sandbox(pod, attempt).await;
                Ok(())
            }
            Step::Start { container } => {
                self.start(pod, observed, &container).await;
                Ok(())
            }
            Step::Stop { id, container, message, because } => {
                if because == StopReason::Changed {
                    self.memory.replaced.insert(id.clone());
                }
                stop::container(&self.host, pod, &id, &container, address, &message, because).await
            }
            Step::StopPod { again } => {
                if again && !observed.sandboxes.is_empty() {
                    let message = "Pod sandbox changed, it will be killed and re-created.";
                    self.host.events.event(pod, Kind::Normal, "SandboxChanged", message);
                }
                let given = self.memory.verdict.as_ref().and_then(|verdict| verdict.grace);
                let grace = given.unwrap_or_else(|| stop::pod_grace(pod));
                let stopped = stop::all(&self.host, pod, observed, grace, &mut self.begun, &mut self.memory.stopped);
                stopped.await.inspect_err(|status| {
                    let message = format!("error killing pod: {}", status.message());
                    self.host.events.event(pod, Kind::Warning, "FailedKillPod", message);
                })
            }
            Step::Purge => {
                garbage::remove_logs(&self.host.options, pod);
                if !garbage::remove_from_runtime(&self.host, observed).await {
                    tokio::time::sleep(REMOVE_RETRY).await;
                }
                Ok(())
            }
            Step::UnmountVolumes => {
                self.unmount(pod).await;
                Ok(())
            }
        };
        if let Err(status) = done {
            self.complain(pod, &status).await;
        }
    }

    async fn complain(&self, pod: &Object, status: &Status) {
        warn!(error = %status.message(), pod = pod.name(), namespace = pod.namespace(), "the runtime refused, trying again");
        tokio::time::sleep(RETRY).await;
    }

    async fn mount(&mut self, pod: &Object) {
        let pause = rand::rng().random_range(RESYNC);
        match self.storage.mount(&self.host, pod).await {
            Ok(()) => {
                self.memory.volumes = Volumes::Mounted;
                self.memory.pod_trouble = None;
                self.mount_pause = MOUNT_PAUSES.0;
                self.resync = Time::now() + Duration::from_secs(pause);
            }
            Err(failures) => {
                for message in &failures {
                    self.host.events.event(pod, Kind::Warning, "FailedMount", message.clone());
                }
                let message = failures.join("; ");
                let retry = Time::now() + self.mount_pause;
                self.mount_pause = (self.mount_pause * 2).min(MOUNT_PAUSES.1);
                self.resync = retry;
                self.memory.pod_trouble = Some(Trouble { reason: "", message, retry });
            }
        }
    }

    async fn unmount(&mut self, pod: &Object) {
        match self.storage.unmount(&self.host, pod).await {
            Ok(()) => self.memory.volumes = Volumes::Gone,
            Err(error) => {
                warn!(%error, pod = pod.name(), namespace = pod.namespace(), "volumes not unmounted, trying again");
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    async fn create_sandbox(&mut self, pod: &Object, attempt: u32) {
        if !spec::is_host_network(pod) {
            let mut network = self.host.network.clone();
            let trouble = network.borrow().clone();
            if let Some(trouble) = trouble {
                self.host.events.event(
                    pod,
                    Kind::Warning,
                    "NetworkNotReady",
                    format!("network is not ready: {trouble}"),
                );
                let _ = network.wait_for(Option::is_none).await;
            }
        }
        self.memory.pod_trouble = start::sandbox(&self.host, pod, attempt).await.err();
    }

    async fn start(&mut self, pod: &Object, observed: &Observed, name: &str) {
        let place = start::Place { pod, observed, volumes: &self.storage.volumes };
        match start::container(&self.host, &place, name, &mut self.memory).await {
            Ok(()) => {
                self.memory.trouble.remove(name);
            }
            Err(trouble) => {
                self.memory.trouble.insert(name.to_owned(), trouble);
            }
        }
    }

    /// Tells the API server that the pod is gone, and removes its last traces. False: not yet.
    async fn finish(&mut self, pod: &Object, observed: &Observed, reporter: &mut Reporter) -> bool {
        // A manifest's change must not wait for the API server: it may be the API server's own.
        let known = !manifest::is_static(pod) && reporter.written().await;
        // Whoever sees that the pod is gone may count on what it had.
        self.remove_cgroup(pod);
        self.host.admitted.remove(pod.uid());
        if known {
            let options =
                DeleteOptions { grace_period_seconds: Some(0), uid: Some(pod.uid().to_owned()), ..Default::default() };
            match self.host.client.delete(&PODS, pod.namespace(), pod.name(), &options).await {
                Ok(_) => {}
                // Already gone, or another pod has the name.
                Err(error) if error.is_not_found() || error.is_conflict() => {}
                Err(error) => {
                    warn!(%error, pod = pod.name(), namespace = pod.namespace(), "pod not deleted, trying again");
                    tokio::time::sleep(RETRY).await;
                    return false;
                }
            }
        }
        remove(&self.host, pod.uid(), observed).await;
        self.host.shown.remove(pod.uid());
        self.host.share_processors();
        self.host.metrics.forget(pod);
        garbage::remove_logs(&self.host.options, pod);
        info!(pod = pod.name(), namespace = pod.namespace(), "pod removed");
        true
    }
}

/// Removes what has ended from the runtime, and the pod's directory. The roster finds what stays, and tries again.
pub async fn remove(host: &Host, uid: &str, observed: &Observed) {
    garbage::remove_from_runtime(host, observed).await;
    if let Err(error) = volume::forget(&host.options, uid) {
        warn!(%error, uid, "the pod's folder stays");
    }
}

/// Returns when the pod is to end, or to end sooner.
async fn cut_off(wanted: &mut watch::Receiver<Arc<Object>>, pod: &Object) {
    let grace = stop::pod_grace(pod);
    let sooner = |new: &Arc<Object>| new.is_deleted() && (!pod.is_deleted() || stop::pod_grace(new) < grace);
    if wanted.wait_for(sooner).await.is_err() {
        std::future::pending::<()>().await;
    }
}
