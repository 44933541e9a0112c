//! PodTopologySpread: spreads matching pods over zones, hosts or other topology domains.

use std::{borrow::Cow, sync::Arc};

use schema::LabelSelector;

use super::{ClusterEvent, Cycle, Filter};
use crate::{
    cache::{Cache, DerivedTables, NO_DOMAIN, Query, Topology},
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
fn count_by_node(cycle: Cycle<'_>, constraint: &SpreadConstraint, tables: &mut DerivedTables) -> Arc<Vec<u32>> {
    let selector = PodSelector {
        namespaces: vec![cycle.pod.namespace().clone()],
        namespace_selector: LabelSelector::nothing(),
        labels: constraint.labels.clone(),
    };
    tables.match_counts.get(cycle.cache, &Query { selectors: vec![selector], includes_terminating: false })
}

/// Upstream's `matchNodeInclusionPolicies`.
fn is_included(cycle: Cycle<'_>, constraint: &SpreadConstraint, node: NodeIndex) -> bool {
    let inclusion = cycle.class.inclusion(node);
    (!constraint.honors_node_affinity || inclusion.matches_node_affinity)
        && (!constraint.honors_taints || inclusion.tolerates_taints)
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

pub(super) fn pre_filter<'a>(cycle: Cycle<'a>, tables: &mut DerivedTables) -> Option<Box<dyn Filter + 'a>> {
    let constraints = constraints(cycle, true);
    if constraints.is_empty() {
        return None;
    }
    let topologies: Vec<_> = constraints.iter().map(|own| tables.topologies.get(cycle.cache, &own.topology)).collect();
    let states = constraints.into_iter().zip(&topologies).map(|(constraint, topology)| {
        let mut counts = vec![INELIGIBLE; topology.domain_count];
        // As upstream, an empty selector counts no pods.
        let counts_pods = !constraint.labels.is_everything();
        for (node, count) in count_by_node(cycle, &constraint, tables).iter().enumerate() {
            if has_all_keys(&topologies, node) && is_included(cycle, &constraint, node) {
                let sum = &mut counts[topology.domain(node)];
                *sum = (*sum).max(0) + if counts_pods { i64::from(*count) } else { 0 };
            }
        }
        let (mut min_domain, mut min_count, mut second_min_count) = (NO_DOMAIN, i64::MAX, i64::MAX);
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

impl Filter for HardConstraints<'_> {
    fn filter(&self, node: NodeIndex, delta: PodDelta<'_>) -> Option<Rejection> {
        for state in &self.states {
            let (constraint, domain) = (&*state.constraint, state.topology.domain(node));
            if domain == NO_DOMAIN {
                let reason = "node(s) didn't match pod topology spread constraints (missing required label)";
                return Some(Rejection::unresolvable(Plugin::PodTopologySpread, reason));
            }
            let matches =
                |pod: &PodInfo| pod.namespace() == self.pod.namespace() && pod.labels().matches(&constraint.labels);
            let count = state.counts[domain].max(0) + delta.net_count(matches);
            let min_elsewhere = if domain == state.min_domain { state.second_min_count } else { state.min_count };
            let global_min = if state.eligible_domains < constraint.min_domains { 0 } else { min_elsewhere.min(count) };
            if count + state.self_match - global_min > constraint.skew_max {
                let reason = "node(s) didn't match pod topology spread constraints";
                return Some(Rejection::unschedulable(Plugin::PodTopologySpread, reason));
            }
        }
        None
    }
}

pub(super) fn score(cycle: Cycle<'_>, feasible: &[NodeIndex], tables: &mut DerivedTables) -> Option<Vec<i64>> {
    let constraints = constraints(cycle, false);
    if constraints.is_empty() {
        return None;
    }
    let topologies: Vec<_> = constraints.iter().map(|own| tables.topologies.get(cycle.cache, &own.topology)).collect();
    // A node that lacks a topology key scores zero, except with the system defaults: many nodes have no zone label.
    let requires_all_keys = cycle.pod.spread_constraints.is_some() || !cycle.profile.is_spread_stock;
    let is_scored = |node: NodeIndex| !requires_all_keys || has_all_keys(&topologies, node);
    let scored_nodes = || feasible.iter().copied().filter(|node| is_scored(*node));
    let mut sums = vec![0.0; feasible.len()];
    for (constraint, topology) in constraints.iter().zip(&topologies) {
        let constraint = &**constraint;
        let by_node = count_by_node(cycle, constraint, tables);
        let is_hostname = constraint.topology == HOSTNAME_LABEL;
        let mut by_domain = vec![INELIGIBLE; if is_hostname { 0 } else { topology.domain_count }];
        let domain_count = if is_hostname {
            scored_nodes().count()
        } else {
            scored_nodes().for_each(|node| by_domain[topology.domain(node)] = 0);
            for (node, count) in by_node.iter().enumerate().filter(|(_, count)| **count > 0) {
                let sum = &mut by_domain[topology.domain(node)];
                if *sum != INELIGIBLE && is_scored(node) && is_included(cycle, constraint, node) {
                    *sum += i64::from(*count);
                }
            }
            by_domain.iter().filter(|count| **count != INELIGIBLE).count()
        };
        // This is upstream's `topologyNormalizingWeight`.
        let weight = ((domain_count + 2) as f64).ln();
        for (sum, node) in sums.iter_mut().zip(feasible) {
            let domain = topology.domain(*node);
            if domain != NO_DOMAIN {
                let count = if is_hostname { i64::from(by_node[*node]) } else { by_domain[domain].max(0) };
                *sum += count as f64 * weight + (constraint.skew_max - 1) as f64;
            }
        }
    }
    let mut scores: Vec<i64> = sums.into_iter().map(|sum| sum.round() as i64).collect();
    let raw = || scores.iter().zip(feasible).filter(|(_, node)| is_scored(**node)).map(|(score, _)| *score);
    let (min, max) = (raw().min().unwrap_or(0), raw().max().unwrap_or(0));
    for (score, node) in scores.iter_mut().zip(feasible) {
        *score = match max {
            _ if !is_scored(*node) => 0,
            0 => MAX_NODE_SCORE,
            max => MAX_NODE_SCORE * (max + min - *score) / max,
        };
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
