//! Keeps the collector's informers and its REST mapper in step with discovery.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use api_client::Resource;
use api_types::{Str, meta::OwnerReference};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Collector;
use crate::objects::discovery::Discovery;

/// A group and a plural.
type GroupResource = (String, String);

/// One monitor for each resource. Dropping them stops them.
#[derive(Default)]
pub struct Monitors(HashMap<GroupResource, Monitor>);

/// A task that feeds the graph from one informer.
struct Monitor {
    resource: Resource,
    _stop: DropGuard,
}

fn group_resource(resource: &Resource) -> GroupResource {
    (resource.group.to_string(), resource.plural.to_string())
}

/// The built-in events are numerous, and have neither owners nor dependents.
fn is_ignored(resource: &Resource) -> bool {
    resource.plural == "events" && matches!(&*resource.group, "" | "events.k8s.io")
}

impl Monitors {
    /// Owners wait up to `sync_timeout` for the first list of a new resource, which may hold dependents.
    pub fn update(&mut self, collector: &Arc<Collector>, discovery: &Discovery, sync_timeout: Duration) {
        let mut wanted: HashMap<_, Resource> = discovery
            .preferred()
            .filter(|served| served.supports(&["list", "watch", "delete"]) && !is_ignored(&served.resource))
            .map(|served| (group_resource(&served.resource), served.resource.clone()))
            .collect();
        // A failed discovery does not mean that a resource was removed.
        for (id, monitor) in self.0.iter().filter(|(_, monitor)| discovery.has_failed(&monitor.resource)) {
            wanted.insert(id.clone(), monitor.resource.clone());
        }

        let removed: HashSet<_> = self.0.extract_if(|id, _| !wanted.contains_key(id)).map(|(id, _)| id).collect();
        if !removed.is_empty() {
            let affected = collector.graph.lock().forget(|resource| removed.contains(&group_resource(resource)));
            collector.enqueue(affected);
        }
        for (id, resource) in wanted {
            if self.0.get(&id).is_some_and(|monitor| monitor.resource == resource) {
                continue;
            }
            let replaces_version = self.0.remove(&id).is_some();
            let stop = CancellationToken::new();
            collector.unsynced.lock().insert(resource.clone(), Instant::now() + sync_timeout);
            let feed = feed_graph(collector.clone(), Arc::new(resource.clone()), replaces_version, stop.clone());
            host::task::spawn(stop.clone().run_until_cancelled_owned(feed));
            self.0.insert(id, Monitor { resource, _stop: stop.drop_guard() });
        }
    }
}

/// With `replaces_version`, the graph has this resource's objects under another version. Those stay until the informer
/// has synced, so that their owners never appear to have no dependents.
async fn feed_graph(
    collector: Arc<Collector>,
    resource: Arc<Resource>,
    replaces_version: bool,
    stop: CancellationToken,
) {
    let informer = collector.client.metadata_informer(&resource);
    informer.synced().await;
    let mut deltas = informer.subscribe();
    let apply = |delta| {
        let mut graph = collector.graph.lock();
        // This is checked under the lock, so that nothing is added after the resource was forgotten.
        if !stop.is_cancelled() {
            collector.enqueue(graph.apply(&resource, &delta));
        }
    };
    while let Some(delta) = deltas.try_recv() {
        apply(delta);
        tokio::task::consume_budget().await;
    }
    if replaces_version {
        let is_old_version = |other: &Resource| {
            other.group == resource.group
                && other.plural == resource.plural
                && *other != *resource
                && !stop.is_cancelled()
        };
        collector.enqueue(collector.graph.lock().forget(is_old_version));
    }
    collector.set_synced(&resource);
    loop {
        apply(deltas.recv().await);
    }
}

/// The resources of all served versions, by API version and kind.
#[derive(Default)]
pub struct RestMapper(HashMap<(Str, Str), Arc<Resource>>);

impl RestMapper {
    pub fn resource_of(&self, owner: &OwnerReference) -> Option<Arc<Resource>> {
        self.0.get(&(owner.api_version.clone(), owner.kind.clone())).cloned()
    }

    /// Returns whether anything changed. Group versions whose discovery failed keep their resources.
    pub fn update(&mut self, discovery: &Discovery) -> bool {
        let readable = discovery.served.iter().filter(|served| served.supports(&["get"]));
        let next: HashMap<_, _> = readable
            .map(|served| Arc::new(served.resource.clone()))
            .chain(self.0.values().filter(|resource| discovery.has_failed(resource)).cloned())
            .map(|resource| (((*resource.api_version()).into(), (*resource.kind).into()), resource))
            .collect();
        std::mem::replace(&mut self.0, next) != self.0
    }
}
