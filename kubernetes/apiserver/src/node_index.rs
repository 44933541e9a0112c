//! The keys of the pods of each node. Every kubelet lists its own, and without this each would read all pods.

use std::{
    collections::{BTreeSet, HashMap},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use schema::ObjectExt;
use tokio::{sync::watch, time::timeout};
use tracing::debug;

use crate::{
    Status,
    catalog::Resource,
    registry::Registry,
    storage::{At, Cursor, Projection},
};

const NODE: &str = "/spec/nodeName";
/// etcd ignores a request for progress while a watch of the same connection is behind: it is asked several times.
const PAUSE: Duration = Duration::from_millis(100);
const ASKED_MAX: usize = 10;

pub struct NodeIndex(watch::Receiver<State>);

#[derive(Default)]
struct State {
    /// 0 until all pods were read.
    revision: i64,
    keys: HashMap<String, BTreeSet<Bytes>>,
}

impl NodeIndex {
    /// It is kept until the server stops.
    pub fn start(registry: &Arc<Registry>, pods: &Arc<Resource>) -> NodeIndex {
        let (state, seen) = watch::channel(State::default());
        let (registry, pods) = (registry.clone(), pods.clone());
        tokio::spawn(registry.stopping.clone().run_until_cancelled_owned(async move {
            loop {
                let Err(status) = keep(&registry, &pods, &state).await;
                debug!(%status, "reads all pods again");
                state.send_replace(State::default());
                // The store tells nobody when it answers again.
                tokio::time::sleep(PAUSE).await;
            }
        }));
        NodeIndex(seen)
    }

    /// The keys in order, and the revision that they are of: `least` or later. None if the index does not get there.
    pub async fn keys(&self, node: &str, least: i64, request_progress: impl Fn()) -> Option<(Vec<Bytes>, i64)> {
        let mut seen = self.0.clone();
        seen.wait_for(|state| state.revision > 0).await.ok()?;
        for _ in 0..ASKED_MAX {
            if seen.borrow().revision < least {
                request_progress();
            }
            if let Ok(state) = timeout(PAUSE, seen.wait_for(|state| state.revision >= least)).await {
                let state = state.ok()?;
                return Some((state.keys.get(node).into_iter().flatten().cloned().collect(), state.revision));
            }
        }
        None
    }
}

async fn keep(registry: &Registry, pods: &Resource, state: &watch::Sender<State>) -> Result<Infallible, Status> {
    let projection = Projection::of([NODE]);
    let node = |value: &Bytes| projection.read(value).unwrap_or_default().text(NODE).to_owned();
    let mut first = State::default();
    let mut cursor = Cursor::below(registry.storage.of(pods), pods.prefix(""), At::Newest);
    while !cursor.is_over() {
        cursor.next().await?.iter().for_each(|pod| first.insert(node(&pod.value), &pod.key));
    }
    state.send_replace(State { revision: cursor.revision(), ..first });
    let mut follower = registry.follow(pods, pods.prefix(""), cursor.revision());
    loop {
        let events = follower.next().await?;
        state.send_modify(|state| {
            // A pod never leaves its node but by being deleted.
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
