//! Preemption: finds lower-priority pods whose removal makes a node feasible (`plugins/defaultpreemption`).

use std::{cmp::Reverse, sync::Arc};

use api_types::{
    ApiObject, Condition,
    core::{PodConditionType, PreemptionPolicy},
};

use crate::{
    cache::DisruptionBudget,
    framework::{FitError, NodeIndex, Plugin, PodInfo, Rejection},
    plugins::{Cycle, Filters},
};

/// The reason of a victim's `DisruptionTarget` condition.
pub const PREEMPTION_BY_SCHEDULER: &str = "PreemptionByScheduler";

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
pub fn check_eligibility(Cycle { pod, cache, .. }: Cycle<'_>, resolvable: &[NodeIndex]) -> Result<(), PreemptionError> {
    if pod.object.spec.preemption_policy == Some(PreemptionPolicy::Never) {
        return Err(PreemptionError::PolicyNever);
    }
    if let Some(node) = cache.node_index(pod.nominated_node_name())
        && resolvable.contains(&node)
        && cache.nodes()[node].pods.iter().any(|other| other.priority() < pod.priority() && is_being_preempted(other))
    {
        return Err(PreemptionError::VictimsTerminating);
    }
    Ok(())
}

fn is_being_preempted(pod: &PodInfo) -> bool {
    let condition = pod.object.status.conditions.find(PodConditionType::DisruptionTarget);
    pod.is_terminating() && condition.is_some_and(|target| target.is_true() && target.reason == PREEMPTION_BY_SCHEDULER)
}

/// Finds the candidate with the lowest cost. The search starts at `offset` in `resolvable`, and wraps around.
pub fn find_candidate(
    filters: &Filters<'_>,
    resolvable: &[NodeIndex],
    offset: usize,
) -> Result<Candidate, PreemptionError> {
    let Cycle { profile, cache, .. } = filters.cycle;
    let (percentage, absolute) = profile.preemption_candidates;
    let candidates_to_find = (resolvable.len() * percentage / 100).max(absolute);
    let (last, first) = resolvable.split_at(offset.checked_rem(resolvable.len()).unwrap_or(0));
    let budgets: Vec<_> = cache.disruption_budgets.values().collect();
    let mut error = FitError::new(cache.node_count());
    let mut candidates = Vec::new();
    for node in first.iter().chain(last) {
        match select_victims_on_node(filters, &budgets, *node) {
            Ok(candidate) => candidates.push(candidate),
            Err(rejection) => error.add_rejection(&rejection),
        }
        if candidates.len() >= candidates_to_find && candidates.iter().any(|found| found.budget_violations == 0) {
            break;
        }
    }
    candidates.into_iter().min_by_key(Candidate::cost).ok_or_else(|| {
        error.add_reason("Preemption is not helpful for scheduling", cache.node_count() - resolvable.len());
        PreemptionError::NoCandidate(error)
    })
}

impl Candidate {
    /// The criteria of upstream's `pickOneNodeForPreemption`: budget violations, the highest victim priority, the sum
    /// of the priorities, the number of victims, and the start time of the most important victims, where later is
    /// better.
    fn cost(&self) -> (usize, i32, i64, usize, Reverse<i64>) {
        let highest = self.victims.first().map_or(i32::MIN, |pod| pod.priority());
        // The offset makes each term positive, so that more victims with negative priorities do not cost less.
        let sum = self.victims.iter().map(|pod| i64::from(pod.priority()) - i64::from(i32::MIN)).sum();
        let earliest = self.victims.first().map_or(i64::MAX, |pod| start_time(pod));
        (self.budget_violations, highest, sum, self.victims.len(), Reverse(earliest))
    }
}

fn select_victims_on_node(
    filters: &Filters<'_>,
    budgets: &[&DisruptionBudget],
    node: NodeIndex,
) -> Result<Candidate, Rejection> {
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

    let mut allowed: Vec<i32> = budgets.iter().map(|budget| budget.object.status.disruptions_allowed).collect();
    let mut violates_budget = |pod: &PodInfo| {
        let mut violates = false;
        for (_, allowed) in budgets.iter().zip(&mut allowed).filter(|(budget, _)| protects(budget, pod)) {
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

/// A pod in `disruptedPods` has already been subtracted from the budget.
fn protects(budget: &DisruptionBudget, pod: &PodInfo) -> bool {
    budget.object.metadata.namespace == *pod.namespace()
        && !pod.labels().is_empty()
        && !budget.selector.is_everything()
        && pod.labels().matches(&budget.selector)
        && !budget.object.status.disrupted_pods.contains_key(pod.object.name())
}

/// Orders pods from the most to the least important (upstream's `MoreImportantPod`).
fn importance(pod: &PodInfo) -> (Reverse<i32>, i64) {
    (Reverse(pod.priority()), start_time(pod))
}

/// A pod that has not started counts as the latest.
fn start_time(pod: &PodInfo) -> i64 {
    pod.object.status.start_time.map_or(i64::MAX, |time| time.datetime().unix_timestamp())
}
