//! Informer caches for the small resources that most requests need, such as roles, namespaces and limit ranges.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use futures::StreamExt;
use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};
use schema::{Object, ObjectExt, codec};
use tokio::{sync::watch, task::AbortHandle};

use super::{Change, UNREADABLE, View};
use crate::{api::Status, budget};

/// The data structure in which an informer cache stores objects.
pub trait Indexer: Default + Send + Sync + 'static {
    /// JSON pointers to the fields that are read. Empty means the whole object.
    const FIELDS: &[&str] = &[];

    /// Adds or replaces an object.
    fn insert(&mut self, object: &Arc<Object>);
    fn remove(&mut self, namespace: &str, name: &str);
}

#[derive(Default)]
struct Contents<K> {
    indexer: K,
    /// The errors of the objects that exist but cannot be decoded, by namespace and name. The indexer lacks them.
    unreadable: BTreeMap<(String, String), String>,
}

impl<K: Indexer> Contents<K> {
    fn insert(&mut self, object: &Arc<Object>) {
        self.indexer.insert(object);
        self.note_error(object);
    }

    fn remove(&mut self, object: &Object) {
        self.indexer.remove(object.namespace(), object.name());
        self.note_error(object);
    }

    fn note_error(&mut self, object: &Object) {
        let key = || (object.namespace().to_owned(), object.name().to_owned());
        if let Some(error) = object[UNREADABLE].as_str() {
            self.unreadable.insert(key(), error.to_owned());
        } else if !self.unreadable.is_empty() {
            self.unreadable.remove(&key());
        }
    }
}

/// An informer cache of one resource, stored in a `K`. A watch keeps it current until it is dropped.
pub struct InformerCache<K> {
    store: Arc<RwLock<Contents<K>>>,
    synced: watch::Receiver<bool>,
    changes: watch::Receiver<()>,
    task: AbortHandle,
}

impl<K: Indexer> InformerCache<K> {
    /// Must be called in a Tokio runtime.
    pub fn new(view: &dyn View, group: &str, resource: &str) -> Self {
        let store: Arc<RwLock<Contents<K>>> = Arc::default();
        let (sender, synced) = watch::channel(false);
        let (notifier, seen) = watch::channel(());
        let mut changes = view.watch_fields(group, resource, K::FIELDS);
        let current = store.clone();
        let task = host::task::spawn(async move {
            // During a relist, readers see the old state until the new one is complete.
            let mut relisted: Option<Contents<K>> = None;
            while let Some(change) = changes.next().await {
                match change {
                    Change::Reset => relisted = Some(Contents::default()),
                    Change::Synced => {
                        if let Some(relisted) = relisted.take() {
                            *current.write() = relisted;
                        }
                        sender.send_replace(true);
                    }
                    Change::Applied(object) => match &mut relisted {
                        Some(relisted) => relisted.insert(&object),
                        None => current.write().insert(&object),
                    },
                    Change::Deleted(object) => match &mut relisted {
                        Some(relisted) => relisted.remove(&object),
                        None => current.write().remove(&object),
                    },
                }
                notifier.send_replace(());
            }
        });
        Self { store, synced, changes: seen, task: task.abort_handle() }
    }

    /// Whether the initial list is complete.
    pub fn has_synced(&self) -> bool {
        *self.synced.borrow()
    }

    /// Waits until the initial list is complete.
    pub async fn synced(&self) {
        if !self.has_synced() {
            // An error means that the watch has ended, which happens only at shutdown.
            let _ = self.synced.clone().wait_for(|synced| *synced).await;
        }
    }

    /// Waits for the first watch event after this call.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + use<K> {
        let mut changes = self.changes.clone();
        changes.mark_unchanged();
        async move {
            let _ = changes.changed().await;
        }
    }

    /// Locks the cache for reading. Do not hold the guard across an await.
    pub fn read(&self) -> MappedRwLockReadGuard<'_, K> {
        RwLockReadGuard::map(self.store.read(), |contents| &contents.indexer)
    }

    /// Fails if an object of this namespace cannot be decoded. Objects that restrict requests must not be skipped.
    pub(crate) async fn check_readable(&self, namespace: &str) -> Result<(), Status> {
        self.synced().await;
        let contents = self.store.read();
        let found = contents.unreadable.iter().find(|((own, _), _)| own == namespace);
        found.map_or(Ok(()), |(_, error)| Err(Status::new(500, "InternalError", error.clone())))
    }
}

impl<K> Drop for InformerCache<K> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The cached form of one object.
pub trait Parse: Clone + Send + Sync + 'static {
    fn parse(object: &Arc<Object>) -> Self;
}

/// Caches the whole object.
impl Parse for Arc<Object> {
    fn parse(object: &Arc<Object>) -> Self {
        object.clone()
    }
}

/// Caches the whole object as JSON. This is for namespaced kinds: a tenant can write objects that take 50 times as much
/// memory when they are decoded.
#[derive(Clone)]
pub struct Encoded(Arc<str>);

impl Parse for Encoded {
    fn parse(object: &Arc<Object>) -> Self {
        Self(object.to_string().into())
    }
}

impl Encoded {
    /// No memory is reserved for the result, so a request should drop it before its next await.
    pub async fn decode(&self) -> Arc<Object> {
        budget::offload_for(self.0.len()).await;
        Arc::new(codec::parse_or_cut_json(self.0.as_bytes()).expect("it was encoded in this process"))
    }
}

/// Objects by namespace (empty for cluster-scoped kinds) and name.
pub struct Table<V>(HashMap<String, BTreeMap<String, V>>);

impl<V> Default for Table<V> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<V: Parse> Indexer for Table<V> {
    fn insert(&mut self, object: &Arc<Object>) {
        let value = V::parse(object);
        self.0.entry(object.namespace().to_owned()).or_default().insert(object.name().to_owned(), value);
    }

    fn remove(&mut self, namespace: &str, name: &str) {
        if let Some(objects) = self.0.get_mut(namespace) {
            objects.remove(name);
            if objects.is_empty() {
                self.0.remove(namespace);
            }
        }
    }
}

impl<V: Parse> Table<V> {
    pub fn get(&self, namespace: &str, name: &str) -> Option<&V> {
        self.0.get(namespace)?.get(name)
    }

    /// The objects of one namespace, sorted by name. Pass an empty namespace for cluster-scoped resources.
    pub fn list(&self, namespace: &str) -> impl Iterator<Item = &V> {
        self.0.get(namespace).into_iter().flat_map(BTreeMap::values)
    }
}

/// An informer cache indexed by namespace and name.
pub type Objects<V = Arc<Object>> = InformerCache<Table<V>>;

impl<V: Parse> Objects<V> {
    pub async fn get(&self, namespace: &str, name: &str) -> Option<V> {
        self.synced().await;
        self.read().get(namespace, name).cloned()
    }

    pub async fn list(&self, namespace: &str) -> Vec<V> {
        self.synced().await;
        self.read().list(namespace).cloned().collect()
    }
}
