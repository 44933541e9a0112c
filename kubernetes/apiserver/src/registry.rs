//! The objects of the cluster: where each kind is kept, and who follows its changes.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, OnceLock, atomic::AtomicBool},
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use schema::{Object, ObjectExt};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    Config, Identity, Status,
    aggregation::Remote,
    cache::Cache,
    catalog::{Catalog, Resource},
    node_index::NodeIndex,
    storage::{At, Storage, Stored, value},
    watch::{Follower, Hub},
};

pub struct Registry {
    pub config: Config,
    pub storage: Storage,
    catalog: RwLock<Arc<Catalog>>,
    /// Told whenever the catalog has changed.
    changed: watch::Sender<()>,
    /// Servers that have what is not in the catalog.
    remotes: RwLock<Arc<[Arc<Remote>]>>,
    /// Who this server is to them.
    pub proxy_client: RwLock<Option<Identity>>,
    /// By what the keys begin with.
    hubs: Mutex<HashMap<Arc<str>, Arc<Hub>>>,
    pub cache: Cache,
    /// Whether a watch that is told a revision has had all events up to it. Without that, the store is not asked for
    /// progress, and no list comes from memory.
    pub is_progress_reliable: Arc<AtomicBool>,
    /// Made when it is first needed.
    pub node_index: OnceLock<NodeIndex>,
    /// Set when the server is about to stop: clients are to go elsewhere.
    pub leaving: CancellationToken,
    /// Set when the server stops: what would go on for ever ends then.
    pub stopping: CancellationToken,
}

/// An object as it is stored.
#[derive(Debug, Clone)]
pub struct Item {
    pub value: Bytes,
    /// 0 if it was not stored: a dry run.
    pub revision: i64,
}

impl From<Stored> for Item {
    fn from(stored: Stored) -> Item {
        Item { value: stored.value, revision: stored.revision }
    }
}

impl Registry {
    pub fn new(config: Config, storage: Storage) -> Registry {
        let catalog = RwLock::new(Arc::new(Catalog::new(&config)));
        Registry {
            proxy_client: RwLock::new(config.proxy_client.clone()),
            config,
            storage,
            catalog,
            changed: watch::Sender::new(()),
            remotes: RwLock::new(Arc::new([])),
            hubs: Mutex::default(),
            cache: Cache::default(),
            is_progress_reliable: Arc::default(),
            node_index: OnceLock::new(),
            leaving: CancellationToken::new(),
            stopping: CancellationToken::new(),
        }
    }

    /// Serves these besides the built-in ones.
    pub fn serve_custom(&self, resources: Vec<Arc<Resource>>) {
        let mut catalog = self.catalog.write();
        let built_in: Vec<Arc<Resource>> =
            catalog.resources().iter().filter(|it| it.built_in.is_some()).cloned().collect();
        // No definition adds to a version that is built in.
        let versions: HashSet<(&str, &str)> = built_in.iter().map(|it| (&*it.group, &*it.version)).collect();
        let custom = resources.into_iter().filter(|it| !versions.contains(&(&*it.group, &*it.version)));
        let all = built_in.iter().cloned().chain(custom).collect();
        *catalog = Arc::new(all);
        drop(catalog);
        self.changed.send_replace(());
    }

    pub fn catalog_changed(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub fn serve_remote(&self, remotes: Vec<Arc<Remote>>) {
        *self.remotes.write() = remotes.into();
    }

    /// Other servers, and what they have.
    pub fn remotes(&self) -> Arc<[Arc<Remote>]> {
        self.remotes.read().clone()
    }

    /// The server that has this version of a group, if it is not this one.
    pub fn remote(&self, group: &str, version: &str) -> Option<Arc<Remote>> {
        self.remotes().iter().find(|remote| remote.group == group && remote.version == version).cloned()
    }

    /// What is served now.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalog.read().clone()
    }

    pub async fn get(&self, resource: &Resource, namespace: &str, name: &str, at: At) -> Result<Item, Status> {
        let (found, _) = self.storage.of(resource).get(&resource.key(namespace, name), at).await?;
        found.map(Item::from).ok_or_else(|| Status::not_found(&resource.group, &resource.plural, name))
    }

    /// Those who follow a resource without conversion soon learn how far the store is.
    pub fn request_progress(&self, resource: &Resource) {
        if let Some(hub) = self.hubs.lock().get(resource.prefix("").as_str()) {
            hub.request_progress();
        }
    }

    /// All changes below `prefix`, one of this resource, after `revision`.
    pub fn follow(&self, resource: &Resource, prefix: String, revision: i64) -> Follower {
        let all = resource.stored.as_ref().map(|stored| stored.prefix.clone()).unwrap_or_default();
        let storage = self.storage.of(resource);
        let mut hubs = self.hubs.lock();
        let name = match resource.custom.as_ref().filter(|custom| custom.conversion.is_some()) {
            None => all.clone(),
            // Each version sees other values, and a changed definition may convert them otherwise.
            Some(custom) => {
                let version = format!("{all} {} ", resource.version);
                let name: Arc<str> = format!("{version}{}", custom.definition.resource_version()).into();
                hubs.retain(|known, _| !known.starts_with(&version) || *known == name);
                name
            }
        };
        let hub = hubs.entry(name).or_insert_with(|| {
            Arc::new(Hub::start(storage.clone(), all.to_string(), revision, self.is_progress_reliable.clone()))
        });
        let hub = hub.clone();
        drop(hubs);
        Follower::new(hub, storage, prefix, revision)
    }
}

impl Resource {
    /// The object that a stored value is, in this resource's version.
    pub fn decode(&self, value: &[u8], revision: i64) -> Result<Object, Status> {
        let unreadable = || Status::internal(&format!("a stored {} cannot be read", self.kind));
        let mut object = value::decode(value, revision).ok_or_else(unreadable)?;
        match &self.custom {
            None if !value.starts_with(&self.head) => schema::convert(&mut object, &self.api_version()),
            // What a webhook converts has its form from the store's door.
            Some(custom) if !custom.is_settled && custom.conversion.is_none() => {
                custom.schemas.read(&mut object);
                custom.schemas.rename(&mut object, &self.api_version());
            }
            Some(_) if !value.starts_with(&self.head) => object["apiVersion"] = self.api_version().into(),
            _ => {}
        }
        Ok(object)
    }

    /// Appends a stored value as an item of a list in protobuf. False where it has to be decoded for that.
    pub fn transcode_item(&self, stored: &Stored, out: &mut Vec<u8>) -> bool {
        if self.built_in.is_none() || !stored.value.starts_with(&self.head) {
            return false;
        }
        if !stored.protobuf.is_empty() {
            out.extend_from_slice(&stored.protobuf);
            return true;
        }
        let mut json = Vec::with_capacity(stored.value.len() + 32);
        value::copy_out(&mut json, &stored.value, stored.revision, value::Form::Item)
            && schema::codec::transcode_item(&json, &self.schema, out)
    }

    /// What is stored of an object that is in this resource's version.
    pub fn encode(&self, object: &mut Object) -> Bytes {
        if let (Some(custom), Some(stored)) = (&self.custom, &self.stored) {
            if object["apiVersion"] == *stored.api_version {
                return value::encode(object);
            }
            let mut converted = object.clone();
            custom.schemas.rename(&mut converted, &stored.api_version);
            return value::encode(&converted);
        }
        let metadata = object.get_mut("metadata").and_then(|metadata| metadata.as_object_mut());
        let version = metadata.and_then(|metadata| metadata.remove("resourceVersion"));
        let encoded = match &self.stored {
            Some(stored) if stored.api_version != self.api_version() => {
                let mut converted = object.clone();
                schema::convert(&mut converted, &stored.api_version);
                schema::encode_json(&converted, &stored.schema)
            }
            _ => schema::encode_json(object, &self.schema),
        };
        if let Some(version) = version {
            object["metadata"]["resourceVersion"] = version;
        }
        encoded.into()
    }
}
