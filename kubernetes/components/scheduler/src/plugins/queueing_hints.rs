//! Queueing hints: which unschedulable pods a cluster event may make schedulable.

use super::{NODE_FILTERS, NodeContext, QUEUEING_HINTS};
use crate::{
    cache::Cache,
    framework::{NodeIndex, ObjectKey, Plugin, PluginSet, PodDelta, PodInfo, Profile},
};

pub enum ClusterEvent<'a> {
    /// A node was added or updated. For a new node, `has_new_labels_or_taints` is true.
    NodeChanged {
        node: NodeIndex,
        has_new_labels_or_taints: bool,
    },
    NodeDeleted,
    NamespaceLabelsChanged,
    /// A pod was assigned to a node. An update of an assigned pod is a removal followed by an addition.
    AssignedPodAdded(&'a PodInfo),
    /// An assigned, assumed or nominated pod left the node.
    AssignedPodRemoved(NodeIndex, &'a PodInfo),
    /// A claim was added or updated.
    ClaimChanged(&'a ObjectKey),
    /// A PersistentVolume, StorageClass, CSIDriver, CSINode or CSIStorageCapacity was added or updated.
    StorageChanged,
    VolumeAttachmentDeleted,
    /// A ResourceClaim was added, or its allocation or reservations changed.
    ResourceClaimChanged(&'a ObjectKey),
    /// A device was freed, or a ResourceSlice, DeviceClass or DeviceTaintRule changed.
    DevicesChanged,
    /// A PodGroup was added, or its `minCount` changed.
    PodGroupChanged(&'a ObjectKey),
}

impl ClusterEvent<'_> {
    /// Whether the hints of these plugins are worth asking. Every binding adds a pod, and few hints react to that.
    pub fn may_help(&self, rejected_by: PluginSet) -> bool {
        let wait_for_pods = [Plugin::PodTopologySpread, Plugin::InterPodAffinity, Plugin::GangScheduling];
        !matches!(self, Self::AssignedPodAdded(_)) || wait_for_pods.iter().any(|plugin| rejected_by.contains(*plugin))
    }

    /// The node that may have become feasible for the node-local filters.
    pub fn node(&self) -> Option<NodeIndex> {
        match self {
            Self::NodeChanged { node, .. } | Self::AssignedPodRemoved(node, _) => Some(*node),
            _ => None,
        }
    }
}

/// Whether only node-local filters rejected a pod, so that [`should_requeue`] reads nothing of it but its signature.
pub fn is_node_local(rejected_by: PluginSet) -> bool {
    QUEUEING_HINTS.iter().all(|(plugin, _)| !rejected_by.contains(*plugin))
}

/// Whether the event may change the result of one of the plugins that rejected the pod. The places of nominated pods
/// count as taken, also the pod's own: [`may_fit_now`] is for that node.
pub fn should_requeue(
    event: &ClusterEvent<'_>,
    pod: &PodInfo,
    mut rejected_by: PluginSet,
    profile: &Profile,
    cache: &Cache,
) -> bool {
    for (plugin, hint) in QUEUEING_HINTS {
        if rejected_by.contains(*plugin) && hint(event, pod, cache) {
            return true;
        }
        rejected_by.remove(*plugin);
    }
    let Some(node) = event.node() else { return false };
    if !NODE_FILTERS.iter().any(|(plugin, _)| plugin.is_some_and(|plugin| rejected_by.contains(plugin))) {
        return false;
    }
    let node = &cache.nodes()[node];
    let is_lower = |other: &PodInfo| other.priority() < pod.priority();
    // Preemption has failed with all pods of lower priority removed, so the removal of one does not help it.
    let may_preempt = rejected_by.contains(Plugin::DefaultPreemption)
        && !matches!(event, ClusterEvent::AssignedPodRemoved(_, other) if is_lower(other));
    let removed: Vec<_> =
        node.pods.iter().map(|other| &**other).filter(|other| may_preempt && is_lower(other)).collect();
    let added: Vec<_> = node.nominated_from(pod.priority()).collect();
    NodeContext::new(profile, &pod.signature, node)
        .is_some_and(|context| context.run_filters_after(PodDelta { removed: &removed, added: &added }).is_none())
}

/// Whether the pod passes the node-local filters on the node for which it is nominated.
pub fn may_fit_now(pod: &PodInfo, node: NodeIndex, profile: &Profile, cache: &Cache) -> bool {
    let node = &cache.nodes()[node];
    let delta = PodDelta { removed: &[], added: &node.nominated_ahead_of(pod) };
    NodeContext::new(profile, &pod.signature, node).is_some_and(|context| context.run_filters_after(delta).is_none())
}
