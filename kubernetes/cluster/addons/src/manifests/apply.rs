//! Applies one object, unless another server has applied a newer file for it and still has that file.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use api_client::{Client, Informer, Patch, Resource, Selection};
use api_types::ApiObject;
use futures::future::BoxFuture;
use schema::{Object, ObjectExt as _};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::files::Manifest;

const MANAGER: &str = "rudder-manifests";
/// The label by which applied objects are watched, and the annotation with their [`Source`].
const KEY: &str = "rudder.io/manifest";

/// The [`Source::modified`] of a file that no longer has the object. Every other file is newer.
const RELEASED: i64 = i64::MIN;
/// How often it is checked that the server with a newer file still belongs to the cluster.
const SERVER_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the node names of the cluster's servers.
pub type ListServers = Arc<dyn Fn() -> BoxFuture<'static, anyhow::Result<Vec<String>>> + Send + Sync>;

/// The file that an object was last changed from.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Source {
    server: String,
    file: String,
    /// The file's modification time, in nanoseconds since 1970.
    modified: i64,
    /// A hash of the manifest.
    content: String,
}

impl Source {
    fn of(object: &Object) -> Option<Self> {
        serde_json::from_str(object.annotation(KEY)?).ok()
    }

    /// The annotation to apply, given the one that the object has. `None` leaves the object to the other server.
    fn choose<'a>(&'a self, live: Option<&'a Self>) -> Option<&'a Self> {
        match live {
            // Servers with the same manifest must apply the same annotation, or each would undo the other's.
            Some(live) if live.content == self.content => Some(live),
            Some(live)
                if live.server != self.server && (live.modified, &live.server) > (self.modified, &self.server) =>
            {
                None
            }
            _ => Some(self),
        }
    }
}

/// The version of an object that needs no further apply.
pub struct Applied {
    informer: Informer<dyn ApiObject>,
    /// Empty for a cluster-scoped kind.
    pub namespace: String,
    name: String,
    revision: u64,
    /// The server and file that the object follows instead.
    pub overridden_by: Option<String>,
    at: Instant,
}

impl Applied {
    /// Whether the object has been changed or deleted since. An informer that lags behind reports neither.
    /// One that follows another server's file is outdated with time too, since that server may have left.
    pub fn is_outdated(&self) -> bool {
        if self.overridden_by.is_some() && self.at.elapsed() >= SERVER_CHECK_INTERVAL {
            return true;
        }
        let revision = self.informer.revision();
        match self.informer.get(&self.namespace, &self.name) {
            Some(live) => live.resource_version().parse().is_ok_and(|live: u64| live > self.revision),
            None => revision >= self.revision,
        }
    }
}

/// An object that this server has applied.
struct Held {
    file: Arc<str>,
    resource: Resource,
    namespace: String,
}

pub struct Applier {
    client: Client,
    server: String,
    list_servers: ListServers,
    /// By API version and kind.
    resources: HashMap<(String, String), (Resource, Informer<dyn ApiObject>)>,
    /// By [`Manifest::id`].
    held: HashMap<[String; 4], Held>,
}

impl Applier {
    pub fn new(client: Client, server: String, list_servers: ListServers) -> Self {
        Self { client, server, list_servers, resources: HashMap::new(), held: HashMap::new() }
    }

    /// Leaves applied objects to the older files of other servers. `is_gone` gets the id and the file of each.
    pub async fn release(&mut self, is_gone: impl Fn(&[String; 4], &str) -> bool) -> anyhow::Result<()> {
        let gone: Vec<_> =
            self.held.iter().filter(|(id, held)| is_gone(id, &held.file)).map(|(id, _)| id.clone()).collect();
        let mut result = Ok(());
        for id in gone {
            let [_, kind, _, name] = &id;
            match self.release_object(&self.held[&id], name).await {
                Ok(()) => drop(self.held.remove(&id)),
                Err(error) => result = Err(error.context(format!("{kind} {name:?}"))),
            }
        }
        result
    }

    async fn release_object(&self, Held { resource, namespace, .. }: &Held, name: &str) -> anyhow::Result<()> {
        let live = self.metadata(resource, namespace, name).await?;
        let Some(source) = Source::of(&live).filter(|source| source.server == self.server) else { return Ok(()) };
        let source = serde_json::to_string(&Source { modified: RELEASED, ..source })?;
        let metadata = json!({"resourceVersion": live.resource_version(), "annotations": {KEY: source}});
        self.client.patch(resource, namespace, name, &Patch::Merge(json!({"metadata": metadata}))).await?;
        Ok(())
    }

    /// Returns null for an object that does not exist.
    async fn metadata(&self, resource: &Resource, namespace: &str, name: &str) -> Result<Object, api_client::Error> {
        match self.client.clone().metadata_only().get(resource, namespace, name).await {
            Err(error) if error.is_not_found() => Ok(Object::Null),
            live => live,
        }
    }

    /// Ends the watches of kinds that none of these manifests has.
    pub fn retain<'a>(&mut self, manifests: impl Iterator<Item = &'a Manifest> + Clone) {
        self.resources.retain(|kind, _| manifests.clone().any(|manifest| kind_of(manifest) == *kind));
    }

    pub async fn apply(&mut self, manifest: &Manifest, modified: i64) -> anyhow::Result<Applied> {
        let (resource, informer) = self.resource(manifest).await?;
        let mut object = manifest.object.clone();
        if let Some(metadata) = object["metadata"].as_object_mut().filter(|_| !resource.namespaced) {
            metadata.remove("namespace");
        }
        let name = manifest.object.name().to_owned();
        let namespace = match manifest.object.namespace() {
            _ if !resource.namespaced => "",
            "" => "default",
            namespace => namespace,
        };
        let own = Source {
            server: self.server.clone(),
            file: manifest.place.file.to_string(),
            modified,
            content: hex::encode(&Sha256::digest(object.to_string())[..16]),
        };
        let live = self.metadata(&resource, namespace, &name).await?;
        let mut source = Source::of(&live);
        if let Some(newer) = source.as_mut().filter(|source| own.choose(Some(source)).is_none())
            && !(self.list_servers)().await?.contains(&newer.server)
        {
            newer.modified = RELEASED;
        }
        let (result, overridden_by) = match own.choose(source.as_ref()) {
            None => (live, source.map(|source| format!("{} on {}", source.file, source.server))),
            Some(source) => {
                object["metadata"]["labels"][KEY] = "true".into();
                object["metadata"]["annotations"][KEY] = serde_json::to_string(source)?.into();
                let patch = Patch::Apply { object, manager: MANAGER.into(), force: true };
                let result = self.client.patch(&resource, namespace, &name, &patch).await;
                if result.as_ref().is_err_and(api_client::Error::is_not_found) {
                    // A CRD that was deleted may come back with another plural or scope.
                    self.resources.remove(&kind_of(manifest));
                }
                let result = result?;
                let held = Held { file: manifest.place.file.clone(), resource, namespace: namespace.to_owned() };
                self.held.insert(manifest.id(), held);
                (result, None)
            }
        };
        let revision = result.text("/metadata/resourceVersion").parse().unwrap_or(u64::MAX);
        Ok(Applied { informer, namespace: namespace.to_owned(), name, revision, overridden_by, at: Instant::now() })
    }

    async fn resource(&mut self, manifest: &Manifest) -> anyhow::Result<(Resource, Informer<dyn ApiObject>)> {
        let key = kind_of(manifest);
        if let Some(known) = self.resources.get(&key) {
            return Ok(known.clone());
        }
        let (api_version, kind) = &key;
        let path = format!("/{}/{api_version}", if manifest.group().is_empty() { "api" } else { "apis" });
        let discovered = match self.client.ask(http::Method::GET, &path, None).await {
            Err(error) if error.is_not_found() => Object::Null,
            discovered => discovered?,
        };
        let is_it = |resource: &&Object| resource.text("/kind") == kind && !resource.text("/name").contains('/');
        let found = discovered.items("/resources").iter().find(is_it);
        let found = found.with_context(|| format!("the cluster has no kind {kind} in {api_version}"))?;
        let resource = Resource {
            group: manifest.group().to_owned().into(),
            version: api_version.rsplit('/').next().unwrap_or_default().to_owned().into(),
            plural: found.text("/name").to_owned().into(),
            kind: kind.clone().into(),
            namespaced: found.flag("/namespaced"),
        };
        let informer = Informer::start_metadata(self.client.clone(), resource.clone(), Selection::all().labels(KEY));
        Ok(self.resources.entry(key).or_insert((resource, informer)).clone())
    }
}

fn kind_of(manifest: &Manifest) -> (String, String) {
    (manifest.object.text("/apiVersion").to_owned(), manifest.kind().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_servers_exactly_one_changes_the_object() {
        let source = |server: &str, modified, content: &str| Source {
            server: server.into(),
            file: "m.yaml".into(),
            modified,
            content: content.into(),
        };
        let old = source("a", 1, "x");
        let new = source("b", 2, "y");
        let tie = source("c", 2, "z");
        let copy = source("c", 3, "y");
        assert_eq!((old.choose(Some(&new)), new.choose(Some(&old))), (None, Some(&new)));
        assert_eq!((new.choose(Some(&tie)), tie.choose(Some(&new))), (None, Some(&tie)));
        assert_eq!((copy.choose(Some(&new)), new.choose(Some(&copy))), (Some(&new), Some(&copy)));
        let released = source("b", RELEASED, "y");
        assert_eq!(old.choose(Some(&released)), Some(&old));
        let rolled_back = source("b", 0, "w");
        assert_eq!(rolled_back.choose(Some(&new)), Some(&rolled_back));
    }
}
