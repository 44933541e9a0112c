//! The node's pods and their changes, for the clients of the pods API. Unlike the status cache, it also has the pods
//! whose workers have not computed a status yet.

use std::{collections::BTreeMap, sync::Arc};

use api_types::{
    ApiObject,
    core::{Pod, PodConditionType, PodPhase},
    meta::ConditionStatus,
};
use parking_lot::Mutex;
use tokio::sync::broadcast;

/// How many changes a subscriber may be behind. Then it loses its subscription.
pub const BACKLOG: usize = 1024;

#[derive(Clone, Debug)]
pub enum Change {
    Added(Arc<Pod>),
    Modified(Arc<Pod>),
    Deleted(Arc<Pod>),
}

/// The pods by uid.
pub type Pods = BTreeMap<String, Arc<Pod>>;

pub struct PodFeed(Mutex<State>);

struct State {
    pods: Pods,
    is_complete: bool,
    changes: broadcast::Sender<Change>,
}

impl Default for PodFeed {
    fn default() -> Self {
        Self(Mutex::new(State { pods: Pods::new(), is_complete: false, changes: broadcast::Sender::new(BACKLOG) }))
    }
}

impl PodFeed {
    /// Adds a pod as its source has it. It is not ready until its worker has seen that for itself.
    pub(crate) fn add_unverified(&self, pod: &Pod) {
        let mut pod = pod.clone();
        if pod.status.phase.as_str().is_empty() {
            pod.status.phase = PodPhase::Pending;
        }
        for condition in &mut pod.status.conditions {
            if condition.type_ == PodConditionType::Ready && condition.status == ConditionStatus::True {
                condition.status = ConditionStatus::False;
                condition.reason = "ContainersNotReady".into();
                condition.message = "Kubelet is initializing pod containers".into();
            }
        }
        self.set(Arc::new(pod));
    }

    pub fn set(&self, pod: Arc<Pod>) {
        let mut state = self.0.lock();
        let change = match state.pods.insert(pod.uid().to_owned(), pod.clone()) {
            Some(_) => Change::Modified(pod),
            None => Change::Added(pod),
        };
        // It fails if nobody has subscribed.
        let _ = state.changes.send(change);
    }

    pub fn remove(&self, uid: &str) {
        let mut state = self.0.lock();
        if let Some(pod) = state.pods.remove(uid) {
            let _ = state.changes.send(Change::Deleted(pod));
        }
    }

    /// Records that the pods of all sources have been added.
    pub(crate) fn set_complete(&self) {
        self.0.lock().is_complete = true;
    }

    /// The pods, and exactly the changes after that state. `None` while pods may be missing.
    pub fn subscribe(&self) -> Option<(Pods, broadcast::Receiver<Change>)> {
        let state = self.0.lock();
        state.is_complete.then(|| (state.pods.clone(), state.changes.subscribe()))
    }
}
