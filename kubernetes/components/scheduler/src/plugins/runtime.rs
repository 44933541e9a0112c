//! Runs the registered Filter and Score plugins for one pod (upstream's `framework/runtime`).

use super::{CYCLE_SCORES, Cycle, Filter, NodeContext, POD_CHECKS, PRE_FILTERS};
use crate::{
    cache::Cache,
    framework::{FitError, NodeIndex, Plugin, PodDelta, PodInfo, Rejection, check_limits},
};

/// Fails if the pod cannot run on any node, whatever pods are there.
pub fn check_pod(pod: &PodInfo, cache: &Cache) -> Result<(), FitError> {
    check_limits(&pod.object).map_err(|too_large| {
        // Like a scheduling gate, it is not lifted by any event in the cluster.
        let mut error = FitError::pre_filter(cache.node_count(), Plugin::SchedulingGates, too_large);
        error.post_filter_message = Box::default();
        error
    })?;
    POD_CHECKS.iter().try_for_each(|check| check(pod, cache))
}

/// All Filter plugins, prepared for one pod.
pub struct Filters<'a> {
    pub cycle: Cycle<'a>,
    /// The class's result does not apply to this node, because it counts the pod's own nomination against it.
    pub nominated_node: Option<NodeIndex>,
    filters: Vec<Box<dyn Filter + 'a>>,
}

impl<'a> Filters<'a> {
    /// Runs the PreFilter plugins.
    pub fn new(cycle: Cycle<'a>) -> Self {
        let enabled = PRE_FILTERS.iter().filter(|(plugin, _)| cycle.profile.is_enabled(*plugin));
        let filters = enabled.filter_map(|(_, pre_filter)| pre_filter(cycle)).collect();
        Self { cycle, nominated_node: cycle.cache.nominated_node(cycle.pod), filters }
    }

    /// Whether a node's result depends only on that node and the pod's signature.
    pub fn are_node_local(&self) -> bool {
        self.filters.is_empty()
    }

    /// Keeps the feasible ones among nodes that are feasible for the class. It runs one plugin after another over all
    /// nodes, which is several times faster than [`Filters::filter_cycle`] for each node.
    pub fn retain_feasible(&self, nodes: &mut Vec<NodeIndex>) {
        self.filters.iter().for_each(|filter| filter.retain_feasible(nodes));
        let cache = self.cycle.cache;
        if !self.filters.is_empty() && cache.has_nominations() {
            nodes.retain(|node| cache.nodes()[*node].nominated_pods.is_empty() || self.filter_cycle(*node).is_none());
        }
    }

    /// Runs the plugins whose results the class does not have.
    pub fn filter_cycle(&self, node: NodeIndex) -> Option<Rejection> {
        self.run_cycle_filters(node, PodDelta { removed: &[], added: &self.nominated_pods(node) })
    }

    /// Runs all plugins without the class's results, as if these pods had left the node.
    pub fn filter_without(&self, node: NodeIndex, removed: &[&PodInfo]) -> Option<Rejection> {
        let Cycle { profile, pod, cache, .. } = self.cycle;
        let delta = PodDelta { removed, added: &self.nominated_pods(node) };
        let context = NodeContext::new(profile, &pod.signature, &cache.nodes()[node])?;
        context.run_filters_after(delta).or_else(|| self.run_cycle_filters(node, delta))
    }

    fn nominated_pods(&self, node: NodeIndex) -> Vec<&'a PodInfo> {
        self.cycle.cache.nodes()[node].nominated_ahead_of(self.cycle.pod)
    }

    /// Upstream's `RunFilterPluginsWithNominatedPods`: a node must be feasible with and without its nominated pods.
    fn run_cycle_filters(&self, node: NodeIndex, delta: PodDelta<'_>) -> Option<Rejection> {
        let run = |delta| self.filters.iter().find_map(|filter| filter.filter(node, delta));
        run(delta).or_else(|| if delta.added.is_empty() { None } else { run(PodDelta { added: &[], ..delta }) })
    }
}

/// Returns the weighted sum of all Score plugins for each feasible node.
pub fn score_nodes(cycle: Cycle<'_>, feasible: &[NodeIndex]) -> Vec<i64> {
    let mut totals = cycle.class.scores(cycle.profile, feasible);
    for (plugin, score) in CYCLE_SCORES {
        let weight = cycle.profile.weights.get(*plugin);
        if weight != 0
            && let Some(scores) = score(cycle, feasible)
        {
            totals.iter_mut().zip(scores).for_each(|(total, score)| *total += score * weight);
        }
    }
    totals
}
