//! InterPodAffinity: pod affinity and anti-affinity, of the incoming pod and of the existing pods.

use std::sync::Arc;

use api_types::ApiObject;

use super::{ClusterEvent, Cycle, Filter};
use crate::{
    cache::{Cache, NO_DOMAIN, Query, TermKind, Topology},
    framework::{AffinityTerm, MAX_NODE_SCORE, NodeIndex, NodeInfo, Plugin, PodDelta, PodInfo, Rejection},
};

/// A number for each domain of one topology key.
struct DomainCounts<'a> {
    topology_key: &'a str,
    topology: Arc<Topology>,
    counts: Vec<i64>,
}

impl<'a> DomainCounts<'a> {
    fn new(topology_key: &'a str, by_node: &[u32], cache: &Cache) -> Self {
        let topology = cache.topology(topology_key);
        Self { topology_key, counts: topology.sum_by_domain(by_node), topology }
    }

    fn of_matching_pods(term: &'a AffinityTerm, cache: &Cache) -> Self {
        Self::new(&term.topology_key, &count_matching_pods(std::slice::from_ref(term), cache), cache)
    }

    /// Sums the weights of the existing pods' terms that select the incoming pod, for each topology key.
    fn of_existing_terms(cycle: Cycle<'a>, weight: impl Fn(TermKind) -> i64) -> Vec<Self> {
        let mut all: Vec<Self> = Vec::new();
        for (kind, term, pods_by_node) in cycle.cache.affinity_index().candidates(cycle.pod) {
            let weight = weight(kind);
            // A topology costs a pass over all nodes, and a term may name any key.
            let has_key = |(node, _)| {
                let node: &NodeInfo = &cycle.cache.nodes()[node];
                node.object.as_ref().is_some_and(|node| node.label(&term.topology_key).is_some())
            };
            if weight != 0 && cycle.cache.selects(&term.selector, cycle.pod) && pods_by_node.iter().any(has_key) {
                let own = Self::entry(&mut all, &term.topology_key, cycle.cache);
                pods_by_node.iter().for_each(|(node, pods)| own.counts[own.topology.domain(node)] += weight * pods);
            }
        }
        all
    }

    fn entry<'b>(all: &'b mut Vec<Self>, topology_key: &'a str, cache: &Cache) -> &'b mut Self {
        let index = all.iter().position(|own| own.topology_key == topology_key).unwrap_or_else(|| {
            let topology = cache.topology(topology_key);
            all.push(Self { topology_key, counts: vec![0; topology.domain_count], topology });
            all.len() - 1
        });
        &mut all[index]
    }

    /// Returns `None` if the node lacks the topology key.
    fn get(&self, node: NodeIndex) -> Option<i64> {
        let domain = self.topology.domain(node);
        (domain != NO_DOMAIN).then(|| self.counts[domain])
    }

    fn values(&self) -> &[i64] {
        &self.counts[NO_DOMAIN + 1..]
    }
}

/// The number of pods on each node that match all of `terms`. There is at least one term.
fn count_matching_pods(terms: &[AffinityTerm], cache: &Cache) -> Vec<u32> {
    let selectors = terms.iter().map(|term| term.selector.clone()).collect();
    cache.count_pods(&Query { selectors, includes_terminating: true })
}

fn required_affinity(pod: &PodInfo) -> &[AffinityTerm] {
    pod.affinity.as_ref().map_or(&[], |terms| &terms.required_affinity)
}

fn required_anti_affinity(pod: &PodInfo) -> &[AffinityTerm] {
    pod.affinity.as_ref().map_or(&[], |terms| &terms.required_anti_affinity)
}

fn matches_all(terms: &[AffinityTerm], pod: &PodInfo, cache: &Cache) -> bool {
    !terms.is_empty() && terms.iter().all(|term| cache.selects(&term.selector, pod))
}

fn matches_any(terms: &[AffinityTerm], pod: &PodInfo, cache: &Cache) -> bool {
    terms.iter().any(|term| cache.selects(&term.selector, pod))
}

struct PreFilterState<'a> {
    pod: &'a PodInfo,
    cache: &'a Cache,
    /// For each affinity term of the pod, the pods that match all those terms.
    affinity_counts: Vec<DomainCounts<'a>>,
    affinity_total: i64,
    matches_own_affinity: bool,
    /// For each anti-affinity term of the pod, the pods that match it.
    anti_affinity_counts: Vec<DomainCounts<'a>>,
    /// For each topology key, the anti-affinity terms of existing pods that match the pod.
    existing_anti_affinity_counts: Vec<DomainCounts<'a>>,
}

pub(super) fn pre_filter<'a>(cycle: Cycle<'a>) -> Option<Box<dyn Filter + 'a>> {
    let Cycle { pod, cache, .. } = cycle;
    let affinity = required_affinity(pod);
    let anti_affinity = required_anti_affinity(pod);
    let existing_anti_affinity_counts =
        DomainCounts::of_existing_terms(cycle, |kind| (kind == TermKind::RequiredAntiAffinity).into());
    if existing_anti_affinity_counts.is_empty() && affinity.is_empty() && anti_affinity.is_empty() {
        return None;
    }
    let by_node = if affinity.is_empty() { Vec::new() } else { count_matching_pods(affinity, cache) };
    let affinity_counts: Vec<_> =
        affinity.iter().map(|term| DomainCounts::new(&term.topology_key, &by_node, cache)).collect();
    Some(Box::new(PreFilterState {
        pod,
        cache,
        affinity_total: affinity_counts.iter().flat_map(DomainCounts::values).sum(),
        affinity_counts,
        matches_own_affinity: matches_all(affinity, pod, cache),
        anti_affinity_counts: anti_affinity.iter().map(|term| DomainCounts::of_matching_pods(term, cache)).collect(),
        existing_anti_affinity_counts,
    }))
}

impl Filter for PreFilterState<'_> {
    fn filter(&self, node: NodeIndex, delta: PodDelta<'_>) -> Option<Rejection> {
        let plugin = Plugin::InterPodAffinity;
        if !self.satisfies_affinity(node, delta) {
            Some(Rejection::unresolvable(plugin, "node(s) didn't match pod affinity rules"))
        } else if self.violates_anti_affinity(node, delta) {
            Some(Rejection::unschedulable(plugin, "node(s) didn't match pod anti-affinity rules"))
        } else if self.violates_existing_anti_affinity(node, delta) {
            Some(Rejection::unschedulable(plugin, "node(s) didn't satisfy existing pods anti-affinity rules"))
        } else {
            None
        }
    }

    fn retain_feasible(&self, nodes: &mut Vec<NodeIndex>) {
        let is_first = self.matches_own_affinity && self.affinity_total == 0;
        for counts in &self.affinity_counts {
            nodes.retain(|node| counts.get(*node).is_some_and(|count| is_first || count > 0));
        }
        for counts in self.anti_affinity_counts.iter().chain(&self.existing_anti_affinity_counts) {
            nodes.retain(|node| counts.get(*node).is_none_or(|count| count == 0));
        }
    }
}

impl PreFilterState<'_> {
    fn satisfies_affinity(&self, node: NodeIndex, delta: PodDelta<'_>) -> bool {
        let change = delta.net_count(|other| matches_all(required_affinity(self.pod), other, self.cache));
        // The first pod of a group with affinity to itself may go to any node that has the topology keys.
        let is_first =
            self.matches_own_affinity && self.affinity_total + change * self.affinity_counts.len() as i64 == 0;
        self.affinity_counts.iter().all(|counts| counts.get(node).is_some_and(|count| is_first || count + change > 0))
    }

    fn violates_anti_affinity(&self, node: NodeIndex, delta: PodDelta<'_>) -> bool {
        self.anti_affinity_counts.iter().zip(required_anti_affinity(self.pod)).any(|(counts, term)| {
            let matches = |other: &PodInfo| self.cache.selects(&term.selector, other);
            counts.get(node).is_some_and(|count| count + delta.net_count(matches) > 0)
        })
    }

    fn violates_existing_anti_affinity(&self, node: NodeIndex, delta: PodDelta<'_>) -> bool {
        let applies = |term: &AffinityTerm| {
            self.cache.nodes()[node].object.as_ref().is_some_and(|node| node.label(&term.topology_key).is_some())
                && self.cache.selects(&term.selector, self.pod)
        };
        let by_existing = self.existing_anti_affinity_counts.iter().any(|counts| {
            let removed = delta.removed.iter().flat_map(|pod| required_anti_affinity(pod));
            let removed = removed.filter(|term| term.topology_key == counts.topology_key && applies(term));
            counts.get(node).is_some_and(|count| count > removed.count() as i64)
        });
        by_existing || delta.added.iter().flat_map(|pod| required_anti_affinity(pod)).any(applies)
    }
}

pub(super) fn score(cycle: Cycle<'_>, feasible: &[NodeIndex]) -> Option<Vec<i64>> {
    let Cycle { profile, pod, cache, .. } = cycle;
    let preferred = pod.affinity.as_ref().map_or(&[][..], |terms| &terms.preferred);
    if profile.ignores_preferences_of_others && preferred.is_empty() {
        return None;
    }
    let mut by_key = DomainCounts::of_existing_terms(cycle, |kind| match kind {
        TermKind::RequiredAffinity => profile.needed_weight,
        TermKind::RequiredAntiAffinity => 0,
        TermKind::Preferred(weight) => weight,
    });
    for (weight, term) in preferred {
        let matching = DomainCounts::of_matching_pods(term, cache);
        let sums = DomainCounts::entry(&mut by_key, &term.topology_key, cache);
        sums.counts.iter_mut().zip(matching.counts).for_each(|(sum, pods)| *sum += weight * pods);
    }
    if by_key.iter().flat_map(DomainCounts::values).all(|sum| *sum == 0) {
        return None;
    }
    let raw: Vec<i64> = feasible.iter().map(|node| by_key.iter().filter_map(|sums| sums.get(*node)).sum()).collect();
    let min = *raw.iter().min()?;
    let max = *raw.iter().max()?;
    let normalize = |raw: i64| (MAX_NODE_SCORE as f64 * ((raw - min) as f64 / (max - min) as f64)) as i64;
    (max > min).then(|| raw.into_iter().map(normalize).collect())
}

pub(super) fn queueing_hint(event: &ClusterEvent<'_>, pod: &PodInfo, cache: &Cache) -> bool {
    match event {
        ClusterEvent::NodeChanged { has_new_labels_or_taints, .. } => *has_new_labels_or_taints,
        ClusterEvent::NodeDeleted | ClusterEvent::NamespaceLabelsChanged => true,
        ClusterEvent::AssignedPodAdded(other) => matches_all(required_affinity(pod), other, cache),
        ClusterEvent::AssignedPodRemoved(_, other) => {
            matches_any(required_anti_affinity(pod), other, cache)
                || matches_any(required_anti_affinity(other), pod, cache)
                // Once the last pod of a group has left, the next one is the first again and may go anywhere.
                || matches_any(required_affinity(pod), other, cache)
        }
        _ => false,
    }
}
