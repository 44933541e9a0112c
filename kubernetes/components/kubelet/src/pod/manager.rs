//! The pod manager. It merges the pods from the API server and from manifests, and runs one worker for each.

use std::{
    collections::{HashMap, HashSet},
    panic::AssertUnwindSafe,
    sync::Arc,
    time::{Duration, Instant},
};

use api_client::{Delta, Informer};
use api_types::{ApiObject, Str, core::Pod};
use futures::FutureExt;
use host::task::SpawnInSet as _;
use tokio::{
    sync::{Notify, mpsc, watch},
    task::JoinSet,
};
use tracing::{debug, info, warn};

use super::{
    gc,
    lifecycle::{Signals, Worker, cni_state},
    orphans::{self, LIST_TIMEOUT},
    source::{self, mark_deleted, static_pods::StaticPods},
};
use crate::{
    host::Host,
    runtime::PlegEvent,
    spec,
    termination::{Termination, TerminationRequest},
};

/// How often the manager looks for orphaned sandboxes, directories and logs.
const HOUSEKEEPING_PERIOD: Duration = Duration::from_secs(60);
const WORKER_RESTART_DELAY: Duration = Duration::from_secs(10);

/// The sending side of a worker's [`Signals`].
struct WorkerHandle {
    desired: watch::Sender<Arc<Pod>>,
    termination: watch::Sender<Option<Termination>>,
    wake: Arc<Notify>,
    mirror_changed: Arc<Notify>,
}

/// Namespace and name.
type Name = (Str, Str);

fn name(pod: &Pod) -> Name {
    (pod.metadata.namespace.clone(), pod.metadata.name.clone())
}

fn is_mirrored_by(pod: &Pod, mirror: &Pod) -> bool {
    spec::is_static(pod) && name(pod) == name(mirror)
}

struct PodManager {
    host: Arc<Host>,
    informer: Informer<Pod>,
    /// By pod uid.
    workers: HashMap<String, WorkerHandle>,
    /// Each task returns its pod's uid.
    tasks: JoinSet<String>,
    /// The clean-ups of orphaned pods that have no sandbox.
    clean_ups: JoinSet<()>,
    /// Static pods whose manifest has changed. They start when the old pod has stopped, which may hold the same ports.
    waiting: HashMap<Name, Arc<Pod>>,
    static_pods: StaticPods,
}

/// Runs the pods until the caller drops the future. `informer` has the pods that are bound to this node.
pub async fn run(host: Arc<Host>, informer: Informer<Pod>, mut terminations: mpsc::Receiver<TerminationRequest>) {
    cni_state::remove_truncated(cni_state::DIRECTORY.as_ref());
    let mut pleg_events = host.runtime.events();
    let mut deltas = informer.subscribe();
    let (sender, mut static_pods) = watch::channel(StaticPods::default());
    let static_sources = source::static_pods::watch(&host.options, sender);
    let mut manager = PodManager {
        host: host.clone(),
        informer: informer.clone(),
        workers: HashMap::new(),
        tasks: JoinSet::new(),
        clean_ups: JoinSet::new(),
        waiting: HashMap::new(),
        static_pods: StaticPods::default(),
    };
    let sync_loop = async {
        let mut synced = false;
        let mut sources_ready = false;
        let mut has_all_pods = false;
        let mut next_search = Instant::now();
        let mut housekeeping = tokio::time::interval(HOUSEKEEPING_PERIOD);
        housekeeping.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            *host.sync_loop_entered.lock() = Instant::now();
            if !has_all_pods && synced && manager.has_all_pods() {
                host.status_cache.feed.set_complete();
                has_all_pods = true;
            }
            // A pod counts as orphaned only when all sources have been read.
            // The search for them waits for the runtime's list, and must not hold up the other pods if there is none.
            if synced && !sources_ready && manager.static_pods.complete && Instant::now() >= next_search {
                if !manager.terminate_orphans().await {
                    next_search = Instant::now() + LIST_TIMEOUT;
                    continue;
                }
                let known = manager.known_uids();
                host.dra.unprepare_orphans(|uid| known.contains(uid));
                host.devices.release_all_except(&known);
                sources_ready = true;
            }
            tokio::select! {
                () = informer.synced(), if !synced => synced = true,
                _ = housekeeping.tick(), if sources_ready => manager.housekeeping().await,
                // Waiting for a source must not fail the health check.
                () = tokio::time::sleep(LIST_TIMEOUT), if !sources_ready => {}
                delta = deltas.recv() => manager.on_api_delta(&delta),
                Ok(()) = static_pods.changed() => {
                    let found = static_pods.borrow_and_update().clone();
                    manager.on_static_pods(found);
                }
                Some((uid, termination)) = terminations.recv() => {
                    if let Some(worker) = manager.workers.get(&uid) {
                        worker.termination.send_if_modified(|current| termination.merge_into(current));
                    }
                }
                Some(event) = pleg_events.recv() => match event {
                    PlegEvent::Pod(uid) => manager.wake(&uid),
                    PlegEvent::Relist => manager.wake_all(),
                },
                uids = host.waker.next() => uids.iter().for_each(|uid| manager.wake(uid)),
                Some(result) = manager.tasks.join_next() => match result {
                    Ok(uid) => manager.on_worker_finished(&uid),
                    Err(error) => warn!(%error, "a pod worker failed"),
                },
            }
        }
    };
    tokio::join!(static_sources, sync_loop);
}

/// A pod without a worker could be neither evicted nor deleted. A new one continues as after a restart of the kubelet.
async fn restart_after_panics<F: Future<Output = ()>>(uid: &str, mut worker: impl FnMut() -> F) {
    while AssertUnwindSafe(worker()).catch_unwind().await.is_err() {
        warn!(uid, "a pod worker has panicked, restarting it");
        tokio::time::sleep(WORKER_RESTART_DELAY).await;
    }
}

impl PodManager {
    fn on_api_delta(&mut self, delta: &Delta<Pod>) {
        if delta.states().any(spec::is_mirror) {
            return self.on_mirror_pod(delta.object());
        }
        match (&delta.old, &delta.new) {
            (_, Some(new)) => self.update(source::from_api(new)),
            // The pod was force-deleted while its worker was still running.
            (Some(old), None) if self.workers.contains_key(old.uid()) => {
                // The scheduler no longer counts the pod, and may already have bound another in its place.
                self.host.admitted.remove(old.uid());
                self.host.devices.expect_release(old.uid());
                self.update(mark_deleted(source::from_api(old)));
                // A deferred resize may fit now.
                self.wake_all();
            }
            _ => {}
        }
    }

    /// The worker of a static pod maintains its mirror pod, which is deleted when the static pod is removed and has
    /// stopped.
    fn on_mirror_pod(&self, pod: &Arc<Pod>) {
        if let Some(static_pod) = self.static_pods.pods.iter().find(|static_pod| name(static_pod) == name(pod)) {
            if let Some(worker) = self.workers.get(static_pod.uid()) {
                worker.mirror_changed.notify_one();
            }
        } else if self.static_pods.complete
            && self.informer.get(pod.namespace(), pod.name()).is_some()
            && !self.workers.values().any(|worker| is_mirrored_by(&worker.desired.borrow(), pod))
        {
            let client = self.host.client.clone();
            let pod = pod.clone();
            host::task::spawn(async move {
                if let Err(error) = source::force_delete(&client, &pod).await {
                    // The next change or relist causes another attempt.
                    debug!(%error, pod = pod.name(), "cannot delete an orphaned mirror pod");
                }
            });
        }
    }

    fn on_static_pods(&mut self, new: StaticPods) {
        let found = new.pods.clone();
        let old = std::mem::replace(&mut self.static_pods, new).pods;
        for removed in old.iter().filter(|old| !found.iter().any(|new| new.uid() == old.uid())) {
            self.waiting.remove(&name(removed));
            if self.workers.contains_key(removed.uid()) {
                self.update(mark_deleted(removed.clone()));
            }
        }
        for pod in found {
            let has_predecessor = self.workers.values().any(|worker| {
                let other = worker.desired.borrow();
                // A manifest that is moved away and back has the same uid as the pod that is still stopping.
                name(&other) == name(&pod) && (other.uid() != pod.uid() || other.is_deleted())
            });
            if has_predecessor {
                self.waiting.insert(name(&pod), pod);
            } else if self.workers.get(pod.uid()).is_none_or(|worker| *worker.desired.borrow() != pod) {
                self.update(pod);
            }
        }
        self.sync_mirror_pods();
    }

    fn sync_mirror_pods(&self) {
        self.informer.list("").iter().filter(|pod| spec::is_mirror(pod)).for_each(|pod| self.on_mirror_pod(pod));
    }

    /// Hands the pod to its worker, and starts the worker if there is none.
    fn update(&mut self, pod: Arc<Pod>) {
        let uid = pod.uid().to_owned();
        // Another component may have failed a pod that still runs, and the scheduler then gives its devices away.
        if pod.is_terminal() {
            self.host.devices.expect_release(&uid);
        }
        if let Some(worker) = self.workers.get(&uid) {
            worker.desired.send_replace(pod);
            return;
        }
        self.host.status_cache.feed.add_unverified(&pod);
        let handle = WorkerHandle {
            desired: watch::Sender::new(pod),
            termination: watch::Sender::new(None),
            wake: Arc::default(),
            mirror_changed: Arc::default(),
        };
        let signals = Signals {
            desired: handle.desired.subscribe(),
            termination: handle.termination.subscribe(),
            wake: handle.wake.clone(),
            mirror_changed: handle.mirror_changed.clone(),
        };
        let host = self.host.clone();
        self.workers.insert(uid.clone(), handle);
        self.tasks.spawn_boxed(async move {
            restart_after_panics(&uid, move || Worker::new(host.clone(), signals.clone()).run()).await;
            uid
        });
    }

    fn wake(&self, uid: &str) {
        if let Some(worker) = self.workers.get(uid) {
            worker.wake.notify_one();
        }
    }

    fn wake_all(&self) {
        self.workers.values().for_each(|worker| worker.wake.notify_one());
    }

    fn on_worker_finished(&mut self, uid: &str) {
        let Some(worker) = self.workers.remove(uid) else { return };
        let name = name(&worker.desired.borrow());
        if let Some(successor) = self.waiting.remove(&name) {
            self.update(successor);
        }
        // A deferred resize may fit now.
        self.wake_all();
        self.sync_mirror_pods();
    }

    /// Whether the manifests have been read, and the informer's pods have reached their workers.
    fn has_all_pods(&self) -> bool {
        let is_handled =
            |pod: &Arc<Pod>| self.workers.contains_key(pod.uid()) || spec::is_mirror(pod) || pod.is_deleted();
        self.static_pods.complete && self.informer.list("").iter().all(is_handled)
    }

    /// The uids of the pods that a source has or that a worker is terminating.
    fn known_uids(&self) -> HashSet<String> {
        let from_api = self.informer.list("");
        let desired = from_api.iter().chain(&self.static_pods.pods).map(|pod| pod.uid().to_owned());
        desired.chain(self.workers.keys().cloned()).collect()
    }

    /// A sandbox outlives its worker if its removal failed, or if its creation was interrupted and completed later.
    /// A pod's directory does if its clean-up failed.
    async fn housekeeping(&mut self) {
        if self.terminate_orphans().await {
            gc::remove_orphaned_logs(&self.host.options, self.known_uids()).await;
        }
    }

    /// Returns false if the runtime fails or hangs.
    async fn terminate_orphans(&mut self) -> bool {
        let Some(found) = orphans::find(&self.host, &self.known_uids(), &mut self.clean_ups).await else {
            return false;
        };
        for pod in found {
            info!(pod = pod.name(), namespace = pod.namespace(), "terminating an orphaned pod");
            self.host.devices.expect_release(pod.uid());
            self.update(mark_deleted(Arc::new(pod)));
        }
        self.sync_mirror_pods();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopping_static_pod_keeps_its_mirror_pod() {
        let pod = |name: &str, source: &str| {
            let mut pod = Pod::default();
            pod.metadata.name = name.into();
            pod.metadata.annotations.insert(spec::CONFIG_SOURCE, source);
            Arc::new(pod)
        };
        let mirror = pod("web", "file");
        let stopping = [pod("web", "file"), pod("other", "file"), pod("web", "api")].map(mark_deleted);
        assert_eq!(stopping.map(|pod| is_mirrored_by(&pod, &mirror)), [true, false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_that_panics_is_replaced() {
        let mut starts = 0;
        let worker = || {
            starts += 1;
            let is_third = starts == 3;
            async move { assert!(is_third) }
        };
        restart_after_panics("uid", worker).await;
        assert_eq!(starts, 3);
    }
}
