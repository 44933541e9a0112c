//! A small kind of object kept in memory, for what every request needs: roles, namespaces, limits.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use futures::StreamExt;
use parking_lot::{RwLock, RwLockReadGuard};
use schema::{Object, ObjectExt};
use tokio::{sync::watch, task::AbortHandle};

use crate::{Change, View};

/// What a mirror keeps of the objects it is told.
pub trait Keep: Default + Send + Sync + 'static {
    /// Pointers to all that is read of an object; none: anything.
    const FIELDS: &[&str] = &[];

    /// The object is new or has changed.
    fn insert(&mut self, object: &Arc<Object>);
    fn remove(&mut self, namespace: &str, name: &str);
}

/// All objects of a resource as `K` keeps them, current by a watch for as long as this value lives.
pub struct Mirror<K> {
    kept: Arc<RwLock<K>>,
    synced: watch::Receiver<bool>,
    changes: watch::Receiver<()>,
    task: AbortHandle,
}

impl<K: Keep> Mirror<K> {
    /// Must be called in a Tokio runtime.
    pub fn new(view: &dyn View, group: &str, resource: &str) -> Self {
        let kept: Arc<RwLock<K>> = Arc::default();
        let (sender, synced) = watch::channel(false);
        let (told, seen) = watch::channel(());
        let mut changes = view.watch_fields(group, resource, K::FIELDS);
        let current = kept.clone();
        let task = tokio::spawn(async move {
            // After a gap in the history the old state serves until the new one is complete.
            let mut fresh: Option<K> = None;
            while let Some(change) = changes.next().await {
                match change {
                    Change::Reset => fresh = Some(K::default()),
                    Change::Synced => {
                        if let Some(fresh) = fresh.take() {
                            *current.write() = fresh;
                        }
                        sender.send_replace(true);
                    }
                    Change::Applied(object) => match &mut fresh {
                        Some(fresh) => fresh.insert(&object),
                        None => current.write().insert(&object),
                    },
                    Change::Deleted(object) => match &mut fresh {
                        Some(fresh) => fresh.remove(object.namespace(), object.name()),
                        None => current.write().remove(object.namespace(), object.name()),
                    },
                }
                told.send_replace(());
            }
        });
        Self { kept, synced, changes: seen, task: task.abort_handle() }
    }

    /// Waits until the first state is complete.
    pub async fn synced(&self) {
        if !*self.synced.borrow() {
            // An error means that the watch has ended, which it does only when the server stops.
            let _ = self.synced.clone().wait_for(|synced| *synced).await;
        }
    }

    /// Waits until something is told after what [`read`](Self::read) has shown at the time of the call.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + use<K> {
        let mut changes = self.changes.clone();
        changes.mark_unchanged();
        async move {
            let _ = changes.changed().await;
        }
    }

    /// What is kept now. Not to be held over an await.
    pub fn read(&self) -> RwLockReadGuard<'_, K> {
        self.kept.read()
    }
}

impl<K> Drop for Mirror<K> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// What is kept of one object.
pub trait Parse: Clone + Send + Sync + 'static {
    fn parse(object: &Arc<Object>) -> Self;
}

/// The object itself.
impl Parse for Arc<Object> {
    fn parse(object: &Arc<Object>) -> Self {
        object.clone()
    }
}

/// Objects by namespace (empty for cluster-scoped kinds) and name.
pub struct Table<V>(HashMap<String, BTreeMap<String, V>>);

impl<V> Default for Table<V> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<V: Parse> Keep for Table<V> {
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

    /// Those of one namespace by name; for cluster-scoped kinds with an empty namespace: all.
    pub fn list(&self, namespace: &str) -> impl Iterator<Item = &V> {
        self.0.get(namespace).into_iter().flat_map(BTreeMap::values)
    }
}

/// A mirror of all objects by name, whole or in part.
pub type Objects<V = Arc<Object>> = Mirror<Table<V>>;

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
