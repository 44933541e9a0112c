//! Secrets and ConfigMaps that are watched singly, by name, for as long as plans ask for them. A cache of all of them
//! would hold every Helm release and every credential of the cluster.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use api_client::{Cached, Informer, Key};
use api_types::BuiltIn;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use super::Task;
use crate::plan::parts::Read;

/// Of each kind. Each costs the API server a watch for every node.
pub const MAX_PER_NAMESPACE: usize = 500;

/// What the [`Notifying`] informers have reported.
#[derive(Default)]
pub struct Reports {
    reads: Mutex<HashSet<Read>>,
    filled: Notify,
}

impl Reports {
    fn add(&self, read: Read) {
        self.reads.lock().insert(read);
        self.filled.notify_one();
    }

    /// It may be cancelled, and may return nothing.
    pub async fn take(&self) -> HashSet<Read> {
        self.filled.notified().await;
        std::mem::take(&mut *self.reads.lock())
    }
}

/// An informer that is not waited for. It reports its [`Read`] when it is loaded, and at each change.
pub struct Notifying<K: ?Sized> {
    pub cache: Informer<K>,
    pub started: Instant,
    _task: Task,
}

impl<K: Cached + ?Sized> Notifying<K> {
    pub fn new(cache: Informer<K>, read: Read, reports: &Arc<Reports>) -> Self {
        let own = cache.clone();
        let reports = reports.clone();
        let _task = Task::spawn(async move {
            let mut watched = super::Watched::new(own).await;
            loop {
                reports.add(read.clone());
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

    /// Ends a watch that no part of the plan needs any more. No namespace may have too many.
    pub fn release(&mut self, key: &Key) {
        if self.asked.remove(key).is_some() {
            let count = self.counts.remove(&key.namespace).expect("the watch was counted") - 1;
            self.counts.extend((count > 0).then(|| (key.namespace.clone(), count)));
        }
    }

    /// The namespaces in which the plan has asked for too many.
    pub fn over_limit(&self) -> impl Iterator<Item = &String> {
        self.counts.iter().filter(|(_, count)| **count > MAX_PER_NAMESPACE).map(|(namespace, _)| namespace)
    }

    /// Returns the watch for `key`, unless its namespace has too many. `start` makes it if there is none.
    pub fn watch(&mut self, key: &Key, start: impl FnOnce() -> Notifying<K>) -> Option<&Notifying<K>> {
        if !self.asked.contains_key(key) {
            let count = self.counts.entry(key.namespace.clone()).or_default();
            *count += 1;
            if *count > MAX_PER_NAMESPACE {
                return None;
            }
            let watch = self.earlier.remove(key).unwrap_or_else(start);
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
