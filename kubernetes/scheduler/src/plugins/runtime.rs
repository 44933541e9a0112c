//! Runs the registered Filter and Score plugins for one pod (upstream's `framework/runtime`).

use std::collections::HashMap;

use super::{CYCLE_SCORES, Cycle, Filter, NodeContext, POD_CHECKS, PRE_FILTERS};
use crate::{
    cache::{Cache, DerivedTables},
    framework::{FitError, NodeIndex, PodDelta, PodInfo, Rejection},
};

/// Fails if the pod cannot run on any node, whatever pods are there.
pub fn check_pod(pod: &PodInfo, cache: &Cache) -> Result<(), FitError> {
    POD_CHECKS.iter().try_for_each(|check| check(pod, cache))
}

/// All Filter plugins, prepared for one pod.
pub struct Filters<'a> {
    pub cycle: Cycle<'a>,
    filters: Vec<Box<dyn Filter + 'a>>,
    /// The other nominated pods of equal or higher priority, by node.
    nominated_pods: HashMap<NodeIndex, Vec<&'a PodInfo>>,
}

impl<'a> Filters<'a> {
    /// Runs the PreFilter plugins.
    pub fn new(cycle: Cycle<'a>, tables: &mut DerivedTables) -> Self {
        let enabled = PRE_FILTERS.iter().filter(|(plugin, _)| cycle.profile.is_enabled(*plugin));
        let filters = enabled.filter_map(|(_, pre_filter)| pre_filter(cycle, tables)).collect();
        let mut nominated_pods: HashMap<_, Vec<_>> = HashMap::new();
        for (key, nominated) in &cycle.cache.nominated_pods {
            if !cycle.pod.has_key(key)
                && nominated.pod.priority() >= cycle.pod.priority()
                && let Some(node) = cycle.cache.node_index(&nominated.node_name)
            {
                nominated_pods.entry(node).or_default().push(&*nominated.pod);
            }
        }
        Self { cycle, filters, nominated_pods }
    }

    #[inline]
    pub fn is_feasible(&self, node: NodeIndex) -> bool {
        self.cycle.class.is_feasible(node)
            && ((self.filters.is_empty() && self.nominated_pods.is_empty()) || self.filter_uncached(node).is_none())
    }

    /// Upstream's `RunFilterPluginsWithNominatedPods`: a node must be feasible with and without its nominated pods.
    pub fn filter(&self, node: NodeIndex) -> Option<Rejection> {
        self.cycle.class.rejection(node).cloned().or_else(|| self.filter_uncached(node))
    }

    /// Like [`Filters::filter`], as if these pods had left the node.
    pub fn filter_without(&self, node: NodeIndex, removed: &[&PodInfo]) -> Option<Rejection> {
        self.filter_with_delta(node, PodDelta { removed, added: &[] })
            .or_else(|| self.filter_with_nominated_pods(node, removed))
    }

    fn filter_uncached(&self, node: NodeIndex) -> Option<Rejection> {
        self.run_cycle_filters(node, PodDelta::default()).or_else(|| self.filter_with_nominated_pods(node, &[]))
    }

    fn filter_with_nominated_pods(&self, node: NodeIndex, removed: &[&PodInfo]) -> Option<Rejection> {
        self.filter_with_delta(node, PodDelta { removed, added: self.nominated_pods.get(&node)? })
    }

    fn filter_with_delta(&self, node: NodeIndex, delta: PodDelta<'_>) -> Option<Rejection> {
        let Cycle { profile, pod, cache, .. } = self.cycle;
        let context = NodeContext::new(profile, &pod.signature, &cache.nodes()[node])?;
        let mut usage = context.info.usage_without(delta.removed);
        delta.added.iter().for_each(|pod| usage.add(pod));
        NodeContext { usage: &usage, ..context }.run_filters().or_else(|| self.run_cycle_filters(node, delta))
    }

    fn run_cycle_filters(&self, node: NodeIndex, delta: PodDelta<'_>) -> Option<Rejection> {
        self.filters.iter().find_map(|filter| filter.filter(node, delta))
    }
}

/// Returns the weighted sum of all Score plugins for each feasible node.
pub fn score_nodes(cycle: Cycle<'_>, feasible: &[NodeIndex], tables: &mut DerivedTables) -> Vec<i64> {
    let mut totals = cycle.class.scores(cycle.profile, feasible);
    for (plugin, score) in CYCLE_SCORES {
        let weight = cycle.profile.weights.get(*plugin);
        if weight != 0
            && let Some(scores) = score(cycle, feasible, tables)
        {
            totals.iter_mut().zip(scores).for_each(|(total, score)| *total += score * weight);
        }
    }
    totals
}
