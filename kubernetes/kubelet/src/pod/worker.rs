//! Carries one pod through its life: looks, decides by [`plan::next`], does that one step, and looks again.
//!
//! A step that is cut off (the pod is to end, the kubelet dies) needs no undoing, because the next look shows what it did.

use std::{path::Path, sync::Arc, time::Duration};

use api_client::{DeleteOptions, Kind, resource::PODS};
use rand::Rng;
use schema::{Object, ObjectExt};
use tokio::sync::{Notify, watch};
use tonic::Status;
use tracing::{debug, info, warn};

use super::{
    admission::Place,
    conditions::OWN,
    config, manifest,
    memory::{Memory, Trouble, Verdict, Volumes},
    observed::{Container, Observed},
    plan::{self, Step, StopReason},
    probe::Probes,
    report::Reporter,
    resize, spec, start, status, stop,
    storage::Storage,
};
use crate::{host::Host, runtime::Observer, time::Time, volume};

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
    observer: Observer,
    reporter: Reporter,
    /// What was told last. It is newer than what the API shows.
    status: Option<Object>,
    begun: stop::Begun,
    probes: Probes,
    resync: Time,
    /// Before volumes that could not be mounted are tried again.
    mount_pause: Duration,
}

impl Worker {
    pub fn new(host: Arc<Host>, signals: Signals) -> Self {
        let Signals { wanted, verdicts, nudged, mirror } = signals;
        let pod = wanted.borrow().clone();
        Self {
            memory: Memory { since: host.began, ..Memory::default() },
            storage: Storage::default(),
            observer: Observer::new(host.runtime.clone(), &host.runtime_name, pod.uid()),
            reporter: Reporter::new(&host, &pod, mirror),
            status: None,
            begun: stop::Begun::new(),
            probes: Probes::new(nudged.clone()),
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
        loop {
            let pod = self.current();
            let observed = match self.observer.observe().await {
                Ok(observed) => observed,
                Err(status) => {
                    // That the runtime is away is said once, for the node.
                    debug!(error = %status.message(), pod = pod.name(), "the runtime does not tell of the pod's containers");
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
            };
            self.judge(&pod, &observed);
            let pod = resize::follow(&self.host, pod, &observed, &mut self.memory).await;
            self.probes.follow(&self.host, &pod, &observed);
            self.memory.health = self.probes.health();
            let now = Time::now();
            let status = status::of_pod(&pod, &observed, &self.memory, &self.host.node_addresses, now);
            if status["phase"] == "Running"
                && let Some(made) = self.made.take()
            {
                self.host.metrics.started(now.since(made));
            }
            self.tell_back_off(&pod, &status);
            let held = self.reporter.held(&pod, &observed, &status, now);
            if held.is_none() {
                self.reporter.set(status.clone());
            }
            self.status = Some(status);
            self.host.shown.set(&self.with_status(pod.clone()));

            match plan::next(&pod, &observed, &self.memory, now) {
                Step::Wait(until) => {
                    self.tidy(&observed).await;
                    self.wait(&pod, [until, held].into_iter().flatten().min()).await;
                }
                Step::Finish => {
                    if self.finish(&pod, &observed).await {
                        return;
                    }
                }
                step => {
                    let (mut wanted, mut verdicts) = (self.wanted.clone(), self.verdicts.clone());
                    let ending = self.memory.verdict.is_some();
                    tokio::select! {
                        () = self.take(step, &pod, &observed) => {}
                        () = cut_off(&mut wanted, &pod) => {}
                        Ok(_) = verdicts.wait_for(Option::is_some), if !ending => {}
                    }
                }
            }
        }
    }

    /// Takes the verdicts of others, and one of its own before anything of the pod is made.
    fn judge(&mut self, pod: &Object, observed: &Observed) {
        if self.memory.verdict.is_none() {
            self.memory.verdict.clone_from(&self.verdicts.borrow_and_update());
        }
        let over = spec::is_finished(pod) || self.memory.verdict.as_ref().is_some_and(|verdict| verdict.refused);
        if over {
            self.host.admitted.remove(pod.uid());
        } else if !self.judged && (observed.is_new() && !pod.is_deleted()) {
            let node = self.host.node_now();
            let place = Place {
                node: &node,
                pressure: &self.host.pressure.borrow().clone(),
                unsafe_sysctls: &self.host.options.unsafe_sysctls,
                shutting_down: *self.host.shutting_down.borrow(),
            };
            self.made = Some(Time::parse(pod.text("/metadata/creationTimestamp"))).filter(|made| *made != Time(0));
            if let Err(verdict) = self.host.admitted.admit(pod, &place) {
                let message = verdict.message.trim_start_matches("Pod was rejected: ");
                self.host.events.event(pod, Kind::Warning, &verdict.reason, message);
                self.memory.verdict = Some(verdict);
            }
        } else if !self.judged {
            self.host.admitted.put(pod);
        }
        self.judged = true;
    }

    /// Once for each failure that has to be waited after.
    fn tell_back_off(&self, pod: &Object, status: &Object) {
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

    /// Removes ended containers that have a successor which has ended too.
    async fn tidy(&self, observed: &Observed) {
        for container in plan::surplus(observed) {
            remove_container(&self.host, container).await;
        }
    }

    fn current(&mut self) -> Object {
        let pod = Object::clone(&self.wanted.borrow_and_update());
        self.with_status(pod)
    }

    /// The pod from the API with our newest status in it.
    fn with_status(&self, mut pod: Object) -> Object {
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
                stop::all(&self.host, pod, observed, grace, &mut self.begun).await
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
            Err(failure) => {
                let message =
                    format!("MountVolume.SetUp failed for volume \"{}\" : {}", failure.volume, failure.message);
                self.host.events.event(pod, Kind::Warning, "FailedMount", message.clone());
                let retry = Time::now() + self.mount_pause;
                self.mount_pause = (self.mount_pause * 2).min(MOUNT_PAUSES.1);
                self.resync = retry;
                self.memory.pod_trouble = Some(Trouble { reason: "", message, retry });
            }
        }
    }

    async fn unmount(&mut self, pod: &Object) {
        let (host, uid) = (self.host.clone(), pod.uid().to_owned());
        let done = tokio::task::spawn_blocking(move || volume::unmount_all(&host.options, &uid)).await;
        match done.map_err(std::io::Error::other).and_then(|done| done) {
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
    async fn finish(&mut self, pod: &Object, observed: &Observed) -> bool {
        // A manifest's change must not wait for the API server: it may be the API server's own.
        let known = !manifest::is_static(pod) && self.reporter.written().await;
        // Whoever sees that the pod is gone may count on what it had.
        if let Err(error) = self.host.cgroups.remove_pod(pod) {
            warn!(%error, pod = pod.name(), "the pod's control group stays");
        }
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
        if let Err(error) = crate::remove_tree(&config::log_directory(&self.host.options, pod)) {
            warn!(%error, pod = pod.name(), namespace = pod.namespace(), "the pod's logs stay");
        }
        info!(pod = pod.name(), namespace = pod.namespace(), "pod removed");
        true
    }
}

async fn remove_container(host: &Host, container: &Container) {
    if let Err(status) = host.runtime.remove_container(&container.id).await {
        warn!(error = %status.message(), container = container.id, "container not removed");
        return;
    }
    host.unlink_log(&container.id);
    crate::log::remove(Path::new(&container.log_path));
}

/// Removes what has ended from the runtime, and the pod's folder.
pub async fn remove(host: &Host, uid: &str, observed: &Observed) {
    for container in &observed.containers {
        remove_container(host, container).await;
    }
    for sandbox in &observed.sandboxes {
        if let Err(status) = host.runtime.remove_sandbox(&sandbox.id).await {
            warn!(error = %status.message(), sandbox = sandbox.id, "sandbox not removed");
        }
    }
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
