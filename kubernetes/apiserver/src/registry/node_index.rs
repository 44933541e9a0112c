//! An index of pod keys by node. Without it, each kubelet's list of its own pods would read all pods.

use std::{
    collections::{BTreeSet, HashMap},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use tokio::sync::watch;
use tracing::debug;

use super::{
    Registry,
    watch::{Topic, UNKNOWN_NODE, node_of, reached},
};
use crate::{
    api::Status,
    catalog::Resource,
    storage::{At, Cursor},
};

/// How long a list waits for the index to catch up with the store.
const PATIENCE: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct NodeIndex(watch::Receiver<State>);

#[derive(Default)]
struct State {
    /// 0 until the initial list is complete.
    revision: i64,
    keys: HashMap<Box<str>, BTreeSet<Box<[u8]>>>,
}

/// A cursor over a node's current pods under `prefix`. If the index lags, the client is told to retry: reading all
/// pods for each node would only add to the overload.
pub async fn cursor(
    registry: &Arc<Registry>,
    pods: &Arc<Resource>,
    prefix: &str,
    node: &str,
) -> Result<Cursor, Status> {
    let storage = registry.storage_for(pods);
    let least = storage.revision().await?;
    let index = registry.node_index.get_or_init(|| NodeIndex::start(registry, pods));
    let Some((mut keys, revision)) = index.keys(node, least, || registry.request_progress(pods)).await else {
        return Err(Status::new(429, "TooManyRequests", "the index of pods by node is behind the store").retry_after(1));
    };
    keys.retain(|key| key.starts_with(prefix.as_bytes()));
    Ok(Cursor::chosen(storage, keys, revision))
}

impl NodeIndex {
    /// Starts the index, which runs until the server stops.
    fn start(registry: &Arc<Registry>, pods: &Arc<Resource>) -> NodeIndex {
        let (state, seen) = watch::channel(State::default());
        let (registry, pods) = (registry.clone(), pods.clone());
        tokio::spawn(registry.stopping.clone().run_until_cancelled_owned(async move {
            loop {
                let Err(status) = list_and_watch(&registry, &pods, &state).await;
                debug!(%status, "the pod index failed; relisting");
                state.send_replace(State::default());
                // There is no event for the store's recovery, so retry after a delay.
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }));
        NodeIndex(seen)
    }

    /// A node's sorted keys and their revision, which is at least `least`. `None` if the index does not catch up.
    async fn keys(&self, node: &str, least: i64, request_progress: impl Fn()) -> Option<(Vec<Bytes>, i64)> {
        let mut seen = self.0.clone();
        seen.wait_for(|state| state.revision > 0).await.ok()?;
        let of_node = |state: &State| {
            let keys: BTreeSet<_> =
                [node, UNKNOWN_NODE].iter().filter_map(|node| state.keys.get(*node)).flatten().collect();
            (keys.into_iter().map(|key| Bytes::copy_from_slice(key)).collect(), state.revision)
        };
        reached(&mut seen, |state| state.revision, least, PATIENCE, request_progress, of_node).await
    }
}

async fn list_and_watch(
    registry: &Registry,
    pods: &Resource,
    state: &watch::Sender<State>,
) -> Result<Infallible, Status> {
    let mut first = State::default();
    let mut cursor = Cursor::below(registry.storage_for(pods), pods.prefix(""), At::Newest);
    while !cursor.is_over() {
        cursor.next().await?.iter().for_each(|pod| first.insert(&node_of(&pod.value), &pod.key));
    }
    state.send_replace(State { revision: cursor.revision(), ..first });
    let mut follower = registry.follow(pods, Topic::PROGRESS, cursor.revision());
    loop {
        let events = follower.next().await?;
        state.send_modify(|state| {
            for event in &events {
                let [new, old] = event.nodes();
                if new != old {
                    state.remove(old.unwrap_or_default(), &event.key);
                    state.insert(new.unwrap_or_default(), &event.key);
                }
            }
            state.revision = follower.revision();
        });
    }
}

impl State {
    fn insert(&mut self, node: &str, key: &[u8]) {
        if !node.is_empty() {
            self.keys.entry(node.into()).or_default().insert(key.into());
        }
    }

    fn remove(&mut self, node: &str, key: &[u8]) {
        if self.keys.get_mut(node).is_some_and(|keys| keys.remove(key) && keys.is_empty()) {
            self.keys.remove(node);
        }
    }
}
