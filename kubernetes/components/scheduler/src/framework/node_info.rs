//! A node with its pods, and hypothetical changes to those pods.

use std::{collections::HashMap, hash::Hash, sync::Arc};

use api_types::{Str, core::Node};
use resource_claims::ExtendedResources;

use super::{
    PodInfo, Resource,
    signature::{Disk, HostPort},
};

/// A node's position in the cache and in every table of per-node results.
pub type NodeIndex = usize;

#[derive(Default)]
pub struct NodeInfo {
    pub name: Str,
    /// `None` if the index is unused, or if pods refer to a node that does not exist.
    pub object: Option<Arc<Node>>,
    pub allocatable: Resource,
    pub allowed_pods: usize,
    /// The same for all nodes. It is here because node-local plugins read nothing but the node.
    pub extended_resources: Arc<ExtendedResources>,
    pub usage: NodeUsage,
    pub pods: Vec<Arc<PodInfo>>,
    pub nominated_pods: Vec<Arc<PodInfo>>,
    /// The cache's generation when the node or its pods last changed.
    pub generation: u64,
}

/// What the pods on a node use together.
#[derive(Clone, Debug, Default)]
pub struct NodeUsage {
    pub requested: Resource,
    pub host_ports: Vec<HostPort>,
    pub disks: Vec<Disk>,
    pub pod_count: usize,
}

impl NodeInfo {
    /// If the built-in Ingress proxy has ports 80 and 443, returns the namespace whose pods may take them, or "".
    pub fn ingress_yields_to(node: &Node) -> Option<&str> {
        let annotation = |name| node.metadata.annotations.get_str(name).unwrap_or_default();
        (annotation("rudder.io/ingress") == "serving").then(|| annotation("rudder.io/ingress-yields-to"))
    }

    /// The DeviceClass that provides an extended resource here. A device plugin on the node takes precedence.
    pub fn device_class_for(&self, resource: &str) -> Option<&Str> {
        self.extended_resources.class_of(resource).filter(|_| self.allocatable.scalar(resource) == 0)
    }

    /// The nominated pods whose place a pod of this priority must leave free.
    pub fn nominated_from(&self, priority: i32) -> impl Iterator<Item = &PodInfo> {
        self.nominated_pods.iter().map(|pod| &**pod).filter(move |pod| pod.priority() >= priority)
    }

    /// Like [`NodeInfo::nominated_from`], without the pod itself.
    pub fn nominated_ahead_of(&self, pod: &PodInfo) -> Vec<&PodInfo> {
        self.nominated_from(pod.priority()).filter(|other| !other.has_key(&pod.key())).collect()
    }

    /// The usage that is left without these pods, which must be among the node's.
    pub fn usage_without(&self, removed: &[&PodInfo]) -> NodeUsage {
        if !self.usage.requested.is_saturated() {
            let mut usage = self.usage.clone();
            removed.iter().for_each(|pod| usage.remove(pod));
            return usage;
        }
        // Subtracting from a saturated sum would give too little, so the remaining pods are summed again.
        let mut usage = NodeUsage::default();
        let remaining = self.pods.iter().filter(|pod| !removed.iter().any(|other| std::ptr::eq(*other, &***pod)));
        remaining.for_each(|pod| usage.add(pod));
        usage
    }
}

impl NodeUsage {
    pub fn add(&mut self, pod: &PodInfo) {
        self.requested.add(&pod.signature.requests);
        self.host_ports.extend_from_slice(&pod.signature.host_ports);
        self.disks.extend_from_slice(&pod.signature.disks);
        self.pod_count += 1;
    }

    fn remove(&mut self, pod: &PodInfo) {
        self.requested.subtract(&pod.signature.requests);
        remove_each_once(&mut self.host_ports, &pod.signature.host_ports);
        remove_each_once(&mut self.disks, &pod.signature.disks);
        self.pod_count -= 1;
    }
}

fn remove_each_once<T: Eq + Hash>(list: &mut Vec<T>, removed: &[T]) {
    if removed.is_empty() {
        return;
    }
    let mut left = HashMap::<&T, usize>::new();
    removed.iter().for_each(|item| *left.entry(item).or_default() += 1);
    list.retain(|item| left.get_mut(item).filter(|count| **count > 0).map(|count| *count -= 1).is_none());
}

/// Changes to one node's pods that a Filter plugin must assume. It replaces upstream's `AddPod` and `RemovePod`.
#[derive(Clone, Copy, Debug, Default)]
pub struct PodDelta<'a> {
    /// Preemption victims.
    pub removed: &'a [&'a PodInfo],
    /// Nominated pods.
    pub added: &'a [&'a PodInfo],
}

impl PodDelta<'_> {
    /// The change in the number of pods that match.
    pub fn net_count(&self, matches: impl Fn(&PodInfo) -> bool) -> i64 {
        let count = |pods: &[&PodInfo]| pods.iter().filter(|pod| matches(pod)).count() as i64;
        count(self.added) - count(self.removed)
    }
}
