//! Secrets and ConfigMaps that are watched singly, by name, for as long as plans ask for them. A cache of all of them
//! would hold every Helm release and every credential of the cluster.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use api_client::{Cached, Client, Informer, Key, Selection};
use api_types::BuiltIn;
use tokio::{sync::Notify, time::Instant};

use super::Task;

/// Of each kind. Each costs the API server a watch for every node.
pub const MAX_PER_NAMESPACE: usize = 500;

/// An informer that is not waited for. It notifies when it is loaded, and at each change.
pub struct Notifying<K: ?Sized> {
    pub cache: Informer<K>,
    pub started: Instant,
    _task: Task,
}

impl<K: Cached + ?Sized> Notifying<K> {
    pub fn new(cache: Informer<K>, notify: &Arc<Notify>) -> Self {
        let own = cache.clone();
        let notify = notify.clone();
        let _task = Task::spawn(async move {
            let mut watched = super::Watched::new(own).await;
            loop {
                notify.notify_one();
                watched.changed().await;
            }
        });
        Self { cache, started: Instant::now(), _task }
    }
}

#[derive(Default)]
pub struct References<K> {
    /// Those that the current plan has asked for.
    pub asked: BTreeMap<Key, Notifying<K>>,
    earlier: BTreeMap<Key, Notifying<K>>,
    counts: HashMap<String, usize>,
}

impl<K: BuiltIn> References<K> {
    pub fn begin_plan(&mut self) {
        self.earlier = std::mem::take(&mut self.asked);
        self.counts.clear();
    }

    /// Ends the watches that the plan has not asked for.
    pub fn end_plan(&mut self) {
        self.earlier.clear();
    }

    /// The namespaces in which the plan has asked for too many.
    pub fn over_limit(&self) -> impl Iterator<Item = &String> {
        self.counts.iter().filter(|(_, count)| **count > MAX_PER_NAMESPACE).map(|(namespace, _)| namespace)
    }

    /// Returns the watch for `key`, whose object is at `place`, unless its namespace has too many.
    pub fn watch(&mut self, key: &Key, place: &Key, client: &Client, notify: &Arc<Notify>) -> Option<&Notifying<K>> {
        if !self.asked.contains_key(key) {
            let count = self.counts.entry(key.namespace.clone()).or_default();
            *count += 1;
            if *count > MAX_PER_NAMESPACE {
                return None;
            }
            let watch = self.earlier.remove(key).unwrap_or_else(|| {
                let selection =
                    Selection::all().namespace(&place.namespace).fields(format!("metadata.name={}", place.name));
                Notifying::new(Informer::start(client.clone(), selection), notify)
            });
            self.asked.insert(key.clone(), watch);
        }
        self.asked.get(key)
    }
}

/// Whether an object can have this key. A list by any other would be rejected for ever, or select something else.
pub fn is_valid(key: &Key) -> bool {
    let is_name = |name: &str, limit: usize, signs: &[u8]| {
        name.len() <= limit
            && name.starts_with(|it: char| it.is_ascii_alphanumeric())
            && name.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || signs.contains(&it))
    };
    is_name(&key.namespace, 63, b"-") && is_name(&key.name, 253, b"-.")
}
