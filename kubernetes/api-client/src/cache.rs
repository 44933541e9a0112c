//! What a watch has seen of one resource, ready to be read without asking.

use std::{
    collections::{BTreeMap, HashMap, btree_map::Entry},
    fmt,
    sync::Arc,
};

use parking_lot::Mutex;
use schema::{Object, ObjectExt};
use tokio::{
    sync::{mpsc, watch},
    task::AbortHandle,
};

use crate::{Client, Resource, Selection, follow::follow};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key {
    /// Empty for what has no namespace.
    pub namespace: String,
    pub name: String,
}

impl Key {
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }

    pub fn of(object: &Object) -> Self {
        Self::new(object.namespace(), object.name())
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() { f.write_str(&self.name) } else { write!(f, "{}/{}", self.namespace, self.name) }
    }
}

/// An object before and after. Both are there for an update.
#[derive(Clone, Debug)]
pub struct Change {
    pub old: Option<Arc<Object>>,
    pub new: Option<Arc<Object>>,
}

impl Change {
    /// The newest state, the last one of a deleted object.
    pub fn object(&self) -> &Object {
        static NOTHING: Object = Object::Null;
        self.new.as_deref().or(self.old.as_deref()).unwrap_or(&NOTHING)
    }

    pub fn key(&self) -> Key {
        Key::of(self.object())
    }
}

/// The caches of one client, one for each resource that someone asked for.
pub struct Caches {
    client: Client,
    caches: Mutex<HashMap<Resource, Arc<Cache>>>,
}

impl Caches {
    pub fn new(client: Client) -> Self {
        Self { client, caches: Mutex::default() }
    }

    pub fn of(&self, resource: &Resource) -> Arc<Cache> {
        let mut caches = self.caches.lock();
        if let Some(cache) = caches.get(resource) {
            return cache.clone();
        }
        let cache = Arc::new(Cache::start(self.client.clone(), resource.clone(), Selection::all()));
        caches.insert(resource.clone(), cache.clone());
        cache
    }
}

/// Follows the API server until it is dropped. The objects lack `metadata.managedFields`: an update without them
/// keeps the stored ones.
pub struct Cache {
    seen: Arc<Seen>,
    follower: AbortHandle,
}

impl Cache {
    pub fn start(client: Client, resource: Resource, selection: Selection) -> Self {
        let seen = Arc::new(Seen::default());
        let follower = tokio::spawn(follow(client, resource, selection, seen.clone())).abort_handle();
        Self { seen, follower }
    }

    /// Waits for the first whole list.
    pub async fn synced(&self) {
        self.wait(0).await;
    }

    /// Waits until the cache shows what was written at this revision, or until it has loaded a list that began after
    /// this call: a restored store may not reach the revision for a long time.
    pub async fn reached(&self, resource_version: &str) {
        self.wait(resource_version.parse().unwrap_or(0)).await;
    }

    async fn wait(&self, revision: u64) {
        let mut progress = self.seen.progress.subscribe();
        let begun = progress.borrow().lists_begun;
        // The sender lives as long as `self`.
        let _ = progress.wait_for(|now| now.revision >= Some(revision) || now.list_loaded > begun).await;
    }

    /// The revision that the cache shows, 0 before the first list. It goes down when the store was restored.
    pub fn revision(&self) -> u64 {
        self.seen.progress.borrow().revision.unwrap_or(0)
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<Object>> {
        self.by_key(&Key::new(namespace, name))
    }

    pub fn by_key(&self, key: &Key) -> Option<Arc<Object>> {
        self.seen.state.lock().objects.get(key).cloned()
    }

    /// In order of namespace and name; of all namespaces if `namespace` is empty.
    pub fn list(&self, namespace: &str) -> Vec<Arc<Object>> {
        let state = self.seen.state.lock();
        if namespace.is_empty() {
            return state.objects.values().cloned().collect();
        }
        let of_namespace = state.objects.range(Key::new(namespace, "")..);
        of_namespace.take_while(|(key, _)| key.namespace == namespace).map(|(_, object)| object.clone()).collect()
    }

    /// All changes from now on; what is there already comes first, as new.
    pub fn subscribe(&self) -> mpsc::UnboundedReceiver<Change> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut state = self.seen.state.lock();
        for object in state.objects.values() {
            let _ = sender.send(Change { old: None, new: Some(object.clone()) });
        }
        state.subscribers.push(sender);
        receiver
    }

    /// Finds objects by what `keys` says of each, as the pods of a node.
    pub fn index(&self, keys: fn(&Object) -> Vec<String>) -> Index {
        let index = Index { keys, found: Arc::default() };
        let mut state = self.seen.state.lock();
        for object in state.objects.values() {
            index.apply(&Change { old: None, new: Some(object.clone()) });
        }
        state.indexes.push(index.clone());
        index
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.follower.abort();
    }
}

#[derive(Clone)]
pub struct Index {
    keys: fn(&Object) -> Vec<String>,
    found: Arc<Mutex<HashMap<String, BTreeMap<Key, Arc<Object>>>>>,
}

impl Index {
    pub fn get(&self, key: &str) -> Vec<Arc<Object>> {
        self.found.lock().get(key).map_or_else(Vec::new, |objects| objects.values().cloned().collect())
    }

    fn apply(&self, change: &Change) {
        let mut found = self.found.lock();
        if let Some(old) = &change.old {
            for key in (self.keys)(old) {
                if let Some(objects) = found.get_mut(&key) {
                    objects.remove(&Key::of(old));
                    if objects.is_empty() {
                        found.remove(&key);
                    }
                }
            }
        }
        if let Some(new) = &change.new {
            for key in (self.keys)(new) {
                found.entry(key).or_default().insert(Key::of(new), new.clone());
            }
        }
    }
}

/// What the follower writes and the cache reads.
#[derive(Default)]
pub(crate) struct Seen {
    state: Mutex<State>,
    progress: watch::Sender<Progress>,
}

#[derive(Default)]
struct Progress {
    /// `None` before the first list.
    revision: Option<u64>,
    lists_begun: u64,
    /// The value of `lists_begun` for the list that the cache is based on.
    list_loaded: u64,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<Key, Arc<Object>>,
    indexes: Vec<Index>,
    subscribers: Vec<mpsc::UnboundedSender<Change>>,
}

impl Seen {
    pub fn begin_list(&self) {
        self.progress.send_modify(|progress| progress.lists_begun += 1);
    }

    /// A whole list: what it lacks is gone.
    pub fn replace(&self, items: Vec<Object>, revision: &str) {
        let mut state = self.state.lock();
        let mut gone = std::mem::take(&mut state.objects);
        let mut changes = Vec::new();
        for item in items {
            let (key, item) = (Key::of(&item), Arc::new(trimmed(item)));
            let old = match gone.remove(&key) {
                // Compared by content, because a restored store gives the same revisions to other writes. The old
                // allocation is kept, since indexes and subscribers share it.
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
        changes.into_iter().for_each(|change| state.tell(change));
        drop(state);
        self.progress.send_modify(|progress| {
            progress.revision = Some(revision.parse().unwrap_or(0));
            progress.list_loaded = progress.lists_begun;
        });
    }

    pub fn put(&self, object: Object) {
        let object = Arc::new(trimmed(object));
        let revision = object.resource_version().to_owned();
        let mut state = self.state.lock();
        let old = state.objects.insert(Key::of(&object), object.clone());
        state.tell(Change { old, new: Some(object) });
        drop(state);
        self.saw(&revision);
    }

    pub fn remove(&self, last: Object) {
        let revision = last.resource_version().to_owned();
        let mut state = self.state.lock();
        if let Entry::Occupied(old) = state.objects.entry(Key::of(&last)) {
            old.remove();
            state.tell(Change { old: Some(Arc::new(trimmed(last))), new: None });
        }
        drop(state);
        self.saw(&revision);
    }

    pub fn saw(&self, revision: &str) {
        let revision = revision.parse().unwrap_or(0);
        self.progress.send_modify(|progress| progress.revision = progress.revision.max(Some(revision)));
    }
}

impl State {
    fn tell(&mut self, change: Change) {
        for index in &self.indexes {
            index.apply(&change);
        }
        self.subscribers.retain(|subscriber| subscriber.send(change.clone()).is_ok());
    }
}

fn trimmed(mut object: Object) -> Object {
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("managedFields");
    }
    object
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(name: &str, node: &str, revision: u64) -> Object {
        json!({
            "metadata": {"namespace": "a", "name": name, "resourceVersion": revision.to_string(), "managedFields": []},
            "spec": {"nodeName": node},
        })
    }

    #[tokio::test]
    async fn lists_changes_and_indexes() {
        let seen = Arc::new(Seen::default());
        let cache = Cache { seen: seen.clone(), follower: tokio::spawn(async {}).abort_handle() };
        seen.replace(vec![pod("x", "n1", 1), pod("y", "n1", 2)], "5");
        cache.synced().await;
        let by_node = cache.index(|pod| vec![pod.text("/spec/nodeName").to_owned()]);
        let mut changes = cache.subscribe();
        assert_eq!(by_node.get("n1").len(), 2);
        assert!(cache.get("a", "x").unwrap()["metadata"].get("managedFields").is_none());

        seen.put(pod("x", "n2", 6));
        seen.replace(vec![pod("x", "n2", 6), pod("z", "n2", 8)], "9");
        cache.reached("9").await;
        assert!(by_node.get("n1").is_empty());
        assert_eq!(by_node.get("n2").len(), 2);
        assert_eq!(cache.list("a").len(), 2);
        assert!(cache.list("b").is_empty());

        let mut told = Vec::new();
        while let Ok(change) = changes.try_recv() {
            told.push((change.key().name, change.old.is_some(), change.new.is_some()));
        }
        let told: Vec<_> = told.iter().map(|(name, old, new)| (name.as_str(), *old, *new)).collect();
        let first = [("x", false, true), ("y", false, true)];
        assert_eq!(told[..2], first);
        assert_eq!(told[2..], [("x", true, true), ("z", false, true), ("y", true, false)]);
    }
}
