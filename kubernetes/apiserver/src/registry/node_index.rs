//! An index of pod keys by node. Without it, each kubelet's list of its own pods would read all pods.

use std::{
    collections::{BTreeSet, HashMap},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use schema::ObjectExt;
use tokio::sync::watch;
use tracing::debug;

use super::{Registry, watch::reached};
use crate::{
    api::Status,
    catalog::Resource,
    storage::{At, Cursor, Projection},
};

pub const NODE: &str = "/spec/nodeName";
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct NodeIndex(watch::Receiver<State>);

#[derive(Default)]
struct State {
    /// 0 until the initial list is complete.
    revision: i64,
    keys: HashMap<String, BTreeSet<Bytes>>,
}

/// A cursor over a node's current pods under `prefix`. `None` if the index lags behind the store.
pub async fn cursor(
    registry: &Arc<Registry>,
    pods: &Arc<Resource>,
    prefix: &str,
    node: &str,
) -> Result<Option<Cursor>, Status> {
    let storage = registry.storage_for(pods);
    let least = storage.revision().await?;
    let index = registry.node_index.get_or_init(|| NodeIndex::start(registry, pods));
    let Some((mut keys, revision)) = index.keys(node, least, || registry.request_progress(pods)).await else {
        return Ok(None);
    };
    keys.retain(|key| key.starts_with(prefix.as_bytes()));
    Ok(Some(Cursor::chosen(storage, keys, revision)))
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
        let of_node = |state: &State| (state.keys.get(node).into_iter().flatten().cloned().collect(), state.revision);
        reached(&mut seen, |state| state.revision, least, request_progress, of_node).await
    }
}

async fn list_and_watch(
    registry: &Registry,
    pods: &Resource,
    state: &watch::Sender<State>,
) -> Result<Infallible, Status> {
    let projection = Projection::of([NODE]);
    let node = |value: &Bytes| projection.read(value).unwrap_or_default().text(NODE).to_owned();
    let mut first = State::default();
    let mut cursor = Cursor::below(registry.storage_for(pods), pods.prefix(""), At::Newest);
    while !cursor.is_over() {
        cursor.next().await?.iter().for_each(|pod| first.insert(node(&pod.value), &pod.key));
    }
    state.send_replace(State { revision: cursor.revision(), ..first });
    let mut follower = registry.follow(pods, pods.prefix(""), cursor.revision());
    loop {
        let events = follower.next().await?;
        state.send_modify(|state| {
            // A pod's `nodeName` never changes once set, so only deletion removes a key.
            for event in &events {
                match (&event.new, &event.old) {
                    (Some(new), _) => state.insert(node(new), &event.key),
                    (None, Some(old)) => state.remove(&node(old), &event.key),
                    (None, None) => {}
                }
            }
            state.revision = follower.revision();
        });
    }
}

impl State {
    fn insert(&mut self, node: String, key: &[u8]) {
        if !node.is_empty() {
            self.keys.entry(node).or_default().insert(Bytes::copy_from_slice(key));
        }
    }

    fn remove(&mut self, node: &str, key: &[u8]) {
        if self.keys.get_mut(node).is_some_and(|keys| keys.remove(key) && keys.is_empty()) {
            self.keys.remove(node);
        }
    }
}
