//! The pods whose requests and host ports count against the node.

use std::{collections::HashMap, sync::Arc};

use api_types::{ApiObject, Str, core::Pod};
use parking_lot::Mutex;

/// Pods by uid.
#[derive(Default)]
pub struct AdmittedPods(Mutex<HashMap<Str, Arc<Pod>>>);

impl AdmittedPods {
    /// Adds the pod if `check` accepts it beside the other pods. The check runs under the lock, so that of two pods
    /// that fit only alone, exactly one is admitted.
    pub fn admit<E>(&self, pod: &Pod, check: impl FnOnce(&[Arc<Pod>]) -> Result<(), E>) -> Result<(), E> {
        let mut pods = self.0.lock();
        check(&all_except(&pods, pod.uid()))?;
        pods.insert(pod.metadata.uid.clone(), Arc::new(pod.clone()));
        Ok(())
    }

    /// Adds a pod without a check: it is already running, or it has been resized.
    pub fn insert(&self, pod: &Pod) {
        self.0.lock().insert(pod.metadata.uid.clone(), Arc::new(pod.clone()));
    }

    pub fn remove(&self, uid: &str) {
        self.0.lock().remove(uid);
    }

    pub fn others(&self, uid: &str) -> Vec<Arc<Pod>> {
        all_except(&self.0.lock(), uid)
    }
}

fn all_except(pods: &HashMap<Str, Arc<Pod>>, uid: &str) -> Vec<Arc<Pod>> {
    pods.values().filter(|pod| pod.uid() != uid).cloned().collect()
}
