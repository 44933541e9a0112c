//! The pods of this node with the newest status that their workers computed, which the API server may not have yet.

use std::{collections::HashMap, sync::Arc};

use api_types::{ApiObject, core::Pod};
use parking_lot::RwLock;
use tokio::sync::watch;

/// Pods by uid.
#[derive(Default)]
pub struct StatusCache(RwLock<HashMap<String, watch::Sender<Arc<Pod>>>>);

impl StatusCache {
    pub fn set(&self, pod: &Pod) {
        let mut pods = self.0.write();
        match pods.get(pod.uid()) {
            Some(known) => {
                known.send_if_modified(|known| {
                    let new = **known != *pod;
                    if new {
                        *known = Arc::new(pod.clone());
                    }
                    new
                });
            }
            None => drop(pods.insert(pod.uid().to_owned(), watch::Sender::new(Arc::new(pod.clone())))),
        }
    }

    pub fn remove(&self, uid: &str) {
        self.0.write().remove(uid);
    }

    pub fn list(&self) -> Vec<Arc<Pod>> {
        self.0.read().values().map(|pod| pod.borrow().clone()).collect()
    }

    /// Watches the pod of this name. If there are two, the one that is not terminating is preferred.
    pub fn find(&self, namespace: &str, name: &str) -> Option<watch::Receiver<Arc<Pod>>> {
        let pods = self.0.read();
        let named = pods.values().filter(|pod| {
            let pod = pod.borrow();
            pod.name() == name && pod.namespace() == namespace
        });
        named.min_by_key(|pod| pod.borrow().is_deleted()).map(watch::Sender::subscribe)
    }
}
