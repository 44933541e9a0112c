//! Keeps the collector's informers and its map of kinds in step with discovery.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api_client::{Cache, Resource, Selection};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Collector;
use crate::discovery::Discovery;

/// One informer for each resource, by group and plural. Dropping it stops them.
#[derive(Default)]
pub struct Informers(HashMap<(String, String), Informer>);

struct Informer {
    resource: Resource,
    _stop: DropGuard,
}

fn id(resource: &Resource) -> (String, String) {
    (resource.group.to_string(), resource.plural.to_string())
}

/// The built-in events own nothing, are owned by nobody, and are many.
fn is_ignored(resource: &Resource) -> bool {
    resource.plural == "events" && matches!(&*resource.group, "" | "events.k8s.io")
}

impl Informers {
    /// Owners wait up to `patience` for the first list of a new resource, which may hold dependents.
    pub fn update(&mut self, collector: &Arc<Collector>, discovery: &Discovery, patience: Duration) {
        let can_go = discovery.preferred().filter(|one| ["list", "watch", "delete"].iter().all(|verb| one.can(verb)));
        let mut wanted: HashMap<_, Resource> = can_go
            .filter(|one| !is_ignored(&one.resource))
            .map(|one| (id(&one.resource), one.resource.clone()))
            .collect();
        // A failed discovery does not say that a resource went away.
        for (id, informer) in self.0.iter().filter(|(_, informer)| discovery.has_failed(&informer.resource)) {
            wanted.insert(id.clone(), informer.resource.clone());
        }

        let mut removed = HashSet::new();
        self.0.retain(|id, _| {
            let stays = wanted.contains_key(id);
            if !stays {
                removed.insert(id.clone());
            }
            stays
        });
        if !removed.is_empty() {
            let concerned = collector.graph.lock().forget(|resource| removed.contains(&id(resource)));
            collector.enqueue(concerned);
        }
        for (id, resource) in wanted {
            if self.0.get(&id).is_some_and(|informer| informer.resource == resource) {
                continue;
            }
            let replaces = self.0.remove(&id).is_some();
            let stop = CancellationToken::new();
            collector.unlisted.lock().insert(resource.clone(), Instant::now() + patience);
            let follow = follow(collector.clone(), resource.clone(), replaces, stop.clone());
            tokio::spawn(stop.clone().run_until_cancelled_owned(follow));
            self.0.insert(id, Informer { resource, _stop: stop.drop_guard() });
        }
    }
}

/// Feeds the graph. `replaces`: the graph has this resource's objects under another version, which stay until the first
/// list is in, so that their owners never appear to have no dependents.
async fn follow(collector: Arc<Collector>, resource: Resource, replaces: bool, stop: CancellationToken) {
    let cache = Cache::start(collector.metadata.clone(), resource.clone(), Selection::all());
    cache.synced().await;
    let mut changes = cache.subscribe();
    let apply = |change| {
        let mut graph = collector.graph.lock();
        // Checked under the lock, so that nothing is added after the resource was forgotten.
        if !stop.is_cancelled() {
            collector.enqueue(graph.apply(&resource, &change));
        }
    };
    while let Ok(change) = changes.try_recv() {
        apply(change);
        tokio::task::consume_budget().await;
    }
    if replaces {
        let is_old = |other: &Resource| {
            other.group == resource.group
                && other.plural == resource.plural
                && *other != resource
                && !stop.is_cancelled()
        };
        collector.enqueue(collector.graph.lock().forget(is_old));
    }
    collector.unlisted.lock().remove(&resource);
    while let Some(change) = changes.recv().await {
        apply(change);
    }
}

/// Resources by API version and kind, as owner references name them. Holds every served version.
#[derive(Default)]
pub struct Kinds(HashMap<(String, String), Resource>);

impl Kinds {
    pub fn get(&self, api_version: &str, kind: &str) -> Option<Resource> {
        self.0.get(&(api_version.to_owned(), kind.to_owned())).cloned()
    }

    /// Returns whether anything changed.
    pub fn update(&mut self, discovery: &Discovery) -> bool {
        let served = discovery.served.iter().filter(|one| one.can("get")).map(|one| &one.resource);
        let next: HashMap<_, _> = served
            .chain(self.0.values().filter(|resource| discovery.has_failed(resource)))
            .map(|resource| ((resource.api_version().into_owned(), resource.kind.to_string()), resource.clone()))
            .collect();
        std::mem::replace(&mut self.0, next) != self.0
    }
}
