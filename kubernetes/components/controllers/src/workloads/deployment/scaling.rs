//! Proportional scaling. If a Deployment's replicas change during a rollout or a pause, its ReplicaSets keep their
//! proportions, so that scaling alone does not advance the rollout.

use std::{cmp::Reverse, sync::Arc};

use api_types::apps::{Deployment, DeploymentStrategyType};

use super::{
    annotations,
    limits::{max_surge, replicas},
    progress,
    rollout::{Rollout, Set},
};
use crate::runner::Plan;

/// Whether the Deployment's replicas have changed since its ReplicaSets were last scaled.
pub fn is_scaling_event(rollout: &Rollout) -> bool {
    let active = rollout.sets.iter().filter(|set| set.is_active());
    active.filter_map(|set| annotations::desired_replicas(&set.object)).any(|desired| desired != rollout.replicas())
}

pub fn scale(mut rollout: Rollout) -> Plan {
    rollout.sync_revision();
    scale_sets(&mut rollout);
    if rollout.deployment.spec.paused {
        rollout.clean_up();
    }
    rollout.finish(progress::calculate_status)
}

pub(super) fn scale_sets(rollout: &mut Rollout) {
    let desired = rollout.replicas();
    let active: Vec<_> = (0..rollout.sets.len()).filter(|at| rollout.sets[*at].is_active()).collect();
    if active.len() <= 1 {
        let latest = || rollout.new.or(rollout.sets.len().checked_sub(1));
        if let Some(at) = active.first().copied().or_else(latest) {
            rollout.sets[at].scale(desired, &rollout.deployment);
        }
        return;
    }
    let is_saturated = rollout.new_set().is_some_and(|set| {
        set.replicas() == desired
            && annotations::desired_replicas(&set.object) == Some(desired)
            && set.confirmed_available() == desired
    });
    if is_saturated {
        for at in rollout.old() {
            rollout.sets[at].scale(0, &rollout.deployment);
        }
    } else if rollout.deployment.spec.strategy.type_ == DeploymentStrategyType::RollingUpdate {
        scale_proportionally(&mut rollout.sets, active, &rollout.deployment);
    }
}

/// `sets` are ordered by age, and `active` are the indexes of those with replicas.
fn scale_proportionally(sets: &mut [Set], mut active: Vec<usize>, deployment: &Deployment) {
    let desired = replicas(deployment);
    let allowed = if desired > 0 { desired + max_surge(deployment) } else { 0 };
    let to_add = allowed - active.iter().map(|at| sets[*at].replicas()).sum::<i64>();
    // The largest goes first. Among equals, the newest scales up first and the oldest scales down first.
    if to_add > 0 {
        active.sort_by_key(|at| Reverse((sets[*at].replicas(), *at)));
    } else if to_add < 0 {
        active.sort_by_key(|at| (Reverse(sets[*at].replicas()), *at));
    }
    let mut added = 0;
    let mut sizes = Vec::new();
    for set in active.iter().map(|at| &sets[*at]) {
        let left = to_add - added;
        let proportion = if left == 0 { 0 } else { fraction(set, deployment) };
        let proportion = if to_add > 0 { proportion.min(left) } else { proportion.max(left) };
        sizes.push(set.replicas() + proportion);
        added += proportion;
    }
    if let Some(first) = sizes.first_mut() {
        *first = (*first + to_add - added).max(0);
    }
    for (at, size) in active.into_iter().zip(sizes) {
        let set = &mut sets[at];
        if !set.scale(size, deployment) && !annotations::has_replicas(&set.object, deployment) {
            annotations::set_replicas(Arc::make_mut(&mut set.object), deployment);
        }
    }
}

/// By how many replicas this ReplicaSet changes if it keeps its proportion.
fn fraction(set: &Set, deployment: &Deployment) -> i64 {
    let desired = replicas(deployment);
    if desired == 0 {
        return -set.replicas();
    }
    let before = annotations::max_replicas(&set.object).filter(|max| *max != 0);
    let before = before.unwrap_or(deployment.status.replicas.into());
    if before == 0 {
        return 0;
    }
    let size = (set.replicas() * (desired + max_surge(deployment))) as f64 / before as f64;
    size.round() as i64 - set.replicas()
}
