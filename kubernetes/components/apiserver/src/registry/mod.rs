//! The registry: the REST verbs on the served resources. [`strategies`] has what is specific to one resource.
//!
//! Every write takes the same steps:
//!
//! 1. Read the current object.
//! 2. Apply the change.
//! 3. Apply defaults.
//! 4. Run mutating admission.
//! 5. Run the resource's strategy and validation.
//! 6. Run validating admission.
//! 7. Commit the transaction. If a concurrent write won, start again with the object that it stored.

mod conversions;
pub mod corrupt;
mod create;
mod delete;
mod index;
pub mod list;
pub mod loopback;
pub mod metadata;
pub mod options;
pub mod patch;
pub mod selection;
mod sent;
pub mod servers;
pub mod space;
pub mod strategies;
pub mod summary;
pub mod unreadable;
mod update;
pub mod watch;
mod write_context;

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, OnceLock, atomic::AtomicBool},
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use schema::{Object, ObjectExt};
use tokio_util::sync::CancellationToken;

pub use self::{
    create::create,
    delete::{DeleteOptions, Deleted, delete, is_system_priority_class},
    patch::Patch,
    update::{Change, check_name, update},
    write_context::{AccessControl, RequestState, WriteContext, Written},
};
use self::{
    index::Indexes,
    watch::{SharedWatch, Source, Topic, WatchReader, is_indexed_by_node},
};
use crate::{
    api::Status,
    catalog::{Catalog, Resource},
    config::Config,
    outbound::extension_server::ExtensionServer,
    storage::{At, Storage, Stored, value},
    transport::Identity,
};

pub struct Registry {
    pub config: Config,
    pub storage: Storage,
    catalog: RwLock<Arc<Catalog>>,
    /// Notified whenever the catalog changes.
    changed: tokio::sync::watch::Sender<()>,
    /// The aggregated API servers.
    remotes: RwLock<Arc<[Arc<ExtensionServer>]>>,
    /// The client certificate for aggregated API servers.
    pub proxy_client: RwLock<Option<Identity>>,
    /// Signals that the server's certificates and CAs were reloaded.
    pub renewed: tokio::sync::watch::Sender<()>,
    /// The shared store watches, by key prefix.
    hubs: Mutex<HashMap<Arc<str>, Arc<SharedWatch>>>,
    /// Those of resources with a conversion webhook, by [`converting_hub_name`].
    converting_hubs: Mutex<HashMap<Arc<str>, Arc<SharedWatch>>>,
    watch_ends: watch::SharedEnds,
    indexes: Indexes,
    /// Whether the store sends a progress notification only after all events up to its revision. If not, progress is
    /// never requested and no list uses the index.
    pub is_progress_reliable: Arc<AtomicBool>,
    pub presence: servers::Presence,
    /// Set if the store is embedded.
    pub space: OnceLock<space::Guard>,
    /// Cancelled when shutdown begins: the server reports that it is not ready, so that clients move elsewhere.
    pub shutting_down: CancellationToken,
    /// Cancelled when the server stops. It ends watches and background tasks.
    pub stopping: CancellationToken,
}

/// An encoded object with its revision.
#[derive(Debug, Clone)]
pub struct Item {
    pub value: Bytes,
    /// 0 if a dry run did not store the object.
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
            renewed: tokio::sync::watch::Sender::new(()),
            indexes: Indexes::new(config.limits.cache_bytes),
            config,
            storage,
            catalog,
            changed: tokio::sync::watch::Sender::new(()),
            remotes: RwLock::new(Arc::new([])),
            hubs: Mutex::default(),
            converting_hubs: Mutex::default(),
            watch_ends: watch::SharedEnds::default(),
            is_progress_reliable: Arc::default(),
            presence: servers::Presence::default(),
            space: OnceLock::new(),
            shutting_down: CancellationToken::new(),
            stopping: CancellationToken::new(),
        }
    }

    /// Replaces the custom resources in the catalog.
    pub(crate) fn serve_custom(&self, resources: Vec<Arc<Resource>>) {
        let mut catalog = self.catalog.write();
        let built_in: Vec<Arc<Resource>> =
            catalog.resources().iter().filter(|it| it.built_in.is_some()).cloned().collect();
        // A CRD cannot add resources to a built-in group version.
        let versions: HashSet<(&str, &str)> = built_in.iter().map(|it| (&*it.group, &*it.version)).collect();
        let custom = resources.into_iter().filter(|it| !versions.contains(&(&*it.group, &*it.version)));
        let all = built_in.iter().cloned().chain(custom).collect();
        *catalog = Arc::new(all);
        // A hub would otherwise keep sending new objects to a webhook that its CRD no longer names.
        let served: HashSet<Arc<str>> = catalog.resources().iter().filter_map(|it| converting_hub_name(it)).collect();
        drop(catalog);
        self.converting_hubs.lock().retain(|name, _| served.contains(name));
        self.changed.send_replace(());
    }

    pub(crate) fn catalog_changed(&self) -> tokio::sync::watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(crate) fn set_extension_servers(&self, remotes: Vec<Arc<ExtensionServer>>) {
        *self.remotes.write() = remotes.into();
    }

    /// The aggregated API servers.
    pub(crate) fn extension_servers(&self) -> Arc<[Arc<ExtensionServer>]> {
        self.remotes.read().clone()
    }

    /// The aggregated API server for a group version; `None` if this server handles it.
    pub fn remote(&self, group: &str, version: &str) -> Option<Arc<ExtensionServer>> {
        self.extension_servers().iter().find(|remote| remote.group == group && remote.version == version).cloned()
    }

    /// The current catalog.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalog.read().clone()
    }

    /// The storage for one resource. Values are written and returned in that resource's version.
    pub(crate) fn storage_for(&self, resource: &Resource) -> Storage {
        let conversion = resource.custom.as_ref().and_then(|custom| custom.conversion.clone());
        let prefix = resource.stored.as_ref().map(|stored| &*stored.prefix);
        self.storage.scoped(prefix, conversion.map(|conversion| conversion as _))
    }

    pub async fn get(&self, resource: &Resource, namespace: &str, name: &str, at: At) -> Result<Item, Status> {
        let (found, _) = self.storage_for(resource).get(&resource.key(namespace, name), at).await?;
        found.map(Item::from).ok_or_else(|| Status::not_found(&resource.group, &resource.plural, name))
    }

    /// Requests a progress notification for the resource's shared watch. Does nothing with a conversion webhook.
    pub fn request_progress(&self, resource: &Resource) {
        if let Some(hub) = self.hubs.lock().get(resource.prefix("").as_str()) {
            hub.request_progress();
        }
    }

    /// Watches the changes of one of the resource's topics after `revision`.
    pub fn follow(&self, resource: &Resource, topic: Topic, revision: i64) -> WatchReader {
        let all = resource.stored.as_ref().map(|stored| stored.prefix.clone()).unwrap_or_default();
        let start = || {
            let storage = self.storage_for(resource);
            let is_reliable = self.is_progress_reliable.clone();
            let source = Source::new(storage, all.clone(), is_indexed_by_node(resource), is_reliable);
            Arc::new(SharedWatch::start(source, revision))
        };
        let hub = match converting_hub_name(resource) {
            None => self.hubs.lock().entry(all.clone()).or_insert_with(start).clone(),
            Some(name) => {
                let mut hubs = self.converting_hubs.lock();
                // The CRD may have changed since the request began. Then the hub ends with this one reader.
                let current = self.catalog().find(&resource.group, &resource.version, &resource.plural).cloned();
                match current.and_then(|current| converting_hub_name(&current)).filter(|current| *current == name) {
                    Some(name) => hubs.entry(name).or_insert_with(start).clone(),
                    None => start(),
                }
            }
        };
        WatchReader::new(hub, topic, revision)
    }
}

/// `None` without a conversion webhook. Converted values depend on the version and on the CRD, so each combination
/// needs its own hub.
fn converting_hub_name(resource: &Resource) -> Option<Arc<str>> {
    let custom = resource.custom.as_ref().filter(|custom| custom.conversion.is_some())?;
    Some(
        format!("{} {} {}", resource.prefix(""), resource.version, custom.definition.outline.resource_version()).into(),
    )
}

impl Resource {
    /// Decodes a stored value and converts it to this resource's version.
    pub fn decode(&self, value: &[u8], revision: i64) -> Result<Object, Status> {
        let mut object = value::decode(value, revision).ok_or_else(|| self.undecodable(value))?;
        match &self.custom {
            None if !value.starts_with(&self.head) => schema::convert(&mut object, &self.api_version()),
            // With a conversion webhook, the storage layer has already done this.
            Some(custom) if !custom.is_stored_as_served && custom.conversion.is_none() => {
                custom.schemas.read(&mut object);
                custom.schemas.rename(&mut object, &self.api_version());
            }
            Some(_) if !value.starts_with(&self.head) => object["apiVersion"] = self.api_version().into(),
            _ => {}
        }
        if self.custom.is_some() && schema::custom::may_have_whole_floats(value) {
            schema::custom::normalize_numbers(&mut object);
        }
        Ok(object)
    }

    /// Appends a stored value as a protobuf list item. Returns false if the value must be decoded first.
    pub(crate) fn transcode_item(&self, stored: &Stored, out: &mut Vec<u8>) -> bool {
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

    /// Converts an object from this resource's version to the storage version and encodes it.
    pub fn encode(&self, object: &mut Object) -> Bytes {
        if let (Some(custom), Some(stored)) = (&self.custom, &self.stored) {
            schema::custom::prepare_for_storage(object, &self.schema);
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
