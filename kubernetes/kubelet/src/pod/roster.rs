//! Which pods there are to run, from the API and from files, and one worker for each.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api_client::{Cache, Change};
use schema::{Object, ObjectExt};
use tokio::{
    sync::{Notify, mpsc, watch},
    task::JoinSet,
};
use tracing::{debug, info, warn};

use super::{
    cni_state, deleted, garbage, left_behind, manifest,
    memory::Verdict,
    mirror,
    worker::{Signals, Worker},
};
use crate::{
    host::Host,
    runtime::{Events, labels},
    volume,
};

/// How often sandboxes and logs without a pod are looked for.
const COLLECTION: Duration = Duration::from_secs(60);
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// That a pod has to end, by its uid.
pub type Order = (String, Verdict);

struct Pod {
    wanted: watch::Sender<Arc<Object>>,
    verdict: watch::Sender<Option<Verdict>>,
    nudge: Arc<Notify>,
    /// Something was done to its mirror.
    mirror: Arc<Notify>,
}

type Name = (String, String);

fn name(pod: &Object) -> Name {
    (pod.namespace().to_owned(), pod.name().to_owned())
}

/// Anyone who creates a pod can annotate it as static, which would exempt it from eviction and taints.
fn from_api(pod: &Arc<Object>) -> Arc<Object> {
    let mut pod = pod.clone();
    if manifest::is_static(&pod) {
        Arc::make_mut(&mut pod)["metadata"]["annotations"][manifest::SOURCE] = "api".into();
    }
    pod
}

struct Roster {
    host: Arc<Host>,
    cache: Arc<Cache>,
    pods: HashMap<String, Pod>,
    workers: JoinSet<String>,
    /// A static pod whose manifest has changed begins when the one before has ended: they may need the same ports.
    waiting: HashMap<Name, Arc<Object>>,
    /// None: not read yet.
    manifests: Option<Vec<Arc<Object>>>,
}

/// Runs the pods until the caller drops it.
pub async fn run(host: Arc<Host>, cache: Arc<Cache>, mut orders: mpsc::Receiver<Order>) {
    cni_state::remove_truncated(cni_state::DIRECTORY.as_ref());
    let mut events = host.runtime.events();
    let mut changes = cache.subscribe();
    let (sender, mut manifests) = watch::channel(None);
    let reading = async {
        match &host.options.manifest_dir {
            Some(path) => manifest::follow(path.clone(), host.options.node_name.clone(), sender).await,
            None => {
                sender.send_replace(Some(Vec::new()));
                std::future::pending().await
            }
        }
    };
    let mut roster = Roster {
        host: host.clone(),
        cache: cache.clone(),
        pods: HashMap::new(),
        workers: JoinSet::new(),
        waiting: HashMap::new(),
        manifests: None,
    };
    let following = async {
        let (mut listed, mut tidied) = (false, false);
        let mut collection = tokio::time::interval(COLLECTION);
        collection.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            if listed && !tidied && roster.manifests.is_some() {
                roster.end_unwanted().await;
                tidied = true;
            }
            tokio::select! {
                () = cache.synced(), if !listed => listed = true,
                _ = collection.tick(), if tidied => roster.collect_orphans().await,
                Some(change) = changes.recv() => roster.follow(&change),
                Ok(()) = manifests.changed() => {
                    let found = manifests.borrow_and_update().clone().unwrap_or_default();
                    roster.follow_manifests(found);
                }
                Some((uid, verdict)) = orders.recv() => {
                    if let Some(pod) = roster.pods.get(&uid) {
                        pod.verdict.send_replace(Some(verdict));
                    }
                }
                Some(event) = events.recv() => match event {
                    Events::Pod(uid) => roster.pods.get(&uid).into_iter().for_each(|pod| pod.nudge.notify_one()),
                    Events::All => roster.pods.values().for_each(|pod| pod.nudge.notify_one()),
                },
                Some(ended) = roster.workers.join_next() => match ended {
                    Ok(uid) => roster.ended(&uid),
                    Err(error) => warn!(%error, "a pod's worker ended"),
                },
                else => return,
            }
        }
    };
    tokio::join!(reading, following);
}

impl Roster {
    fn follow(&mut self, change: &Change) {
        let is_mirror = |pod: &Option<Arc<Object>>| pod.as_deref().is_some_and(mirror::is_mirror);
        if is_mirror(&change.new) || is_mirror(&change.old) {
            if let Some(pod) = change.new.as_ref().or(change.old.as_ref()) {
                self.follow_mirror(pod);
            }
            return;
        }
        let new_uid = change.new.as_deref().map(Object::uid);
        // Gone without the kubelet's word, or replaced by another pod of the same name.
        if let Some(old) = change.old.as_ref().filter(|old| new_uid != Some(old.uid()))
            && self.pods.contains_key(old.uid())
        {
            self.want(Arc::new(deleted(Object::clone(&from_api(old)))));
        }
        if let Some(new) = &change.new {
            self.want(from_api(new));
        }
    }

    /// Its own pod sees to it. A mirror of nothing goes.
    fn follow_mirror(&self, pod: &Arc<Object>) {
        let Some(manifests) = &self.manifests else { return };
        let shown = manifests.iter().find(|manifest| name(manifest) == name(pod));
        if let Some(shown) = shown {
            self.pods.get(shown.uid()).into_iter().for_each(|own| own.mirror.notify_one());
        } else if self.cache.get(pod.namespace(), pod.name()).is_some() {
            let (client, pod) = (self.host.client.clone(), pod.clone());
            tokio::spawn(async move {
                if let Err(error) = mirror::remove(&client, &pod).await {
                    // It is tried again with the next change, or when the pods are listed anew.
                    debug!(%error, pod = pod.name(), "mirror pod not removed");
                }
            });
        }
    }

    fn follow_manifests(&mut self, found: Vec<Arc<Object>>) {
        let old = self.manifests.replace(found.clone()).unwrap_or_default();
        for gone in old.iter().filter(|old| !found.iter().any(|new| new.uid() == old.uid())) {
            self.waiting.remove(&name(gone));
            if self.pods.contains_key(gone.uid()) {
                self.want(Arc::new(deleted(Object::clone(gone))));
            }
        }
        for pod in found {
            let before = self.pods.values().any(|other| {
                let other = other.wanted.borrow();
                // A manifest that is moved away and back has the same uid as the pod that is still stopping.
                name(&other) == name(&pod) && (other.uid() != pod.uid() || other.is_deleted())
            });
            if before {
                self.waiting.insert(name(&pod), pod);
            } else if self.pods.get(pod.uid()).is_none_or(|known| *known.wanted.borrow() != pod) {
                self.want(pod);
            }
        }
        self.follow_mirrors();
    }

    fn follow_mirrors(&self) {
        self.cache.list("").iter().filter(|pod| mirror::is_mirror(pod)).for_each(|pod| self.follow_mirror(pod));
    }

    fn want(&mut self, pod: Arc<Object>) {
        let uid = pod.uid().to_owned();
        if let Some(known) = self.pods.get(&uid) {
            known.wanted.send_replace(pod);
            return;
        }
        let (wanted, receiver) = watch::channel(pod);
        let (verdict, verdicts) = watch::channel(None);
        let (nudge, mirror) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
        let signals = Signals { wanted: receiver, verdicts, nudged: nudge.clone(), mirror: mirror.clone() };
        let worker = Worker::new(self.host.clone(), signals);
        self.pods.insert(uid.clone(), Pod { wanted, verdict, nudge, mirror });
        self.workers.spawn(async move {
            worker.run().await;
            uid
        });
    }

    fn ended(&mut self, uid: &str) {
        let Some(pod) = self.pods.remove(uid) else { return };
        let name = name(&pod.wanted.borrow());
        if let Some(next) = self.waiting.remove(&name) {
            self.want(next);
        }
        // There is more room for those that wait for it.
        self.pods.values().for_each(|pod| pod.nudge.notify_one());
        self.follow_mirrors();
    }

    /// Uids of the pods that somebody wants, or that a worker is ending.
    fn known(&self) -> HashSet<String> {
        let listed = self.cache.list("");
        let mut known = left_behind::wanted(listed.iter().chain(self.manifests.iter().flatten()).map(Arc::as_ref));
        known.extend(self.pods.keys().cloned());
        known
    }

    /// A sandbox outlives its worker if its removal failed, or if its creation was interrupted and completed later.
    /// A pod's directory does if its clean-up failed.
    async fn collect_orphans(&mut self) {
        let Ok(Ok(sandboxes)) = tokio::time::timeout(LIST_TIMEOUT, self.host.runtime.sandboxes(None)).await else {
            return;
        };
        let known = self.known();
        let on_disk = volume::left_behind(&self.host.options);
        let in_runtime = sandboxes.iter().filter_map(|sandbox| sandbox.labels.get(labels::POD_UID));
        if in_runtime.chain(&on_disk).any(|uid| !known.contains(uid)) {
            self.end_unwanted().await;
        }
        garbage::remove_orphaned_logs(&self.host.options, &self.known());
    }

    /// Ends pods that the API and the files have forgotten while nobody looked.
    async fn end_unwanted(&mut self) {
        let known = self.known();
        for pod in left_behind::find(&self.host, &known).await {
            info!(pod = pod.name(), namespace = pod.namespace(), "ending a pod that nobody wants");
            self.want(Arc::new(pod));
        }
        self.follow_mirrors();
    }
}
