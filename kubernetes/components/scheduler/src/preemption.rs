//! Preemption: finds lower-priority pods whose removal makes a node feasible (`plugins/defaultpreemption`).

use std::{cmp::Reverse, collections::HashMap, sync::Arc};

use api_types::{
    ApiObject, Condition,
    core::{PodConditionType, PreemptionPolicy},
};

use crate::{
    framework::{FitError, NodeIndex, Plugin, PodInfo, Rejection, Signature},
    plugins::{Cycle, Filters},
};

/// The reason of a victim's `DisruptionTarget` condition.
pub const PREEMPTION_BY_SCHEDULER: &str = "PreemptionByScheduler";

/// Dry runs are kept for this many signatures, with 64 bytes for each node.
const SIGNATURES_MAX: usize = 8;

/// The result of [`Candidate::cost`]. Less is better.
type Cost = (usize, i32, i64, usize, Reverse<i64>);
/// The generation of a node, and the cost of preemption there or the reason why it does not help.
type DryRun = (u64, Result<Cost, Rejection>);

/// The dry runs of recent preemptors. The next one with the same signature repeats only those on changed nodes.
#[derive(Default)]
pub struct DryRuns {
    /// By profile index and signature, the most recently used last.
    tables: Vec<((usize, Arc<Signature>), Vec<Option<DryRun>>)>,
    budgets_generation: u64,
}

impl DryRuns {
    fn table(&mut self, profile_index: usize, Cycle { pod, cache, .. }: Cycle<'_>) -> &mut Vec<Option<DryRun>> {
        let generation = cache.disruption_budgets.generation();
        if std::mem::replace(&mut self.budgets_generation, generation) != generation {
            self.tables.clear();
        }
        let key = (profile_index, pod.signature.clone());
        let table = self.tables.iter().position(|(own, _)| *own == key).map(|at| self.tables.remove(at).1);
        if self.tables.len() == SIGNATURES_MAX {
            self.tables.remove(0);
        }
        self.tables.push((key, table.unwrap_or_default()));
        &mut self.tables.last_mut().expect("a table was just pushed").1
    }
}

/// A node, and the pods that must leave it.
#[derive(Debug)]
pub struct Candidate {
    pub node: NodeIndex,
    /// The victims, most important first.
    pub victims: Vec<Arc<PodInfo>>,
    /// The number of victims whose eviction violates a PodDisruptionBudget.
    budget_violations: usize,
}

#[derive(Debug, thiserror::Error)]
pub enum PreemptionError {
    #[error("not eligible due to preemptionPolicy=Never.")]
    PolicyNever,
    #[error("not eligible due to a terminating pod on the nominated node.")]
    VictimsTerminating,
    #[error(transparent)]
    NoCandidate(FitError),
}

/// Upstream's `PodEligibleToPreemptOthers`. `resolvable` has the rejected nodes on which preemption may help.
pub fn check_eligibility(filters: &Filters<'_>, resolvable: &[NodeIndex]) -> Result<(), PreemptionError> {
    let Cycle { pod, cache, .. } = filters.cycle;
    if pod.object.spec.preemption_policy == Some(PreemptionPolicy::Never) {
        return Err(PreemptionError::PolicyNever);
    }
    if let Some(node) = filters.nominated_node
        && resolvable.contains(&node)
        && cache.nodes()[node].pods.iter().any(|other| other.priority() < pod.priority() && is_being_preempted(other))
    {
        return Err(PreemptionError::VictimsTerminating);
    }
    Ok(())
}

pub fn is_being_preempted(pod: &PodInfo) -> bool {
    let condition = pod.object.status.conditions.find(PodConditionType::DisruptionTarget);
    pod.is_terminating() && condition.is_some_and(|target| target.is_true() && target.reason == PREEMPTION_BY_SCHEDULER)
}

/// Finds the candidate with the lowest cost. The search starts at `offset` in `resolvable`, and wraps around.
pub fn find_candidate(
    filters: &Filters<'_>,
    resolvable: &[NodeIndex],
    offset: usize,
    (dry_runs, profile_index): (&mut DryRuns, usize),
) -> Result<Candidate, PreemptionError> {
    let Cycle { profile, cache, .. } = filters.cycle;
    let (percentage, absolute) = profile.preemption_candidates;
    let candidates_to_find = (resolvable.len() * percentage / 100).max(absolute);
    let (last, first) = resolvable.split_at(offset.checked_rem(resolvable.len()).unwrap_or(0));
    let mut unshared = Vec::new();
    // The results for a nominated pod differ from those of its signature, because its own place is free for it.
    let is_shared = filters.are_node_local() && filters.nominated_node.is_none();
    let table = if is_shared { dry_runs.table(profile_index, filters.cycle) } else { &mut unshared };
    table.resize(cache.nodes().len(), None);
    let mut best: Option<(Cost, NodeIndex)> = None;
    let mut found = 0;
    for &node in first.iter().chain(last) {
        let generation = cache.nodes()[node].generation;
        table[node].take_if(|(known, _)| *known != generation);
        let dry_run = || (generation, select_victims_on_node(filters, node).map(|candidate| candidate.cost()));
        if let (_, Ok(cost)) = table[node].get_or_insert_with(dry_run) {
            found += 1;
            if best.is_none_or(|(lowest, _)| *cost < lowest) {
                best = Some((*cost, node));
            }
        }
        if found >= candidates_to_find && best.is_some_and(|((budget_violations, ..), _)| budget_violations == 0) {
            break;
        }
    }
    best.and_then(|(_, node)| select_victims_on_node(filters, node).ok()).ok_or_else(|| {
        let mut error = FitError::new(cache.node_count());
        let rejections = resolvable.iter().filter_map(|node| table[*node].as_ref()?.1.as_ref().err());
        rejections.for_each(|rejection| error.add_rejection(rejection, 1));
        error.add_reason("Preemption is not helpful for scheduling", cache.node_count() - resolvable.len());
        PreemptionError::NoCandidate(error)
    })
}

impl Candidate {
    /// The criteria of upstream's `pickOneNodeForPreemption`: budget violations, the highest victim priority, the sum
    /// of the priorities, the number of victims, and the start time of the most important victims, where later is
    /// better.
    fn cost(&self) -> Cost {
        let highest = self.victims.first().map_or(i32::MIN, |pod| pod.priority());
        // The offset makes each term positive, so that more victims with negative priorities do not cost less.
        let sum = self.victims.iter().map(|pod| i64::from(pod.priority()) - i64::from(i32::MIN)).sum();
        let earliest = self.victims.first().map_or(i64::MAX, |pod| start_time(pod));
        (self.budget_violations, highest, sum, self.victims.len(), Reverse(earliest))
    }
}

fn select_victims_on_node(filters: &Filters<'_>, node: NodeIndex) -> Result<Candidate, Rejection> {
    let Cycle { pod, cache, .. } = filters.cycle;
    let no_victims =
        || Rejection::unresolvable(Plugin::DefaultPreemption, "No preemption victims found for incoming pod");
    let mut lower: Vec<_> = cache.nodes()[node].pods.iter().filter(|other| other.priority() < pod.priority()).collect();
    if lower.is_empty() {
        return Err(no_victims());
    }
    lower.sort_by_key(|pod| importance(pod));
    let mut removed: Vec<&PodInfo> = lower.iter().map(|pod| &***pod).collect();
    if let Some(rejection) = filters.filter_without(node, &removed) {
        return Err(rejection);
    }

    let mut allowed = HashMap::new();
    let mut violates_budget = |pod: &PodInfo| {
        let mut violates = false;
        for budget in cache.disruption_budgets.protecting(pod) {
            let allowed =
                allowed.entry((budget.namespace(), budget.name())).or_insert(budget.status.disruptions_allowed);
            *allowed -= 1;
            violates |= *allowed < 0;
        }
        violates
    };
    // As many pods as possible are reprieved, starting with those whose eviction would violate a budget.
    let mut lower: Vec<_> = lower.into_iter().map(|pod| (pod, violates_budget(pod))).collect();
    lower.sort_by_key(|(_, violates)| !violates);
    let mut candidate = Candidate { node, victims: Vec::new(), budget_violations: 0 };
    for (pod, violates) in lower {
        removed.retain(|other| !std::ptr::eq(*other, &**pod));
        if filters.filter_without(node, &removed).is_some() {
            removed.push(pod);
            candidate.victims.push(pod.clone());
            candidate.budget_violations += usize::from(violates);
        }
    }
    if candidate.victims.is_empty() {
        return Err(no_victims());
    }
    candidate.victims.sort_by_key(|pod| importance(pod));
    Ok(candidate)
}

/// Orders pods from the most to the least important (upstream's `MoreImportantPod`).
fn importance(pod: &PodInfo) -> (Reverse<i32>, i64) {
    (Reverse(pod.priority()), start_time(pod))
}

/// A pod that has not started counts as the latest.
fn start_time(pod: &PodInfo) -> i64 {
    pod.object.status.start_time.map_or(i64::MAX, |time| time.datetime().unix_timestamp())
}
