//! The pods of this node with the newest status that their workers computed, which the API server may not have yet.

use std::{collections::HashMap, sync::Arc};

use api_types::{ApiObject, core::Pod};
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::pod_feed::PodFeed;

#[derive(Default)]
pub struct StatusCache {
    /// By uid.
    pods: RwLock<HashMap<String, watch::Sender<Arc<Pod>>>>,
    /// It gets every change of the cache.
    pub feed: Arc<PodFeed>,
}

impl StatusCache {
    pub fn set(&self, pod: &Pod) {
        let mut pods = self.pods.write();
        let known = pods.get(pod.uid());
        if known.is_some_and(|known| **known.borrow() == *pod) {
            return;
        }
        let pod = Arc::new(pod.clone());
        match known {
            Some(known) => drop(known.send_replace(pod.clone())),
            None => drop(pods.insert(pod.uid().to_owned(), watch::Sender::new(pod.clone()))),
        }
        self.feed.set(pod);
    }

    pub fn remove(&self, uid: &str) {
        self.pods.write().remove(uid);
        self.feed.remove(uid);
    }

    pub fn list(&self) -> Vec<Arc<Pod>> {
        self.pods.read().values().map(|pod| pod.borrow().clone()).collect()
    }

    /// Watches the pod of this name. If there are two, the one that is not terminating is preferred.
    pub fn find(&self, namespace: &str, name: &str) -> Option<watch::Receiver<Arc<Pod>>> {
        let pods = self.pods.read();
        let named = pods.values().filter(|pod| {
            let pod = pod.borrow();
            pod.name() == name && pod.namespace() == namespace
        });
        named.min_by_key(|pod| pod.borrow().is_deleted()).map(watch::Sender::subscribe)
    }
}
