//! The scheduling cycle: filters the nodes for a pod, scores the feasible ones, and tries preemption if there is none.

use std::collections::BTreeSet;

use crate::{
    cache::Cache,
    framework::{FitError, NodeIndex, Plugin, PodInfo, Profile},
    plugins::{self, ClaimOutcome, ClaimsRejected, Cycle, EquivalenceCache, Filters, PodClaims},
    preemption::{self, Candidate, DryRuns},
};

/// From this many feasible nodes on, ties are broken pseudo-randomly, as kube-scheduler breaks them. Otherwise the node
/// that follows a run of worse ones would win again and again until its score falls, and start a burst's pods alone.
const RANDOM_TIES_FROM: usize = 32;

/// The state that is kept from one scheduling cycle to the next.
#[derive(Default)]
pub struct Algorithm {
    equivalence_cache: EquivalenceCache,
    dry_runs: DryRuns,
    /// Where the search for feasible nodes starts. It moves on, so that nodes with equal scores take turns.
    next_start_index: NodeIndex,
    /// The number of pods that have been placed.
    turn: u64,
}

/// The feasible nodes and their total scores, in the same order. There is at least one.
pub struct ScoredNodes {
    pub nodes: Vec<NodeIndex>,
    pub scores: Vec<i64>,
}

impl ScoredNodes {
    /// A node with the highest score. The choice depends on `turn` alone, so that a simulation can be repeated.
    fn best(&self, turn: u64) -> NodeIndex {
        let highest = self.scores.iter().copied().max().expect("a node is feasible");
        let mut tied = self.nodes.iter().zip(&self.scores).filter(|(_, score)| **score == highest);
        // Multiples of the golden ratio, as fractions of 2^32, cover the range evenly.
        let fraction = if self.nodes.len() < RANDOM_TIES_FROM { 0 } else { turn.wrapping_mul(0x9e37_79b9) as u32 };
        let chosen = (u64::from(fraction) * tied.clone().count() as u64) >> 32;
        *tied.nth(chosen as usize).expect("it is below their number").0
    }
}

/// No node is feasible.
#[derive(Debug)]
pub struct Unschedulable {
    pub error: Box<FitError>,
    pub nomination: Nomination,
    pub claims: ClaimOutcome,
}

/// What becomes of an unschedulable pod's `nominatedNodeName`.
#[derive(Debug)]
pub enum Nomination {
    Keep,
    Clear,
    /// The victims are to be preempted, and the pod is nominated for their node.
    Preempt(Candidate),
}

impl From<FitError> for Unschedulable {
    fn from(error: FitError) -> Self {
        Self { error: error.into(), nomination: Nomination::Clear, claims: ClaimOutcome::Nothing }
    }
}

impl Unschedulable {
    pub fn for_claims(rejected: ClaimsRejected, cache: &Cache) -> Self {
        let error = rejected.fit_error(cache);
        Self { claims: rejected.outcome, ..error.into() }
    }
}

impl Algorithm {
    /// Returns the feasible node with the highest score. `profile` comes with its index among the profiles.
    pub fn schedule_pod(
        &mut self,
        pod: &PodInfo,
        profile: (usize, &Profile),
        cache: &Cache,
    ) -> Result<NodeIndex, Unschedulable> {
        let best = self.find_and_score_nodes(pod, profile, cache)?.best(self.turn);
        self.turn += 1;
        Ok(best)
    }

    /// If the pod's nominated node is feasible, it is the only result. A single result is not scored and gets zero.
    pub fn find_and_score_nodes(
        &mut self,
        pod: &PodInfo,
        (profile_index, profile): (usize, &Profile),
        cache: &Cache,
    ) -> Result<ScoredNodes, Unschedulable> {
        if cache.node_count() == 0 {
            return Err(FitError::new(0).into());
        }
        plugins::check_pod(pod, cache)?;
        let Self { equivalence_cache, dry_runs, next_start_index, .. } = self;
        let claims =
            PodClaims::new(pod, profile, cache).map_err(|rejected| Unschedulable::for_claims(rejected, cache))?;
        let result = equivalence_cache.with_class((profile_index, profile), &pod.signature, cache, |class| {
            let cycle = Cycle { profile, pod, cache, class, claims: claims.as_ref() };
            let filters = Filters::new(cycle);
            if let Some(node) = filters.nominated_node.filter(|node| filters.filter_without(*node, &[]).is_none()) {
                return Ok(ScoredNodes { nodes: vec![node], scores: vec![0] });
            }
            let start = *next_start_index % cache.nodes().len();
            let to_find = profile.feasible_nodes_to_find(cache.node_count());
            let nodes = find_feasible_nodes(&filters, start, to_find);
            *next_start_index = nodes.get(to_find - 1).unwrap_or(&start) + 1;
            let scores = match nodes.len() {
                0 => return Err(run_post_filter(&filters, start, (dry_runs, profile_index))),
                1 => vec![0],
                _ => plugins::score_nodes(cycle, &nodes),
            };
            Ok(ScoredNodes { nodes, scores })
        });
        match claims.as_ref().and_then(PodClaims::failure) {
            Some(rejected) => Err(Unschedulable::for_claims(rejected, cache)),
            None => result,
        }
    }
}

/// Returns up to `to_find` feasible nodes, in the order of their indexes from `start` on.
fn find_feasible_nodes(filters: &Filters<'_>, start: NodeIndex, to_find: usize) -> Vec<NodeIndex> {
    let Cycle { cache, class, .. } = filters.cycle;
    let mut nodes = Vec::with_capacity(cache.nodes().len());
    class.find_feasible(start..cache.nodes().len(), &mut nodes);
    class.find_feasible(0..start, &mut nodes);
    if nodes.len() <= to_find {
        filters.retain_feasible(&mut nodes);
        return nodes;
    }
    let mut feasible = Vec::new();
    for chunk in nodes.chunks(to_find) {
        let mut chunk = chunk.to_vec();
        filters.retain_feasible(&mut chunk);
        feasible.append(&mut chunk);
        if feasible.len() >= to_find {
            break;
        }
    }
    feasible.truncate(to_find);
    feasible
}

/// Returns why each node is infeasible, and the nodes on which preemption may help.
fn diagnose(filters: &Filters<'_>) -> (FitError, Vec<NodeIndex>) {
    let Cycle { cache, class, .. } = filters.cycle;
    let mut error = FitError::new(cache.node_count());
    let mut resolvable = Vec::new();
    let mut by_class = vec![0; class.rejections().len()];
    // The nodes that the pod's node affinity does not name. Upstream's message for them also has the plugin that
    // rejected the nominated node.
    let mut unnamed = cache.node_count();
    let mut of_unnamed = BTreeSet::from([Plugin::NodeAffinity.name()]);
    for node in 0..cache.nodes().len() {
        let is_unresolvable = if Some(node) == filters.nominated_node {
            let Some(rejection) = filters.filter_without(node, &[]) else { continue };
            of_unnamed.insert(rejection.plugin.name());
            error.add_rejection(&rejection, 1);
            rejection.is_unresolvable
        } else if let Some(index) = class.rejection_index(node) {
            by_class[index] += 1;
            class.rejections()[index].is_unresolvable
        } else if class.is_feasible(node)
            && let Some(rejection) = filters.filter_cycle(node)
        {
            error.add_rejection(&rejection, 1);
            rejection.is_unresolvable
        } else {
            continue;
        };
        unnamed -= 1;
        if !is_unresolvable {
            resolvable.push(node);
        }
    }
    for (rejection, nodes) in class.rejections().iter().zip(by_class).filter(|(_, nodes)| *nodes > 0) {
        error.add_rejection(rejection, nodes);
    }
    if unnamed > 0 {
        error.unschedulable_plugins.insert(Plugin::NodeAffinity);
        error.add_reason(
            &format!("node(s) didn't satisfy plugin(s) [{}]", Vec::from_iter(of_unnamed).join(" ")),
            unnamed,
        );
    }
    (error, resolvable)
}

fn run_post_filter(filters: &Filters<'_>, offset: usize, dry_runs: (&mut DryRuns, usize)) -> Unschedulable {
    let (mut error, resolvable) = diagnose(filters);
    // DynamicResources runs before preemption, and its message comes first.
    let (to_release, of_claims) = match filters.cycle.claims {
        Some(claims) => (claims.to_release(), "still not schedulable"),
        None => (Vec::new(), ""),
    };
    if !to_release.is_empty() {
        error.post_filter_message = "deallocation of ResourceClaim started".into();
        return Unschedulable { claims: ClaimOutcome::Release(to_release), ..error.into() };
    }
    let eligibility = preemption::check_eligibility(filters, &resolvable);
    let mut nomination = if eligibility.is_ok() { Nomination::Clear } else { Nomination::Keep };
    if filters.cycle.profile.is_enabled(Plugin::DefaultPreemption) {
        let outcome =
            match eligibility.and_then(|()| preemption::find_candidate(filters, &resolvable, offset, dry_runs)) {
                Ok(candidate) => {
                    let node = &filters.cycle.cache.nodes()[candidate.node].name;
                    let count = candidate.victims.len();
                    nomination = Nomination::Preempt(candidate);
                    format!("found a potential placement for pod on node {node}, preempting {count} victims")
                }
                Err(reason) => reason.to_string(),
            };
        let separator = if of_claims.is_empty() { "" } else { ", " };
        error.post_filter_message = format!("{of_claims}{separator}preemption: {outcome}").into();
        if matches!(nomination, Nomination::Clear) {
            // The pod is also retried when a node becomes a candidate.
            error.unschedulable_plugins.insert(Plugin::DefaultPreemption);
        }
    } else {
        error.post_filter_message = of_claims.into();
    }
    Unschedulable { nomination, ..error.into() }
}

#[cfg(test)]
mod recorded;
#[cfg(test)]
mod tests;
