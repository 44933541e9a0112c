//! An in-memory copy of all objects under one prefix, kept current by a watch.

use std::{
    collections::{BTreeMap, HashMap},
    convert::Infallible,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::watch,
    time::{Instant, interval_at},
};

use crate::{
    api::Status,
    catalog::Resource,
    registry::{
        Registry,
        watch::{Topic, UNKNOWN_NODE, node_of, reached},
    },
    storage::{At, Cursor, Packed, Packer, Stored, after},
};

/// Fewer objects fit into one response from the store and are not worth caching.
const OBJECTS_MIN: i64 = 500;
/// A replica is dropped after one to two of these intervals without a read.
const IDLE_TIMEOUT: Duration = Duration::from_secs(150);
/// How long a list waits for the replica to catch up, before it reads the store instead.
const PATIENCE: Duration = Duration::from_secs(1);
/// The memory overhead of an object in the maps, in addition to its compressed value.
const ENTRY_BYTES: usize = 256;

/// A handle to a replica. It is cheap to clone.
#[derive(Clone)]
pub struct Replica {
    state: watch::Receiver<Option<State>>,
    is_used: Arc<AtomicBool>,
}

/// The reason why a replica stopped.
#[derive(Debug, thiserror::Error)]
pub enum StopReason {
    #[error("too few objects")]
    TooFew,
    #[error("the memory limit is exceeded")]
    TooLarge,
    #[error("no recent lists")]
    Unused,
    #[error(transparent)]
    Failed(#[from] Status),
}

impl StopReason {
    /// The delay before the next attempt. Counting keys is cheap, but reading objects that do not fit is expensive.
    pub fn retry_delay(&self) -> Duration {
        Duration::from_secs(match self {
            StopReason::Unused => 0,
            StopReason::TooFew | StopReason::Failed(_) => 10,
            StopReason::TooLarge => 600,
        })
    }
}

struct State {
    revision: i64,
    packer: Packer,
    objects: BTreeMap<Bytes, Entry>,
    /// An index of pods by node.
    nodes: HashMap<Box<str>, BTreeMap<Bytes, Arc<Packed>>>,
    bytes: usize,
    /// The total size of all replicas.
    all_bytes: Arc<AtomicUsize>,
}

struct Entry {
    packed: Arc<Packed>,
    /// The node of a bound pod; otherwise empty.
    node: Box<str>,
}

impl Replica {
    /// Returns the handle and the future that fills and updates the replica. Its output is the reason for stopping.
    pub fn start(
        registry: Arc<Registry>,
        resource: Arc<Resource>,
        prefix: String,
    ) -> (Replica, impl Future<Output = StopReason>) {
        let (sender, state) = watch::channel(None);
        let is_used = Arc::<AtomicBool>::default();
        let reflector = Reflector { registry, resource, prefix, state: sender, is_used: is_used.clone() };
        (Replica { state, is_used }, async move {
            let Err(end) = reflector.list_and_watch().await;
            end
        })
    }

    pub fn is_complete(&self) -> bool {
        self.state.borrow().is_some()
    }

    /// The objects in key order and their revision, which is at least `least`. `None` if the replica lags.
    pub async fn below(
        mut self,
        prefix: &str,
        node: Option<&str>,
        least: i64,
        request_progress: impl Fn(),
    ) -> Option<(Packer, Vec<Arc<Packed>>, i64)> {
        self.is_used.store(true, Relaxed);
        let revision = |state: &Option<State>| state.as_ref().map_or(0, |state| state.revision);
        let read = |state: &Option<State>| {
            state.as_ref().map(|state| (state.packer.clone(), state.below(prefix, node), state.revision))
        };
        reached(&mut self.state, revision, least, PATIENCE, request_progress, read).await?
    }
}

struct Reflector {
    registry: Arc<Registry>,
    resource: Arc<Resource>,
    prefix: String,
    state: watch::Sender<Option<State>>,
    is_used: Arc<AtomicBool>,
}

impl Reflector {
    async fn list_and_watch(&self) -> Result<Infallible, StopReason> {
        let first = self.list().await?;
        let packer = first.packer.clone();
        let mut follower = self.registry.follow(&self.resource, Topic::PROGRESS, first.revision);
        self.state.send_replace(Some(first));
        let mut idle_checks = interval_at(Instant::now() + IDLE_TIMEOUT, IDLE_TIMEOUT);
        loop {
            let events = tokio::select! {
                events = follower.next() => events?,
                _ = idle_checks.tick() => match self.is_used.swap(false, Relaxed) {
                    true => continue,
                    false => return Err(StopReason::Unused),
                },
            };
            let events = events.iter().filter(|event| event.key.starts_with(self.prefix.as_bytes()));
            let changes = events.map(|event| {
                let stored = event.new.clone().map(|value| Stored::new(event.key.clone(), value, event.revision));
                (&event.key, stored.map(|stored| self.entry(&packer, stored)))
            });
            let changes: Vec<(&Bytes, Option<Entry>)> = changes.collect();
            self.state.send_modify(|state| {
                let Some(state) = state else { return };
                for (key, entry) in changes {
                    state.remove(key);
                    entry.into_iter().for_each(|entry| state.insert(entry));
                }
                state.revision = follower.revision();
            });
            self.check_memory_limit()?;
        }
    }

    async fn list(&self) -> Result<State, StopReason> {
        let storage = self.registry.storage_for(&self.resource);
        if storage.count(&self.prefix).await? < OBJECTS_MIN {
            return Err(StopReason::TooFew);
        }
        let mut cursor = Cursor::below(storage, self.prefix.clone(), At::Newest);
        let mut page = cursor.next().await?;
        let packer = Packer::like(&self.with_protobuf(page.first().ok_or(StopReason::TooFew)?.clone()));
        let all_bytes = self.registry.cache.bytes.clone();
        let (objects, nodes) = Default::default();
        let mut state = State { revision: cursor.revision(), packer, objects, nodes, bytes: 0, all_bytes };
        loop {
            for stored in page {
                state.insert(self.entry(&state.packer, stored));
                tokio::task::consume_budget().await;
            }
            self.check_memory_limit()?;
            if cursor.is_over() {
                return Ok(state);
            }
            page = cursor.next().await?;
        }
    }

    fn check_memory_limit(&self) -> Result<(), StopReason> {
        let fits = self.registry.cache.bytes.load(Relaxed) <= self.registry.config.limits.cache_bytes;
        if fits { Ok(()) } else { Err(StopReason::TooLarge) }
    }

    fn entry(&self, packer: &Packer, stored: Stored) -> Entry {
        let node = if self.resource.is("", "pods") { node_of(&stored.value) } else { Box::default() };
        Entry { packed: Arc::new(packer.pack(&self.with_protobuf(stored))), node }
    }

    fn with_protobuf(&self, stored: Stored) -> Stored {
        let mut protobuf = Vec::new();
        self.resource.transcode_item(&stored, &mut protobuf);
        Stored { protobuf: protobuf.into(), ..stored }
    }
}

impl State {
    fn below(&self, prefix: &str, node: Option<&str>) -> Vec<Arc<Packed>> {
        let end = after(prefix);
        let keys = (Bound::Included(prefix.as_bytes()), Bound::Excluded(&*end));
        let Some(node) = node else {
            return self.objects.range::<[u8], _>(keys).map(|(_, entry)| entry.packed.clone()).collect();
        };
        let indexes = [node, UNKNOWN_NODE].into_iter().filter_map(|node| self.nodes.get(node));
        let pods: BTreeMap<_, _> = indexes.flat_map(|pods| pods.range::<[u8], _>(keys)).collect();
        pods.into_values().cloned().collect()
    }

    /// The key must not be present.
    fn insert(&mut self, entry: Entry) {
        self.bytes += entry.bytes();
        self.all_bytes.fetch_add(entry.bytes(), Relaxed);
        if !entry.node.is_empty() {
            self.nodes.entry(entry.node.clone()).or_default().insert(entry.packed.key.clone(), entry.packed.clone());
        }
        self.objects.insert(entry.packed.key.clone(), entry);
    }

    fn remove(&mut self, key: &Bytes) {
        let Some(entry) = self.objects.remove(key) else { return };
        self.bytes -= entry.bytes();
        self.all_bytes.fetch_sub(entry.bytes(), Relaxed);
        if self.nodes.get_mut(&entry.node).is_some_and(|pods| pods.remove(key).is_some() && pods.is_empty()) {
            self.nodes.remove(&entry.node);
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.all_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

impl Entry {
    fn bytes(&self) -> usize {
        self.packed.bytes() + ENTRY_BYTES
    }
}
