//! PodTopologySpread: spreads matching pods over zones, hosts or other topology domains.

use std::{borrow::Cow, sync::Arc};

use super::{ClusterEvent, Cycle, Filter, NodeContext, taints};
use crate::{
    cache::{Cache, NO_DOMAIN, Query, Topology},
    framework::{
        HOSTNAME_LABEL, MAX_NODE_SCORE, NodeIndex, Plugin, PodDelta, PodInfo, PodSelector, Rejection, SpreadConstraint,
    },
};

/// The count of a domain that has no eligible node.
const INELIGIBLE: i64 = -1;

/// The hard or the soft constraints of the pod. A pod without any gets the profile's, with its default selector.
fn constraints(Cycle { profile, pod, cache, .. }: Cycle<'_>, is_hard: bool) -> Vec<Cow<'_, SpreadConstraint>> {
    let has_kind = |constraint: &&SpreadConstraint| constraint.is_hard == is_hard;
    if let Some(own) = &pod.spread_constraints {
        return own.iter().filter(has_kind).map(Cow::Borrowed).collect();
    }
    let mut defaults = profile.spread.iter().filter(has_kind).peekable();
    let Some(selector) = defaults.peek().and_then(|_| cache.workloads.default_selector(&pod.object)) else {
        return Vec::new();
    };
    defaults.map(|default| Cow::Owned(SpreadConstraint { labels: selector.clone(), ..default.clone() })).collect()
}

/// The number of pods on each node that the constraint selects.
fn count_by_node(cycle: Cycle<'_>, constraint: &SpreadConstraint) -> Vec<u32> {
    // As upstream, an empty selector counts no pods.
    if constraint.labels.is_everything() {
        return vec![0; cycle.cache.nodes().len()];
    }
    let selector = PodSelector::in_namespace(cycle.pod.namespace(), constraint.labels.clone());
    cycle.cache.count_pods(&Query { selectors: vec![selector], includes_terminating: false })
}

/// Upstream's `matchNodeInclusionPolicies`.
#[inline]
fn is_included(cycle: Cycle<'_>, constraint: &SpreadConstraint, node: NodeIndex) -> bool {
    let inclusion = cycle.class.inclusion(node);
    (!constraint.honors_node_affinity || inclusion.matches_node_affinity)
        && (!constraint.honors_taints || inclusion.tolerates_taints || tolerates_unnamed_node(cycle, node))
}

/// The class of a pod that names its nodes knows nothing of the others.
#[cold]
fn tolerates_unnamed_node(Cycle { profile, pod, cache, .. }: Cycle<'_>, node: NodeIndex) -> bool {
    pod.signature.node_names.is_some()
        && NodeContext::new(profile, &pod.signature, &cache.nodes()[node]).is_some_and(|own| taints::is_tolerated(&own))
}

fn has_all_keys(topologies: &[Arc<Topology>], node: NodeIndex) -> bool {
    topologies.iter().all(|topology| topology.domain(node) != NO_DOMAIN)
}

struct HardConstraints<'a> {
    pod: &'a PodInfo,
    states: Vec<ConstraintState<'a>>,
}

struct ConstraintState<'a> {
    constraint: Cow<'a, SpreadConstraint>,
    topology: Arc<Topology>,
    /// The number of matching pods by domain.
    counts: Vec<i64>,
    eligible_domains: usize,
    /// The domain with the lowest count, that count, and the second lowest (upstream's `criticalPaths`).
    min_domain: usize,
    min_count: i64,
    second_min_count: i64,
    /// 1 if the constraint selects the incoming pod, otherwise 0.
    self_match: i64,
}

pub(super) fn pre_filter(cycle: Cycle<'_>) -> Option<Box<dyn Filter + '_>> {
    let constraints = constraints(cycle, true);
    if constraints.is_empty() {
        return None;
    }
    let topologies: Vec<_> = constraints.iter().map(|own| cycle.cache.topology(&own.topology)).collect();
    let states = constraints.into_iter().zip(&topologies).map(|(constraint, topology)| {
        let mut counts = vec![INELIGIBLE; topology.domain_count];
        for (node, count) in count_by_node(cycle, &constraint).iter().enumerate() {
            if has_all_keys(&topologies, node) && is_included(cycle, &constraint, node) {
                let sum = &mut counts[topology.domain(node)];
                *sum = (*sum).max(0) + i64::from(*count);
            }
        }
        let mut min_domain = NO_DOMAIN;
        let mut min_count = i64::MAX;
        let mut second_min_count = i64::MAX;
        let mut eligible_domains = 0;
        for (domain, count) in counts.iter().enumerate().filter(|(_, count)| **count != INELIGIBLE) {
            eligible_domains += 1;
            if *count < min_count {
                (min_domain, second_min_count, min_count) = (domain, min_count, *count);
            } else {
                second_min_count = second_min_count.min(*count);
            }
        }
        ConstraintState {
            self_match: cycle.pod.labels().matches(&constraint.labels).into(),
            constraint,
            topology: topology.clone(),
            counts,
            eligible_domains,
            min_domain,
            min_count,
            second_min_count,
        }
    });
    Some(Box::new(HardConstraints { pod: cycle.pod, states: states.collect() }))
}

impl ConstraintState<'_> {
    /// Whether the domain takes the pod after its number of matching pods has changed by `change`.
    fn allows(&self, domain: usize, change: i64) -> bool {
        let count = self.counts[domain].max(0) + change;
        let min_elsewhere = if domain == self.min_domain { self.second_min_count } else { self.min_count };
        let global_min = if self.eligible_domains < self.constraint.min_domains { 0 } else { min_elsewhere.min(count) };
        count + self.self_match - global_min <= self.constraint.skew_max
    }
}

impl Filter for HardConstraints<'_> {
    fn filter(&self, node: NodeIndex, delta: PodDelta<'_>) -> Option<Rejection> {
        // The pods of a node that lacks a topology key were not counted.
        let is_counted = self.states.iter().all(|state| state.topology.domain(node) != NO_DOMAIN);
        let delta = if is_counted { delta } else { PodDelta::default() };
        for state in &self.states {
            let constraint = &*state.constraint;
            let domain = state.topology.domain(node);
            if domain == NO_DOMAIN {
                let reason = "node(s) didn't match pod topology spread constraints (missing required label)";
                return Some(Rejection::unresolvable(Plugin::PodTopologySpread, reason));
            }
            let matches =
                |pod: &PodInfo| pod.namespace() == self.pod.namespace() && pod.labels().matches(&constraint.labels);
            if !state.allows(domain, delta.net_count(matches)) {
                let reason = "node(s) didn't match pod topology spread constraints";
                return Some(Rejection::unschedulable(Plugin::PodTopologySpread, reason));
            }
        }
        None
    }

    fn retain_feasible(&self, nodes: &mut Vec<NodeIndex>) {
        for state in &self.states {
            let domains = 0..state.topology.domain_count;
            let is_allowed: Vec<_> = domains.map(|domain| domain != NO_DOMAIN && state.allows(domain, 0)).collect();
            nodes.retain(|node| is_allowed[state.topology.domain(*node)]);
        }
    }
}

pub(super) fn score(cycle: Cycle<'_>, feasible: &[NodeIndex]) -> Option<Vec<i64>> {
    let constraints = constraints(cycle, false);
    if constraints.is_empty() {
        return None;
    }
    let topologies: Vec<_> = constraints.iter().map(|own| cycle.cache.topology(&own.topology)).collect();
    // A node that lacks a topology key scores zero, except with the system defaults: many nodes have no zone label.
    let requires_all_keys = cycle.pod.spread_constraints.is_some() || !cycle.profile.is_spread_stock;
    let is_scored = |node: NodeIndex| !requires_all_keys || has_all_keys(&topologies, node);
    let mut scored = Cow::Borrowed(feasible);
    if requires_all_keys {
        scored.to_mut().retain(|node| is_scored(*node));
    }
    let mut sums = vec![0.0; scored.len()];
    for (constraint, topology) in constraints.iter().zip(&topologies) {
        let by_node = count_by_node(cycle, constraint);
        // The weight is upstream's `topologyNormalizingWeight`.
        let score = |domains: usize| {
            let weight = ((domains + 2) as f64).ln();
            let offset = (constraint.skew_max - 1) as f64;
            move |count: u32| f64::from(count) * weight + offset
        };
        if constraint.topology == HOSTNAME_LABEL {
            let score = score(scored.len());
            for (sum, node) in sums.iter_mut().zip(&*scored).filter(|(_, node)| topology.domain(**node) != NO_DOMAIN) {
                *sum += score(by_node[*node]);
            }
            continue;
        }
        // Only the domains of the scored nodes have a count.
        let mut by_domain = vec![None; topology.domain_count];
        scored.iter().for_each(|node| by_domain[topology.domain(*node)] = Some(0));
        for (node, count) in by_node.iter().enumerate().filter(|(_, count)| **count > 0) {
            if let Some(sum) = &mut by_domain[topology.domain(node)]
                && is_scored(node)
                && is_included(cycle, constraint, node)
            {
                *sum += count;
            }
        }
        let score = score(by_domain.iter().flatten().count());
        by_domain[NO_DOMAIN] = None;
        let by_domain: Vec<_> = by_domain.into_iter().map(|count| count.map_or(0.0, score)).collect();
        sums.iter_mut().zip(&*scored).for_each(|(sum, node)| *sum += by_domain[topology.domain(*node)]);
    }
    // No sum is negative, so this rounds it. `f64::round` is a library call on x86-64, and costs more than all the rest.
    let mut scores: Vec<i64> = sums.into_iter().map(|sum| (sum + 0.5) as i64).collect();
    let (min, max) = scores.iter().fold((i64::MAX, 0), |(min, max), score| (min.min(*score), max.max(*score)));
    for score in &mut scores {
        *score = if *score == min { MAX_NODE_SCORE } else { MAX_NODE_SCORE * (max + min - *score) / max };
    }
    if scored.len() < feasible.len() {
        let mut of_scored = scores.into_iter();
        scores = feasible.iter().map(|node| if is_scored(*node) { of_scored.next().unwrap_or(0) } else { 0 }).collect();
    }
    Some(scores)
}

pub(super) fn queueing_hint(event: &ClusterEvent<'_>, pod: &PodInfo, _: &Cache) -> bool {
    match event {
        ClusterEvent::NodeChanged { has_new_labels_or_taints, .. } => *has_new_labels_or_taints,
        // The node may have been the last one of the domain with the lowest count.
        ClusterEvent::NodeDeleted => true,
        ClusterEvent::AssignedPodAdded(other) | ClusterEvent::AssignedPodRemoved(_, other) => {
            let selects_other = |constraint: &SpreadConstraint| other.labels().matches(&constraint.labels);
            other.namespace() == pod.namespace()
                && pod.spread_constraints.as_ref().is_none_or(|constraints| constraints.iter().any(selects_other))
        }
        _ => false,
    }
}
