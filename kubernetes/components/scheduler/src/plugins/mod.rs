//! The scheduling plugins, one file each, and the tables that register them at the extension points.
//!
//! | a plugin that reads | Filter | Score | its results are |
//! |---|---|---|---|
//! | one node and the pod's [`Signature`] | [`NODE_FILTERS`] | [`NODE_SCORES`] | cached by [`equivalence`] |
//! | other nodes, other objects or the whole pod | [`PRE_FILTERS`] | [`CYCLE_SCORES`] | computed in each cycle |
//!
//! [`runtime`] runs them in the order of the tables. The first rejection of a node is the one that is reported.

mod balanced_allocation;
mod dynamic_resources;
mod equivalence;
mod gang_scheduling;
mod image_locality;
mod inter_pod_affinity;
mod node_affinity;
mod node_declared_features;
mod node_ports;
mod node_resources;
mod node_unschedulable;
mod node_volume_limits;
mod queueing_hints;
mod runtime;
mod taints;
mod topology_spread;
mod volume_binding;
mod volume_restrictions;
mod volume_zone;

use api_types::core::Node;
pub use dynamic_resources::{
    ClaimOutcome, ClaimsRejected, DeviceBindingError, PodClaims, held_claims, is_ready_for_binding,
};
pub use equivalence::{EquivalenceCache, EquivalenceClass};
pub use queueing_hints::{ClusterEvent, is_node_local, may_fit_now, should_requeue};
pub use runtime::{Filters, check_pod, score_nodes};
pub use volume_binding::find_volume_bindings;

use crate::{
    cache::Cache,
    framework::{FitError, NodeIndex, NodeInfo, NodeUsage, Plugin, PodDelta, PodInfo, Profile, Rejection, Signature},
};

/// Checks that reject a pod for all nodes. They run whether or not their plugin is enabled.
const POD_CHECKS: &[PodCheck] = &[node_affinity::check_pod, volume_binding::check_pod, volume_zone::check_pod];

/// A filter without a plugin name cannot be disabled.
const NODE_FILTERS: &[(Option<Plugin>, NodeFilter)] = &[
    (Some(Plugin::NodeUnschedulable), node_unschedulable::filter),
    (Some(Plugin::TaintToleration), taints::filter),
    (None, node_affinity::filter_added_affinity),
    (Some(Plugin::NodeAffinity), node_affinity::filter),
    (Some(Plugin::NodePorts), node_ports::filter),
    (Some(Plugin::NodeDeclaredFeatures), node_declared_features::filter),
    (Some(Plugin::NodeResourcesFit), node_resources::filter),
    (Some(Plugin::VolumeRestrictions), volume_restrictions::filter_disks),
];

const PRE_FILTERS: &[(Plugin, PreFilter)] = &[
    (Plugin::VolumeRestrictions, volume_restrictions::pre_filter),
    (Plugin::NodeVolumeLimits, node_volume_limits::pre_filter),
    (Plugin::VolumeBinding, volume_binding::pre_filter),
    (Plugin::VolumeZone, volume_zone::pre_filter),
    (Plugin::PodTopologySpread, topology_spread::pre_filter),
    (Plugin::InterPodAffinity, inter_pod_affinity::pre_filter),
    (Plugin::DynamicResources, dynamic_resources::pre_filter),
];

const NODE_SCORES: &[(Plugin, NodeScore, Normalize)] = &[
    (Plugin::TaintToleration, taints::score, Normalize::Reversed),
    (Plugin::NodeAffinity, node_affinity::score, Normalize::ToHighest),
    (Plugin::NodeResourcesFit, node_resources::score, Normalize::No),
    (Plugin::NodeResourcesBalancedAllocation, balanced_allocation::score, Normalize::No),
];

const CYCLE_SCORES: &[(Plugin, CycleScore)] = &[
    (Plugin::VolumeBinding, volume_binding::score),
    (Plugin::ImageLocality, image_locality::score),
    (Plugin::PodTopologySpread, topology_spread::score),
    (Plugin::InterPodAffinity, inter_pod_affinity::score),
    (Plugin::DynamicResources, dynamic_resources::score),
];

/// A plugin in [`NODE_FILTERS`] needs no entry: without one, its pods are retried when a changed node passes all those
/// filters.
const QUEUEING_HINTS: &[(Plugin, QueueingHint)] = &[
    (Plugin::VolumeRestrictions, volume_binding::queueing_hint),
    (Plugin::NodeVolumeLimits, node_volume_limits::queueing_hint),
    (Plugin::VolumeBinding, volume_binding::queueing_hint),
    (Plugin::VolumeZone, volume_binding::queueing_hint),
    (Plugin::PodTopologySpread, topology_spread::queueing_hint),
    (Plugin::InterPodAffinity, inter_pod_affinity::queueing_hint),
    (Plugin::DynamicResources, dynamic_resources::queueing_hint),
    (Plugin::GangScheduling, gang_scheduling::queueing_hint),
];

type PodCheck = fn(&PodInfo, &Cache) -> Result<(), FitError>;
/// Returns `None` if the node is feasible.
type NodeFilter = fn(&NodeContext<'_>) -> Option<Rejection>;
/// Returns the state that filters the nodes, or `None` to skip the plugin for this pod.
type PreFilter = for<'a> fn(Cycle<'a>) -> Option<Box<dyn Filter + 'a>>;
type NodeScore = fn(&NodeContext<'_>) -> i64;
/// Returns a normalized score for each feasible node, or `None` to skip the plugin for this pod.
type CycleScore = fn(Cycle<'_>, &[NodeIndex]) -> Option<Vec<i64>>;
/// Returns whether the event may make a pod schedulable that the plugin rejected.
type QueueingHint = fn(&ClusterEvent<'_>, &PodInfo, &Cache) -> bool;

/// How raw scores become scores from 0 to `MAX_NODE_SCORE` (upstream's `DefaultNormalizeScore`).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Normalize {
    No,
    /// The feasible node with the highest raw score gets the maximum.
    ToHighest,
    /// The feasible node with the highest raw score gets zero.
    Reversed,
}

/// What a node-local plugin may read.
struct NodeContext<'a> {
    profile: &'a Profile,
    pod: &'a Signature,
    node: &'a Node,
    info: &'a NodeInfo,
    /// Plugins must use this instead of `info.usage`: it reflects preemption victims and nominated pods.
    usage: &'a NodeUsage,
}

impl<'a> NodeContext<'a> {
    /// Returns `None` if the node does not exist.
    fn new(profile: &'a Profile, pod: &'a Signature, info: &'a NodeInfo) -> Option<Self> {
        Some(Self { profile, pod, node: info.object.as_deref()?, info, usage: &info.usage })
    }

    fn run_filters(&self) -> Option<Rejection> {
        let is_enabled = |plugin: &Option<Plugin>| plugin.is_none_or(|plugin| self.profile.is_enabled(plugin));
        NODE_FILTERS.iter().filter(|(plugin, _)| is_enabled(plugin)).find_map(|(_, filter)| filter(self))
    }

    fn run_filters_after(&self, delta: PodDelta<'_>) -> Option<Rejection> {
        if delta.removed.is_empty() && delta.added.is_empty() {
            return self.run_filters();
        }
        let mut usage = self.info.usage_without(delta.removed);
        delta.added.iter().for_each(|pod| usage.add(pod));
        NodeContext { usage: &usage, ..*self }.run_filters()
    }

    /// The result for a pod with this signature that is not nominated for the node itself.
    fn run_filters_with_nominated_pods(&self) -> Option<Rejection> {
        let added: Vec<_> = self.info.nominated_from(self.pod.priority).collect();
        self.run_filters_after(PodDelta { removed: &[], added: &added })
    }
}

/// The inputs of one scheduling cycle.
#[derive(Clone, Copy)]
pub struct Cycle<'a> {
    pub profile: &'a Profile,
    pub pod: &'a PodInfo,
    pub cache: &'a Cache,
    pub class: &'a EquivalenceClass,
    /// `None` if the pod needs no devices.
    pub claims: Option<&'a PodClaims<'a>>,
}

/// The state that a plugin computed for one pod in its PreFilter.
trait Filter {
    /// Returns `None` if the node is feasible after the changes in `delta`.
    fn filter(&self, node: NodeIndex, delta: PodDelta<'_>) -> Option<Rejection>;

    /// Keeps the nodes that [`Filter::filter`] accepts without any changes, in their order.
    fn retain_feasible(&self, nodes: &mut Vec<NodeIndex>) {
        nodes.retain(|node| self.filter(*node, PodDelta::default()).is_none());
    }
}
