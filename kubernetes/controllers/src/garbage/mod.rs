//! Deletes what lost all its owners, and holds or frees owners that end in the foreground or orphan what they had.
//!
//! It follows every resource that can be deleted, metadata only, so it has a loop of its own: [`graph`] knows who owns
//! whom, [`decide`] what to do with one object, [`resources`] what to follow, this file asks and writes.
//!
//! Invariant: a dependent is deleted only if the API server says that its owner does not exist, or the owner's deletion
//! was observed. An error, a failed discovery or an unserved version never counts as an absent owner.

mod decide;
mod graph;
mod resources;

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api_client::{
    Cache, Client, DeleteOptions, Error, EventRecorder, Key, Kind, Patch, Queue, Resource, Selection,
    resource::{CUSTOM_RESOURCE_DEFINITIONS, PODS},
};
use futures::{StreamExt, future::BoxFuture, stream};
use parking_lot::Mutex;
use schema::{Object, ObjectExt};
use time::OffsetDateTime;
use tokio::{task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::{Controller, Plan, Planned, View, Watch, discovery::Discovery};
use decide::{Fate, Step, decide, keep, without_finalizer};
use graph::{FOREGROUND, Graph, ORPHAN, Owner, has_finalizer, owners};
use resources::{Informers, Kinds};

const WORKERS: usize = 20;
/// How often new resources are looked for if none is announced.
const DISCOVERY_EVERY: Duration = Duration::from_secs(30);
/// How long the start waits for all first lists together: a resource that cannot be listed must not stop collection.
const FIRST_LISTS: Duration = Duration::from_secs(30);
/// How long terminating owners wait for the first list of a resource that appears later.
const LATER_LIST: Duration = Duration::from_secs(5);
/// How often these waits check the lists, and how soon a failed first discovery is repeated.
const RECHECK: Duration = Duration::from_millis(200);
/// Dependents of one owner that are orphaned concurrently.
const ORPHANED_AT_ONCE: usize = 16;
/// After so many failures in a row (about 20 s) an object is reported, once.
const FAILURES_REPORTED: u32 = 12;

struct Collector {
    client: Client,
    /// The same, for answers without the rest of the objects.
    metadata: Client,
    events: EventRecorder,
    graph: Mutex<Graph>,
    queue: Queue<String>,
    kinds: Mutex<Kinds>,
    /// Objects with an owner of a kind that is not served. They are queued again when the kinds change.
    unresolved: Mutex<HashSet<String>>,
    /// Resources whose first list is not in the graph yet, and until when owners wait for it.
    unlisted: Mutex<HashMap<Resource, Instant>>,
}

pub struct GarbageCollector;

impl Controller for GarbageCollector {
    fn watches(&self) -> Vec<Watch> {
        Vec::new()
    }

    fn plan(&self, _key: &Key, _view: &dyn View, _now: OffsetDateTime) -> Planned {
        Ok(Plan::none())
    }

    fn run_alone(&self, client: Client, stop: CancellationToken) -> Option<BoxFuture<'static, ()>> {
        Some(Box::pin(run(client, stop)))
    }
}

async fn run(client: Client, stop: CancellationToken) {
    let collector = Arc::new(Collector {
        events: EventRecorder::new(client.clone(), "garbage-collector-controller", ""),
        metadata: client.clone().metadata_only(),
        client,
        graph: Mutex::default(),
        queue: Queue::default(),
        kinds: Mutex::default(),
        unresolved: Mutex::default(),
        unlisted: Mutex::default(),
    });
    let mut workers = JoinSet::new();
    stop.run_until_cancelled(collector.supervise(&mut workers)).await;
    collector.queue.close();
    while workers.join_next().await.is_some() {}
}

impl Collector {
    /// Repeats discovery for ever, and starts the workers when the graph is filled.
    async fn supervise(self: &Arc<Self>, workers: &mut JoinSet<()>) {
        let definitions = Cache::start(self.metadata.clone(), CUSTOM_RESOURCE_DEFINITIONS, Selection::all());
        let mut new_definitions = definitions.subscribe();
        let mut informers = Informers::default();
        let mut pause = RECHECK;
        loop {
            match Discovery::fetch(&self.client).await {
                Ok(discovery) => {
                    self.adopt(&discovery, &mut informers, if workers.is_empty() { FIRST_LISTS } else { LATER_LIST });
                    // Without the core group the graph would lack the pods.
                    if workers.is_empty() && !discovery.has_failed(&PODS) {
                        while self.awaits_lists() {
                            tokio::time::sleep(RECHECK).await;
                        }
                        (0..WORKERS).for_each(|_| drop(workers.spawn(self.clone().work())));
                    }
                    let is_whole = discovery.failed.is_empty();
                    pause = if is_whole { DISCOVERY_EVERY } else { (pause * 2).min(DISCOVERY_EVERY) };
                }
                Err(error) => {
                    warn!(%error, "the API's resources are not known, asked again");
                    pause = (pause * 2).min(DISCOVERY_EVERY);
                }
            }
            if tokio::time::timeout(pause, new_definitions.recv()).await.is_ok() {
                // Its resource is served a moment later, and others may come with it.
                tokio::time::sleep(Duration::from_secs(1)).await;
                while new_definitions.try_recv().is_ok() {}
            }
        }
    }

    fn adopt(self: &Arc<Self>, discovery: &Discovery, informers: &mut Informers, patience: Duration) {
        if !discovery.failed.is_empty() {
            debug!(failed = discovery.failures().join(", "), "some groups do not answer");
        }
        let has_changed = self.kinds.lock().update(discovery);
        informers.update(self, discovery, patience);
        if has_changed {
            self.enqueue(std::mem::take(&mut *self.unresolved.lock()));
        }
    }

    /// Whether the graph may still lack dependents, because a first list is on its way.
    fn awaits_lists(&self) -> bool {
        let now = Instant::now();
        let mut unlisted = self.unlisted.lock();
        unlisted.retain(|_, until| *until > now);
        !unlisted.is_empty()
    }

    fn enqueue(&self, uids: impl IntoIterator<Item = String>) {
        uids.into_iter().for_each(|uid| self.queue.add(uid));
    }

    async fn work(self: Arc<Self>) {
        while let Some(uid) = self.queue.next().await {
            self.unresolved.lock().remove(&uid);
            match self.look_at(&uid).await {
                Ok(()) => self.queue.forget(&uid),
                Err(error) => {
                    if self.queue.failures(&uid) == FAILURES_REPORTED {
                        let place = self.graph.lock().get(&uid).and_then(|node| node.place.clone());
                        let object = place.map(|(resource, key)| format!("{} {key}", resource.plural));
                        warn!(uid, object, %error, "garbage collection keeps failing for an object");
                    } else if !error.is_conflict() {
                        debug!(uid, %error, "not collected yet, tried again");
                    }
                    self.queue.retry(uid.clone());
                }
            }
            self.queue.done(&uid);
        }
    }

    /// The object's metadata from the API server, or `None` if it certainly does not exist.
    async fn read(&self, resource: &Resource, namespace: &str, name: &str) -> Result<Option<Object>, Error> {
        match self.metadata.get(resource, namespace, name).await {
            Ok(object) => Ok(Some(object)),
            Err(Error::Status { code: 404, status, .. }) if status["details"]["name"] == name => Ok(None),
            // A 404 that names no object may be about the path: a version that is no longer served. A list tells which.
            Err(error) if error.is_not_found() => {
                let list = self.metadata.list(resource, &Selection::all().namespace(namespace)).await?;
                Ok(list.items.into_iter().find(|object| object.name() == name))
            }
            Err(error) => Err(error),
        }
    }

    async fn look_at(&self, uid: &str) -> Result<(), Error> {
        let place = {
            let graph = self.graph.lock();
            let Some(node) = graph.get(uid) else { return Ok(()) };
            if !node.waits && !node.orphans && (node.is_ending || graph.are_owners_alive(node)) {
                return Ok(());
            }
            node.place.clone()
        };
        let Some((resource, key)) = place else { return Ok(()) };
        let Some(object) = self.read(&resource, &key.namespace, &key.name).await?.filter(|live| live.uid() == uid)
        else {
            // Its watch may be broken, and an owner may be waiting for it.
            let concerned = self.graph.lock().remove(uid);
            self.enqueue(concerned);
            return Ok(());
        };
        if object.is_deleted() && self.awaits_lists() {
            self.queue.add_after(uid.to_owned(), RECHECK);
            return Ok(());
        }
        if object.is_deleted() && has_finalizer(&object, ORPHAN) {
            return self.orphan(&resource, &object).await;
        }
        if object.is_deleted() && has_finalizer(&object, FOREGROUND) {
            return self.wait_for_dependents(&resource, &object).await;
        }
        if object.is_deleted() {
            return Ok(());
        }

        let mut fates = Vec::new();
        for owner in owners(&object) {
            match self.fate(&object, &resource, &owner).await? {
                Some(fate) => fates.push(fate),
                None => return Ok(()),
            }
        }
        let (has_dependents, in_circle) = {
            let graph = self.graph.lock();
            let dependents = graph.get(uid).map(|node| &node.dependents);
            let waits = |dependent: &String| graph.get(dependent).is_some_and(|node| node.waits);
            (
                dependents.is_some_and(|dependents| !dependents.is_empty()),
                dependents.is_some_and(|dependents| dependents.iter().any(waits)),
            )
        };
        match decide(&object, &fates, has_dependents, in_circle) {
            Step::Nothing => Ok(()),
            Step::Patch(patch) => self.patch(&resource, &key, patch).await,
            Step::Delete(propagation) => {
                let options = DeleteOptions {
                    propagation: Some(propagation),
                    uid: Some(uid.to_owned()),
                    resource_version: Some(object.resource_version().to_owned()),
                    ..DeleteOptions::default()
                };
                let answer = self.client.delete(&resource, &key.namespace, &key.name, &options).await;
                self.unless_gone(&resource, &key, answer).await
            }
        }
    }

    /// `None` if the reference can never hold, and says nothing.
    async fn fate(&self, object: &Object, resource: &Resource, owner: &Owner) -> Result<Option<Fate>, Error> {
        let known = self.kinds.lock().get(&owner.api_version, &owner.kind);
        let Some(kind) = known else { return self.fate_of_unserved(object, owner) };
        if kind.namespaced && !resource.namespaced {
            return Ok(None);
        }
        let elsewhere = {
            let graph = self.graph.lock();
            let place = graph.get(&owner.uid).and_then(|node| node.place.clone());
            place.is_some_and(|(_, key)| kind.namespaced && key.namespace != object.namespace())
        };
        if elsewhere {
            let text = format!(
                "ownerRef [{}/{}, namespace: {}, name: {}, uid: {}] does not exist in namespace {:?}",
                owner.api_version,
                owner.kind,
                object.namespace(),
                owner.name,
                owner.uid,
                object.namespace()
            );
            let mut about = object.clone();
            about["apiVersion"] = resource.api_version().into();
            about["kind"] = resource.kind.as_ref().into();
            self.events.event(&about, Kind::Warning, "OwnerRefInvalidNamespace", text);
        }
        let namespace = if kind.namespaced { object.namespace() } else { "" };
        match self.read(&kind, namespace, &owner.name).await {
            Ok(Some(found)) if found.uid() != owner.uid => Ok(Some(Fate::Gone)),
            Ok(Some(found)) if found.is_deleted() && has_finalizer(&found, FOREGROUND) => Ok(Some(Fate::Waits)),
            Ok(Some(_)) => Ok(Some(Fate::Alive)),
            Ok(None) => Ok(Some(Fate::Gone)),
            Err(error) if error.is_not_found() => self.fate_of_unserved(object, owner),
            Err(error) => Err(error),
        }
    }

    /// An owner that cannot be read is gone only if its deletion was observed, as when its definition is deleted.
    fn fate_of_unserved(&self, object: &Object, owner: &Owner) -> Result<Option<Fate>, Error> {
        if self.graph.lock().get(&owner.uid).is_some_and(|node| node.is_gone) {
            return Ok(Some(Fate::Gone));
        }
        self.unresolved.lock().insert(object.uid().to_owned());
        Err(Error::Config(format!("its owner's kind {:?} is not served in {:?}", owner.kind, owner.api_version)))
    }

    async fn wait_for_dependents(&self, resource: &Resource, object: &Object) -> Result<(), Error> {
        let blocking = self.graph.lock().blocking(object.uid());
        if blocking.is_empty() {
            return self.patch(resource, &Key::of(object), without_finalizer(object, FOREGROUND)).await;
        }
        self.enqueue(blocking);
        Ok(())
    }

    async fn orphan(&self, resource: &Resource, owner: &Object) -> Result<(), Error> {
        let dependents: Vec<(Resource, Key)> = {
            let graph = self.graph.lock();
            let dependents = graph.get(owner.uid()).into_iter().flat_map(|node| &node.dependents);
            dependents.filter_map(|dependent| graph.get(dependent)?.place.clone()).collect()
        };
        let releases: Vec<_> = dependents.iter().map(|(of, key)| self.release(of, key, owner.uid())).collect();
        let results: Vec<_> = stream::iter(releases).buffer_unordered(ORPHANED_AT_ONCE).collect().await;
        results.into_iter().collect::<Result<(), Error>>()?;
        self.patch(resource, &Key::of(owner), without_finalizer(owner, ORPHAN)).await
    }

    /// Removes a dependent's reference to an owner.
    async fn release(&self, resource: &Resource, key: &Key, owner: &str) -> Result<(), Error> {
        match self.read(resource, &key.namespace, &key.name).await? {
            Some(dependent) if owners(&dependent).iter().any(|one| one.uid == owner) => {
                self.patch(resource, key, keep(&dependent, |one| one.uid != owner)).await
            }
            _ => Ok(()),
        }
    }

    async fn patch(&self, resource: &Resource, key: &Key, patch: serde_json::Value) -> Result<(), Error> {
        let answer = self.client.patch(resource, &key.namespace, &key.name, &Patch::Merge(patch)).await;
        self.unless_gone(resource, key, answer).await
    }

    /// A write to an object that no longer exists is no failure; one to a path that is no longer served is.
    async fn unless_gone(&self, resource: &Resource, key: &Key, answer: Result<Object, Error>) -> Result<(), Error> {
        match answer {
            Err(error) if error.is_not_found() => {
                self.read(resource, &key.namespace, &key.name).await?.map_or(Ok(()), |_| Err(error))
            }
            answer => answer.map(drop),
        }
    }
}
