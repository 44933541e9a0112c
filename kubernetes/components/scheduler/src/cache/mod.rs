//! The scheduler's view of the cluster: what the informers report, plus assumed and nominated pods.
//!
//! It holds the informers' objects, not copies. Its indexes and derived tables follow each change, so that the cost of
//! a scheduling cycle does not grow with the number of pods, selectors or volumes.

mod affinity_index;
mod device_pools;
mod devices;
mod disruption_budgets;
mod images;
mod match_counts;
mod namespaces;
mod node_counts;
mod node_label_index;
mod nominations;
mod selector_index;
mod storage;
mod taint_rules;
mod topology;
mod volume_slots;
mod volumes;
mod workloads;

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    sync::Arc,
};

pub use affinity_index::TermKind;
use api_client::Delta;
use api_types::{
    ApiObject, Labels, Str,
    core::{Node, PersistentVolumeClaim},
    resource::DeviceClass,
    storage::{CSINode, VolumeAttachment},
};
pub use device_pools::{Pool, PoolState, consumed_counters};
pub use devices::{ClaimBinding, Devices};
pub use match_counts::Query;
pub use nominations::NominatedPod;
use parking_lot::Mutex;
pub use storage::{Capacities, SELECTED_NODE, Storage, VolumeBindings, is_bound};
pub use topology::{NO_DOMAIN, Topology};
pub use volumes::{FreeVolumes, VolumeInfo, VolumeKey};

use crate::framework::{NodeIndex, NodeInfo, ObjectKey, PodInfo, PodSelector, Resource};

#[derive(Default)]
pub struct Cache {
    pub storage: Storage,
    pub devices: Devices,
    pub workloads: workloads::Workloads,
    pub disruption_budgets: disruption_budgets::DisruptionBudgets,
    nodes: Vec<NodeInfo>,
    node_indexes: HashMap<Str, NodeIndex>,
    unused_indexes: Vec<NodeIndex>,
    node_count: usize,
    /// The node of each assigned or assumed pod.
    pod_nodes: HashMap<ObjectKey, NodeIndex>,
    nominated_nodes: HashMap<ObjectKey, NodeIndex>,
    images: images::Images,
    namespaces: namespaces::Namespaces,
    affinity_index: affinity_index::AffinityIndex,
    /// The number of assigned or assumed pods that use each claim.
    claim_users: HashMap<ObjectKey, usize>,
    /// The number of assigned or assumed pods in each PodGroup, without those that are terminating.
    group_sizes: HashMap<ObjectKey, usize>,
    generations: Generations,
    /// The node of each of the latest generations. It is no longer than `nodes`.
    changes: VecDeque<NodeIndex>,
    // Plugins build these tables on demand through a shared reference. The locks are never contended.
    topologies: Mutex<topology::Topologies>,
    match_counts: Mutex<match_counts::MatchCounts>,
    volume_slots: Mutex<volume_slots::VolumeSlots>,
}

/// Each counter grows when its subject changes.
#[derive(Clone, Copy, Default)]
pub struct Generations {
    /// Any node or its pods.
    pub nodes: u64,
    pub node_labels: u64,
}

impl Cache {
    /// All entries by [`NodeIndex`], including those without a node.
    pub fn nodes(&self) -> &[NodeInfo] {
        &self.nodes
    }

    /// The number of nodes that exist.
    pub fn node_count(&self) -> usize {
        self.node_count
    }

    /// The number of assigned and assumed pods.
    pub fn pod_count(&self) -> usize {
        self.pod_nodes.len()
    }

    pub fn generations(&self) -> Generations {
        self.generations
    }

    /// The indexes whose node or pods have changed after this generation, each once.
    pub fn changed_since(&self, generation: u64) -> Vec<NodeIndex> {
        let Some(skipped) = self.changes.len().checked_sub((self.generations.nodes - generation) as usize) else {
            return (0..self.nodes.len()).filter(|index| self.nodes[*index].generation > generation).collect();
        };
        let changes = self.changes.range(skipped..).zip(generation + 1..);
        changes.filter(|(index, at)| self.nodes[**index].generation == *at).map(|(index, _)| *index).collect()
    }

    pub fn topology(&self, key: &str) -> Arc<Topology> {
        self.topologies.lock().get(self, key)
    }

    /// The number of matching pods, by node index.
    pub fn count_pods(&self, query: &Query) -> Vec<u32> {
        self.match_counts.lock().get(query, &self.nodes, &self.namespaces)
    }

    /// How many more volumes of the CSI driver each node takes at least, by node index.
    pub fn volume_slots(&self, driver: &str) -> Arc<Vec<i32>> {
        self.volume_slots.lock().get(self, driver)
    }

    pub fn affinity_index(&self) -> &affinity_index::AffinityIndex {
        &self.affinity_index
    }

    pub fn images(&self) -> &images::Images {
        &self.images
    }

    pub fn claim_users(&self, claim: &ObjectKey) -> usize {
        self.claim_users.get(claim).copied().unwrap_or(0)
    }

    pub fn group_size(&self, group: &ObjectKey) -> usize {
        self.group_sizes.get(group).copied().unwrap_or(0)
    }

    /// Returns whether the extended resources that classes provide have changed.
    pub fn update_device_class(&mut self, delta: &Delta<DeviceClass>) -> bool {
        let has_changed = self.devices.update_class(delta);
        if has_changed {
            for index in 0..self.nodes.len() {
                self.nodes[index].extended_resources = self.devices.extended_resources().clone();
                self.touch(index);
            }
        }
        has_changed
    }

    pub fn update_claim(&mut self, delta: &Delta<PersistentVolumeClaim>) {
        self.storage.update_claim(delta);
        // A claim that replaces one in use brings another volume to its users' nodes.
        if let Some(new) = &delta.new
            && delta.old.as_ref().is_none_or(|old| old.uid() != new.uid())
            && self.claim_users(&ObjectKey::of(&**new)) > 0
        {
            self.volume_slots = Mutex::default();
        }
    }

    pub fn update_csi_node(&mut self, delta: &Delta<CSINode>) {
        self.storage.update_csi_node(delta);
        self.touch_by_name(delta.object().name());
    }

    pub fn update_attachment(&mut self, delta: &Delta<VolumeAttachment>) {
        self.storage.update_attachment(delta);
        delta.old.iter().chain(&delta.new).for_each(|attachment| self.touch_by_name(&attachment.spec.node_name));
    }

    /// Whether the selector matches the pod. That may depend on the labels of the pod's namespace.
    pub fn selects(&self, selector: &PodSelector, pod: &PodInfo) -> bool {
        self.namespaces.selects(selector, pod)
    }

    /// `None` removes the namespace. Returns whether anything changed.
    pub fn set_namespace_labels(&mut self, name: &Str, labels: Option<&Labels>) -> bool {
        let has_changed = self.namespaces.set(name, labels);
        if has_changed {
            self.match_counts.get_mut().evict_namespace_selectors();
        }
        has_changed
    }

    /// The index of a node that exists.
    pub fn node_index(&self, name: &str) -> Option<NodeIndex> {
        self.node_indexes.get(name).copied().filter(|index| self.nodes[*index].object.is_some())
    }

    /// Adds or updates a node. Returns its index, or `None` if nothing that plugins read has changed, as in a
    /// heartbeat.
    pub fn set_node(&mut self, new: Arc<Node>) -> Option<NodeIndex> {
        let index = self.index_for(&new.metadata.name);
        let node = &mut self.nodes[index];
        let old = node.object.replace(new.clone());
        let has_new_labels = old.as_ref().is_none_or(|old| old.metadata.labels != new.metadata.labels);
        let has_new_images = old.as_ref().is_none_or(|old| old.status.images != new.status.images);
        if let Some(old) = &old
            && !has_new_labels
            && !has_new_images
            && old.spec == new.spec
            && NodeInfo::ingress_yields_to(old) == NodeInfo::ingress_yields_to(&new)
            && old.status.allocatable == new.status.allocatable
            && old.status.declared_features == new.status.declared_features
        {
            return None;
        }
        node.allocatable = Resource::new(&new.status.allocatable);
        node.allowed_pods = usize::try_from(new.status.allocatable.amount("pods").value()).unwrap_or(0);
        self.node_count += usize::from(old.is_none());
        self.generations.node_labels += u64::from(has_new_labels);
        if has_new_images {
            old.inspect(|old| self.images.remove_node(index, old));
            self.images.add_node(index, &new);
        }
        self.touch(index);
        Some(index)
    }

    /// The node's pods stay until their own deletion is reported.
    pub fn remove_node(&mut self, name: &str) {
        let Some(&index) = self.node_indexes.get(name) else { return };
        let Some(old) = self.nodes[index].object.take() else { return };
        self.node_count -= 1;
        self.images.remove_node(index, &old);
        self.generations.node_labels += 1;
        self.touch(index);
        self.release_if_empty(index);
    }

    /// Adds or updates an assigned or assumed pod. The node need not exist yet. Returns whether other pods are
    /// affected.
    pub fn set_pod(&mut self, pod: Arc<PodInfo>, node_name: &Str) -> bool {
        let key = pod.key();
        if let Some(&index) = self.pod_nodes.get(&key) {
            let node = &mut self.nodes[index];
            if node.name == *node_name
                && let Some(known) = node.pods.iter_mut().find(|known| known.has_key(&key))
                && known.uid() == pod.uid()
                && known.has_same_effect(&pod)
            {
                // The start time decides between otherwise equal victims.
                let has_started = known.object.status.start_time != pod.object.status.start_time;
                *known = pod;
                if has_started {
                    self.touch(index);
                }
                return false;
            }
            self.remove_pod(&key);
        }
        let index = self.index_for(node_name);
        self.pod_nodes.insert(key, index);
        self.nodes[index].usage.add(&pod);
        self.match_counts.get_mut().update(&pod, index, 1, &self.namespaces);
        if let Some(terms) = &pod.affinity {
            self.affinity_index.update(terms, index, 1);
        }
        for claim in &pod.claims {
            *self.claim_users.entry(claim.key.clone()).or_default() += 1;
        }
        if let Some(group) = pod.group().filter(|_| !pod.is_terminating()) {
            *self.group_sizes.entry(group).or_default() += 1;
        }
        self.nodes[index].pods.push(pod);
        self.touch(index);
        true
    }

    /// An assigned or assumed pod, with its node.
    pub fn pod(&self, key: &ObjectKey) -> Option<(NodeIndex, Arc<PodInfo>)> {
        let index = *self.pod_nodes.get(key)?;
        Some((index, self.nodes[index].pods.iter().find(|pod| pod.has_key(key))?.clone()))
    }

    pub fn remove_pod(&mut self, key: &ObjectKey) -> Option<(NodeIndex, Arc<PodInfo>)> {
        let index = self.pod_nodes.remove(key)?;
        let node = &mut self.nodes[index];
        let at = node.pods.iter().position(|pod| pod.has_key(key))?;
        node.usage = node.usage_without(&[&node.pods[at]]);
        let pod = node.pods.swap_remove(at);
        self.match_counts.get_mut().update(&pod, index, -1, &self.namespaces);
        if let Some(terms) = &pod.affinity {
            self.affinity_index.update(terms, index, -1);
        }
        for claim in &pod.claims {
            count_down(&mut self.claim_users, claim.key.clone());
        }
        if let Some(group) = pod.group().filter(|_| !pod.is_terminating()) {
            count_down(&mut self.group_sizes, group);
        }
        self.touch(index);
        self.release_if_empty(index);
        Some((index, pod))
    }

    fn index_for(&mut self, name: &Str) -> NodeIndex {
        if let Some(index) = self.node_indexes.get(name) {
            return *index;
        }
        let index = self.unused_indexes.pop().unwrap_or_else(|| {
            self.nodes.push(NodeInfo::default());
            self.nodes.len() - 1
        });
        self.nodes[index].name = name.clone();
        self.nodes[index].extended_resources = self.devices.extended_resources().clone();
        self.node_indexes.insert(name.clone(), index);
        index
    }

    fn release_if_empty(&mut self, index: NodeIndex) {
        let node = &mut self.nodes[index];
        if node.object.is_none() && node.pods.is_empty() && node.nominated_pods.is_empty() {
            self.node_indexes.remove(&node.name);
            *node = NodeInfo { generation: node.generation, ..NodeInfo::default() };
            self.unused_indexes.push(index);
        }
    }

    fn touch(&mut self, index: NodeIndex) {
        self.generations.nodes += 1;
        self.nodes[index].generation = self.generations.nodes;
        if self.changes.len() >= self.nodes.len() {
            self.changes.pop_front();
        }
        self.changes.push_back(index);
    }

    fn touch_by_name(&mut self, name: &str) {
        if let Some(index) = self.node_index(name) {
            self.touch(index);
        }
    }
}

fn count_down(counts: &mut HashMap<ObjectKey, usize>, key: ObjectKey) {
    if let Entry::Occupied(mut count) = counts.entry(key) {
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }
}

#[cfg(test)]
mod tests;
