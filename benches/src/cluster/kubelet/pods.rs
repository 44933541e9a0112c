//! The pods of a simulated node: their volumes' watches, their tokens, their status, and their final deletion.

use std::{
    collections::HashMap,
    net::Ipv4Addr,
    rc::{Rc, Weak},
    time::Duration,
};

use host::backoff::Backoff;
use hyper::Method;
use tokio::{sync::watch, task::spawn_local, time::sleep};

use super::{
    Kubelet,
    status::{self, Phase},
};
use crate::cluster::{
    client::{Error, Verb},
    message::Object,
    reflector::{Event, Task},
    slo::{Operation, Slo},
};

/// The period in which a kubelet repeats the status writes that have failed.
const STATUS_RETRY: Duration = Duration::from_secs(10);
/// The first delay before a kubelet sets up a volume again. It doubles.
const VOLUME_RETRY: Duration = Duration::from_millis(500);

const GET: Operation = Operation(Slo::Get, "get pod");
const PATCH: Operation = Operation(Slo::Write, "patch pod status");
const TOKEN: Operation = Operation(Slo::Write, "create token");
const DELETE: Operation = Operation(Slo::Write, "delete terminated pod");

pub fn pod_path(pod: Object<'_>) -> Rc<str> {
    format!("/api/v1/namespaces/{}/pods/{}", pod.namespace(), pod.name()).into()
}

#[derive(Default)]
pub struct Pods {
    by_path: HashMap<Rc<str>, Tracked>,
    /// Pods that mount the same object share its watch.
    watched: HashMap<(String, String), Weak<Watched>>,
    last_host: u8,
}

struct Watched {
    is_synced: watch::Receiver<bool>,
    _reflector: Task,
}

/// What the tasks of a pod need.
struct Pod {
    path: Rc<str>,
    uid: String,
    address: Ipv4Addr,
    volumes: Vec<Rc<Watched>>,
    /// The name and the image of each.
    containers: Vec<(String, String)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Starting,
    Ready,
    /// The node controller has marked the pod not ready, and the node is correcting that.
    Correcting,
    Terminating,
}

struct Tracked {
    pod: Rc<Pod>,
    state: State,
    is_listed: bool,
}

impl Pods {
    /// The next address of the node's /24 that no pod has. A node has fewer pods than addresses.
    fn allocate(&mut self, range: Ipv4Addr) -> Ipv4Addr {
        loop {
            self.last_host = self.last_host % 254 + 1;
            let address = Ipv4Addr::from_bits(range.to_bits() + u32::from(self.last_host));
            if self.by_path.values().all(|tracked| tracked.pod.address != address) {
                return address;
            }
        }
    }
}

impl Kubelet {
    pub(super) fn observe_pods(self: &Rc<Self>, event: Event<'_>) {
        let pods = &mut *self.pods.borrow_mut();
        match event {
            Event::Listing => pods.by_path.values_mut().for_each(|tracked| tracked.is_listed = false),
            Event::Listed => self.forget(pods, |tracked| !tracked.is_listed),
            Event::Changed(object) => self.observe_pod(pods, object),
            Event::Deleted(object) => self.forget(pods, |tracked| tracked.pod.uid == object.uid()),
        }
    }

    fn forget(&self, pods: &mut Pods, is_gone: impl Fn(&Tracked) -> bool) {
        for (path, tracked) in pods.by_path.extract_if(|_, tracked| is_gone(tracked)) {
            if tracked.state != State::Terminating {
                self.load.ledger.borrow_mut().pod_ends(&path);
            }
        }
        pods.watched.retain(|_, watched| watched.strong_count() > 0);
    }

    fn observe_pod(self: &Rc<Self>, pods: &mut Pods, object: Object<'_>) {
        let path = pod_path(object);
        let mut tracked = pods.by_path.remove(&path).unwrap_or_else(|| self.admit(pods, path.clone(), object));
        tracked.is_listed = true;
        let this = self.clone();
        let pod = tracked.pod.clone();
        tracked.state = match (tracked.state, object.pod_is_ready()) {
            (State::Terminating, _) => State::Terminating,
            _ if object.is_terminating() => {
                self.load.ledger.borrow_mut().pod_ends(&path);
                spawn_local(async move { this.terminate(&pod).await });
                State::Terminating
            }
            (State::Starting, true) => {
                self.load.pod_has_started(pod.path.clone());
                State::Ready
            }
            (State::Ready, false) => {
                spawn_local(async move { this.write_status(&pod, Phase::Running).await });
                State::Correcting
            }
            (State::Correcting, true) => State::Ready,
            (state, _) => state,
        };
        pods.by_path.insert(tracked.pod.path.clone(), tracked);
    }

    fn admit(self: &Rc<Self>, pods: &mut Pods, path: Rc<str>, object: Object<'_>) -> Tracked {
        self.load.pod_is_bound(path.clone());
        let namespace = format!("/api/v1/namespaces/{}", object.namespace());
        let watch = |(resource, name)| self.watch_object(pods, format!("{namespace}/{resource}"), name);
        let volumes = object.pod_volume_objects().into_iter().map(watch).collect();
        let address = pods.allocate(self.pod_range.get());
        let containers = object.pod_containers().map(|(name, image)| (name.to_owned(), image.to_owned())).collect();
        let pod = Rc::new(Pod { path, uid: object.uid().to_owned(), address, volumes, containers });
        let this = self.clone();
        let started = pod.clone();
        spawn_local(async move {
            // If this status is not written, the next one replaces it.
            let pending = this.try_write_status(&started, Phase::Pending);
            let _ = tokio::join!(pending, this.set_up_volumes(&started, &namespace));
            for (container, image) in &started.containers {
                let pulled = format!(r#"Container image \"{image}\" already present on machine"#);
                this.record_event(&started, container, "Pulled", &pulled);
                this.record_event(&started, container, "Created", "Container created");
                this.record_event(&started, container, "Started", "Container started");
            }
            this.write_status(&started, Phase::Running).await;
        });
        Tracked { pod, state: State::Starting, is_listed: true }
    }

    fn watch_object(&self, pods: &mut Pods, path: String, name: &str) -> Rc<Watched> {
        let key = (path, format!("metadata.name={name}"));
        if let Some(watched) = pods.watched.get(&key).and_then(Weak::upgrade) {
            return watched;
        }
        let (synced, is_synced) = watch::channel(false);
        let reflector = self.load.reflectors.start(&self.client, (&key.0, &key.1), 30, move |event| {
            if matches!(event, Event::Listed) {
                synced.send_replace(true);
            }
        });
        let watched = Rc::new(Watched { is_synced, _reflector: reflector });
        pods.watched.insert(key, Rc::downgrade(&watched));
        watched
    }

    /// `message` is escaped for JSON.
    fn record_event(&self, pod: &Pod, container: &str, reason: &str, message: &str) {
        if let Some(events) = &self.events {
            events.record((&pod.path, &pod.uid), container, reason, message);
        }
    }

    /// `None` when the pod is gone.
    fn state(&self, pod: &Pod) -> Option<State> {
        self.pods.borrow().by_path.get(&pod.path).map(|tracked| tracked.state)
    }

    async fn set_up_volumes(&self, pod: &Pod, namespace: &str) {
        let path = format!("{namespace}/serviceaccounts/default/token");
        let mut backoff = Backoff::new(VOLUME_RETRY, Duration::from_secs(120));
        let name = pod.path.rsplit('/').next().unwrap_or_default();
        let request = || Verb::json(Method::POST, status::token_request(name, &pod.uid));
        while self.state(pod) == Some(State::Starting) && self.client.call(TOKEN, request(), &path).await.is_err() {
            sleep(backoff.next_delay()).await;
        }
        for volume in &pod.volumes {
            // The sender lives as long as the volume.
            let _ = volume.is_synced.clone().wait_for(|is_synced| *is_synced).await;
        }
    }

    /// Returns when the status is written or no longer matters.
    async fn write_status(&self, pod: &Pod, phase: Phase) {
        while self.try_write_status(pod, phase).await.is_err() {
            sleep(STATUS_RETRY.mul_f64(rand::random())).await;
        }
    }

    async fn try_write_status(&self, pod: &Pod, phase: Phase) -> Result<(), Error> {
        let _turn = self.status_writer.lock().await;
        if self.state(pod).is_some_and(|state| state != State::Terminating || phase == Phase::Succeeded) {
            self.client.call(GET, Verb::GET, &pod.path).await?;
            let patch =
                Verb::json(Method::PATCH, status::pod(&pod.uid, &pod.containers, phase, self.address, pod.address));
            self.client.call(PATCH, patch, &format!("{}/status", pod.path)).await?;
        }
        Ok(())
    }

    async fn terminate(&self, pod: &Pod) {
        for (container, _) in &pod.containers {
            self.record_event(pod, container, "Killing", &format!("Stopping container {container}"));
        }
        self.write_status(pod, Phase::Succeeded).await;
        let options = format!(r#"{{"gracePeriodSeconds":0,"preconditions":{{"uid":"{}"}}}}"#, pod.uid);
        let request = || Verb::json(Method::DELETE, &options);
        while self.state(pod).is_some() && self.client.call(DELETE, request(), &pod.path).await.is_err() {
            sleep(STATUS_RETRY.mul_f64(rand::random())).await;
        }
    }
}
