//! The equivalence cache: the results of the node-local plugins, shared by pods with equal signatures.
//!
//! The next pod of a class evaluates only the nodes that changed since the previous one.

use std::{collections::HashMap, ops::Range, sync::Arc};

use super::{NODE_SCORES, NodeContext, Normalize, taints};
use crate::{
    cache::Cache,
    framework::{MAX_NODE_SCORE, NodeIndex, Profile, Rejection, Signature},
};

/// The cache's budget is `BUDGET_BYTES` plus `BUDGET_BYTES_PER_NODE` for each node. A class takes 10 to 18 bytes for
/// each node, so at least 50 classes fit in a cluster of any size.
const BUDGET_BYTES: usize = 1 << 20;
const BUDGET_BYTES_PER_NODE: usize = 1 << 10;
/// An estimate for a class's signature, rejections and table entry.
const CLASS_OVERHEAD_BYTES: usize = 2 << 10;

/// The filter result for an index without a node, and for a node that was not evaluated.
const ABSENT: u32 = u32::MAX;
const FEASIBLE: u32 = u32::MAX - 1;

/// Classes by profile index and signature. The least recently used ones are evicted.
#[derive(Default)]
pub struct EquivalenceCache {
    classes: HashMap<(usize, Arc<Signature>), EquivalenceClass>,
    bytes: usize,
    clock: u64,
}

impl EquivalenceCache {
    /// Calls `use_class` with the up-to-date class of the signature.
    pub fn with_class<T>(
        &mut self,
        (profile_index, profile): (usize, &Profile),
        signature: &Arc<Signature>,
        cache: &Cache,
        use_class: impl FnOnce(&EquivalenceClass) -> T,
    ) -> T {
        // A pod that names its nodes, as those of a DaemonSet do, is the only member of its class.
        if signature.node_names.is_some() {
            let mut class = EquivalenceClass::default();
            class.update(profile, signature, cache);
            return use_class(&class);
        }
        let class = self.classes.entry((profile_index, signature.clone())).or_default();
        self.clock += 1;
        class.last_used = self.clock;
        self.bytes -= class.bytes;
        class.update(profile, signature, cache);
        self.bytes += class.bytes;
        let result = use_class(class);
        while self.bytes > BUDGET_BYTES + BUDGET_BYTES_PER_NODE * cache.nodes().len()
            && let Some(oldest) = self.classes.values().min_by_key(|class| class.last_used)
        {
            let last_used = oldest.last_used;
            self.bytes -= oldest.bytes;
            self.classes.retain(|_, class| class.last_used != last_used);
        }
        result
    }
}

/// The results for one signature. The vectors are indexed by node.
#[derive(Default)]
pub struct EquivalenceClass {
    nodes_generation: u64,
    last_used: u64,
    bytes: usize,
    /// [`FEASIBLE`], [`ABSENT`], or an index into `rejections`.
    filter_results: Vec<u32>,
    rejections: Vec<Rejection>,
    inclusion: Vec<NodeInclusion>,
    /// The weighted sum of the scores that need no normalization.
    weighted_scores: Vec<i32>,
    /// The raw scores of the other plugins in [`NODE_SCORES`]. A vector is empty while all its scores are zero.
    raw_scores: [Vec<i32>; NODE_SCORES.len()],
}

/// The inputs for PodTopologySpread's node inclusion policies. They are kept for infeasible nodes too.
#[derive(Clone, Copy, Default)]
pub struct NodeInclusion {
    pub matches_node_affinity: bool,
    pub tolerates_taints: bool,
}

impl EquivalenceClass {
    /// Appends the feasible nodes of the range.
    pub fn find_feasible(&self, range: Range<NodeIndex>, nodes: &mut Vec<NodeIndex>) {
        let results = range.clone().zip(&self.filter_results[range]);
        nodes.extend(results.filter(|(_, result)| **result == FEASIBLE).map(|(node, _)| node));
    }

    pub fn is_feasible(&self, node: NodeIndex) -> bool {
        self.filter_results[node] == FEASIBLE
    }

    /// The distinct rejections. Some may no longer apply to any node.
    pub fn rejections(&self) -> &[Rejection] {
        &self.rejections
    }

    /// An index into [`Self::rejections`]. Returns `None` for a node that is feasible, does not exist, or is not among
    /// the pod's named nodes.
    pub fn rejection_index(&self, node: NodeIndex) -> Option<usize> {
        Some(self.filter_results[node] as usize).filter(|index| *index < self.rejections.len())
    }

    /// It is all false for a node that is not among the pod's named nodes.
    pub fn inclusion(&self, node: NodeIndex) -> NodeInclusion {
        self.inclusion[node]
    }

    /// Returns the weighted sum of the cached scores for each feasible node.
    pub fn scores(&self, profile: &Profile, feasible: &[NodeIndex]) -> Vec<i64> {
        let reversed = NODE_SCORES.iter().filter(|(_, _, normalize)| *normalize == Normalize::Reversed);
        let base: i64 = reversed.map(|(plugin, _, _)| MAX_NODE_SCORE * profile.weights.get(*plugin)).sum();
        let mut totals: Vec<i64> = feasible.iter().map(|node| base + i64::from(self.weighted_scores[*node])).collect();
        for ((plugin, _, normalize), raw) in NODE_SCORES.iter().zip(&self.raw_scores) {
            let weight = profile.weights.get(*plugin);
            let highest = if raw.is_empty() { 0 } else { feasible.iter().map(|node| raw[*node]).max().unwrap_or(0) };
            if highest != 0 {
                let weight = if *normalize == Normalize::Reversed { -weight } else { weight };
                for (total, node) in totals.iter_mut().zip(feasible) {
                    *total += MAX_NODE_SCORE * i64::from(raw[*node]) / i64::from(highest) * weight;
                }
            }
        }
        totals
    }

    fn update(&mut self, profile: &Profile, signature: &Signature, cache: &Cache) {
        let nodes = cache.nodes();
        let generations = cache.generations();
        grow(&mut self.filter_results, nodes.len(), ABSENT);
        grow(&mut self.inclusion, nodes.len(), NodeInclusion::default());
        grow(&mut self.weighted_scores, nodes.len(), 0);
        for scores in self.raw_scores.iter_mut().filter(|scores| !scores.is_empty()) {
            grow(scores, nodes.len(), 0);
        }
        if self.nodes_generation < generations.nodes {
            let previous = std::mem::replace(&mut self.nodes_generation, generations.nodes);
            let evaluate = |index: NodeIndex| self.evaluate(index, NodeContext::new(profile, signature, &nodes[index]));
            match &signature.node_names {
                Some(names) => names.iter().filter_map(|name| cache.node_index(name)).for_each(evaluate),
                None => cache.changed_since(previous).into_iter().for_each(evaluate),
            }
        }
        let scores = self.raw_scores.iter().chain([&self.weighted_scores]);
        self.bytes = CLASS_OVERHEAD_BYTES
            + size_of_val(&self.filter_results[..])
            + size_of_val(&self.inclusion[..])
            + scores.map(|scores| size_of_val(&scores[..])).sum::<usize>();
    }

    fn evaluate(&mut self, index: NodeIndex, context: Option<NodeContext<'_>>) {
        let Some(context) = context else {
            self.filter_results[index] = ABSENT;
            return;
        };
        self.inclusion[index] = NodeInclusion {
            matches_node_affinity: context.pod.required_node_affinity.matches(context.node),
            tolerates_taints: taints::is_tolerated(&context),
        };
        if let Some(rejection) = context.run_filters_with_nominated_pods() {
            self.filter_results[index] = self.intern(rejection);
            return;
        }
        self.filter_results[index] = FEASIBLE;
        let mut weighted = 0;
        for ((plugin, score, normalize), raw) in NODE_SCORES.iter().zip(&mut self.raw_scores) {
            let weight = context.profile.weights.get(*plugin);
            let score = if weight == 0 { 0 } else { score(&context) };
            if *normalize == Normalize::No {
                weighted += score * weight;
            } else if score != 0 || !raw.is_empty() {
                grow(raw, self.filter_results.len(), 0);
                raw[index] = saturate(score);
            }
        }
        self.weighted_scores[index] = saturate(weighted);
    }

    fn intern(&mut self, rejection: Rejection) -> u32 {
        let index = self.rejections.iter().position(|known| *known == rejection).unwrap_or_else(|| {
            self.rejections.push(rejection);
            self.rejections.len() - 1
        });
        u32::try_from(index).expect("there are few distinct rejections")
    }
}

/// Leaves no spare capacity, so that the length of a vector tells its size.
fn grow<T: Clone>(values: &mut Vec<T>, length: usize, value: T) {
    values.reserve_exact(length - values.len());
    values.resize(length, value);
}

fn saturate(score: i64) -> i32 {
    i32::try_from(score).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::framework::fixtures::decode;

    #[test]
    fn the_least_recently_used_classes_are_evicted_to_stay_within_the_budget() {
        let mut cache = Cache::default();
        let mut classes = EquivalenceCache::default();
        let profile = Profile::default();
        cache.set_node(decode(&json!({"metadata": {"name": "n"}})));
        let signature = |priority| Arc::new(Signature { priority, ..Signature::default() });
        for count in (1..1000).flat_map(|count| [0, count]) {
            classes.with_class((0, &profile), &signature(count), &cache, |_| ());
        }
        assert_eq!(classes.bytes, classes.classes.values().map(|class| class.bytes).sum::<usize>());
        assert!(classes.bytes <= BUDGET_BYTES + BUDGET_BYTES_PER_NODE);
        assert_eq!([0, 1, 999].map(|count| classes.classes.contains_key(&(0, signature(count)))), [true, false, true]);
    }
}
