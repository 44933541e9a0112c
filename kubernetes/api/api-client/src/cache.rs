//! A cache of JSON objects, for custom resources. Built-in kinds have the much smaller [`crate::Informer`].

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use schema::{Object, ObjectExt};
use tokio::sync::mpsc;

use crate::{
    Client, Error, Key, Resource, Selection,
    client::{
        reflector::{ReflectorHandle, Store},
        with_type_meta,
    },
    transport::parse,
};

/// An object before and after. Both are there for an update.
#[derive(Clone, Debug)]
pub struct Change {
    pub old: Option<Arc<Object>>,
    pub new: Option<Arc<Object>>,
}

impl Change {
    /// The new state, or the last state of a deleted object.
    pub fn object(&self) -> &Object {
        static NOTHING: Object = Object::Null;
        self.new.as_deref().or(self.old.as_deref()).unwrap_or(&NOTHING)
    }

    pub fn key(&self) -> Key {
        Key::of(self.object())
    }
}

/// Follows the API server until it is dropped. The objects lack `metadata.managedFields`: an update without them
/// keeps the stored ones.
pub struct Cache {
    state: Arc<Mutex<State>>,
    reflector: ReflectorHandle,
}

impl Cache {
    pub fn start(client: Client, resource: Resource, selection: Selection) -> Self {
        let state = Arc::<Mutex<State>>::default();
        let store = JsonStore { resource: resource.clone(), state: state.clone() };
        Self { state, reflector: ReflectorHandle::start(client, resource, selection, store) }
    }

    /// Waits for the first whole list.
    pub async fn synced(&self) {
        self.reflector.wait(0).await;
    }

    /// Waits until the cache shows what was written at this revision, or until it has loaded a list that began after
    /// this call: a restored store may not reach the revision for a long time.
    pub async fn reached(&self, resource_version: &str) {
        self.reflector.wait(resource_version.parse().unwrap_or(0)).await;
    }

    /// The revision that the cache shows, 0 before the first list. It goes down when the store was restored.
    pub fn revision(&self) -> u64 {
        self.reflector.revision().unwrap_or(0)
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<Object>> {
        self.by_key(&Key::new(namespace, name))
    }

    pub fn by_key(&self, key: &Key) -> Option<Arc<Object>> {
        self.state.lock().objects.get(key).cloned()
    }

    /// The objects of one namespace, or of all if it is empty, ordered by namespace and name.
    pub fn list(&self, namespace: &str) -> Vec<Arc<Object>> {
        let state = self.state.lock();
        if namespace.is_empty() {
            return state.objects.values().cloned().collect();
        }
        let of_namespace = state.objects.range(Key::new(namespace, "")..);
        of_namespace.take_while(|(key, _)| key.namespace == namespace).map(|(_, object)| object.clone()).collect()
    }

    /// All changes from now on. The objects that are cached already come first, as additions.
    pub fn subscribe(&self) -> mpsc::UnboundedReceiver<Change> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut state = self.state.lock();
        for object in state.objects.values() {
            let _ = sender.send(Change { old: None, new: Some(object.clone()) });
        }
        state.subscribers.push(sender);
        receiver
    }
}

struct JsonStore {
    resource: Resource,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<Key, Arc<Object>>,
    subscribers: Vec<mpsc::UnboundedSender<Change>>,
}

impl Store for JsonStore {
    type Item = Object;

    fn decode(&mut self, json: &[u8]) -> Result<Object, Error> {
        let mut object = with_type_meta(parse(json)?, &self.resource);
        if let Some(metadata) = object.get_mut("metadata").and_then(Object::as_object_mut) {
            metadata.remove("managedFields");
        }
        Ok(object)
    }

    /// Only an object that is nested too deeply does not parse. It is cached without its deepest levels.
    fn stand_in(&mut self, json: &[u8]) -> Option<(Object, String)> {
        let object = self.decode(&schema::codec::cut_json(json)).ok()?;
        let version = object.resource_version().to_owned();
        Some((object, version))
    }

    fn resource_version(item: &Object) -> &str {
        item.resource_version()
    }

    fn replace(&mut self, items: Vec<Object>) {
        let mut state = self.state.lock();
        let mut gone = std::mem::take(&mut state.objects);
        let mut changes = Vec::new();
        for item in items {
            let key = Key::of(&item);
            let item = Arc::new(item);
            let old = match gone.remove(&key) {
                // Compared by content, because a restored store gives the same revisions to other writes. The old
                // allocation is kept, since subscribers share it.
                Some(old) if old == item => {
                    state.objects.insert(key, old);
                    continue;
                }
                // Deleted and created again: reported as a watch would have reported it.
                Some(old) if old.uid() != item.uid() => {
                    changes.push(Change { old: Some(old), new: None });
                    None
                }
                old => old,
            };
            state.objects.insert(key, item.clone());
            changes.push(Change { old, new: Some(item) });
        }
        changes.extend(gone.into_values().map(|old| Change { old: Some(old), new: None }));
        changes.into_iter().for_each(|change| state.notify(change));
    }

    fn upsert(&mut self, object: Object) {
        let object = Arc::new(object);
        let mut state = self.state.lock();
        let old = state.objects.insert(Key::of(&object), object.clone());
        state.notify(Change { old, new: Some(object) });
    }

    fn delete(&mut self, last: Object) {
        let mut state = self.state.lock();
        if state.objects.remove(&Key::of(&last)).is_some() {
            state.notify(Change { old: Some(Arc::new(last)), new: None });
        }
    }
}

impl State {
    fn notify(&mut self, change: Change) {
        self.subscribers.retain(|subscriber| subscriber.send(change.clone()).is_ok());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::resource::PODS;

    fn pod(name: &str, node: &str, revision: u64) -> Object {
        json!({
            "metadata": {"namespace": "a", "name": name, "resourceVersion": revision.to_string(), "managedFields": []},
            "spec": {"nodeName": node},
        })
    }

    #[tokio::test]
    async fn lists_and_changes() {
        let silent = tower::service_fn(|_| std::future::pending());
        let cache = Cache::start(Client::over(crate::Service::new(silent)), PODS, Selection::all());
        let mut store = JsonStore { resource: PODS, state: cache.state.clone() };
        let x = store.decode(pod("x", "n1", 1).to_string().as_bytes()).unwrap();
        store.replace(vec![x, pod("y", "n1", 2)]);
        let mut changes = cache.subscribe();
        assert!(cache.get("a", "x").unwrap()["metadata"].get("managedFields").is_none());

        store.upsert(pod("x", "n2", 6));
        store.replace(vec![pod("x", "n2", 6), pod("z", "n2", 8)]);
        assert_eq!(cache.get("a", "x").unwrap().text("/spec/nodeName"), "n2");
        assert_eq!(cache.list("a").len(), 2);
        assert!(cache.list("b").is_empty());

        let mut received = Vec::new();
        while let Ok(change) = changes.try_recv() {
            received.push((change.key().name, change.old.is_some(), change.new.is_some()));
        }
        let received: Vec<_> = received.iter().map(|(name, old, new)| (name.as_str(), *old, *new)).collect();
        let first = [("x", false, true), ("y", false, true)];
        assert_eq!(received[..2], first);
        assert_eq!(received[2..], [("x", true, true), ("z", false, true), ("y", true, false)]);
    }
}
