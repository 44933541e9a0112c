//! The pending pods with a nominated node, usually because their victims are terminating. They hold their place on it.

use std::sync::Arc;

use api_types::Str;

use super::Cache;
use crate::framework::{NodeIndex, ObjectKey, PodInfo};

pub struct NominatedPod {
    pub node_name: Str,
    pub pod: Arc<PodInfo>,
}

impl Cache {
    /// Replaces an earlier nomination of the pod. The node need not exist.
    pub fn nominate(&mut self, NominatedPod { node_name, pod }: NominatedPod) {
        let key = pod.key();
        self.remove_nomination(&key);
        let index = self.index_for(&node_name);
        self.nominated_nodes.insert(key, index);
        self.nodes[index].nominated_pods.push(pod);
        self.touch(index);
    }

    pub fn remove_nomination(&mut self, key: &ObjectKey) -> Option<NominatedPod> {
        let index = self.nominated_nodes.remove(key)?;
        let node = &mut self.nodes[index];
        let at = node.nominated_pods.iter().position(|pod| pod.has_key(key))?;
        let nominated = NominatedPod { node_name: node.name.clone(), pod: node.nominated_pods.remove(at) };
        self.touch(index);
        self.release_if_empty(index);
        Some(nominated)
    }

    pub fn has_nominations(&self) -> bool {
        !self.nominated_nodes.is_empty()
    }

    /// The pod's nominated node, if it exists. The pod's status may not show the latest nomination yet.
    pub fn nominated_node(&self, pod: &PodInfo) -> Option<NodeIndex> {
        match self.nominated_nodes.get(&pod.key()) {
            Some(index) => self.nodes[*index].object.is_some().then_some(*index),
            None => self.node_index(pod.nominated_node_name()),
        }
    }
}
