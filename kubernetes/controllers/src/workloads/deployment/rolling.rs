//! The RollingUpdate strategy.

use super::{
    limits::max_unavailable,
    progress,
    rollout::{Rollout, Set},
};
use crate::runner::{Plan, View};

/// One sync either scales the new ReplicaSet up or old ones down. Their status updates trigger the next one.
pub fn roll_out(mut rollout: Rollout, view: &View) -> Plan {
    if !rollout.ensure_new_set(view) {
        return rollout.finish(|rollout| rollout.status.clone());
    }
    let is_scaled = reconcile_new_set(&mut rollout) || reconcile_old_sets(&mut rollout);
    if !is_scaled && progress::is_complete(&rollout.deployment, &rollout.deployment.status) {
        rollout.clean_up();
    }
    rollout.finish(progress::rollout_status)
}

fn reconcile_new_set(rollout: &mut Rollout) -> bool {
    let Some(new) = rollout.new else { return false };
    let (current, desired) = (rollout.sets[new].replicas(), rollout.replicas());
    let next = if current > desired { desired } else { rollout.new_set_replicas(current) };
    rollout.sets[new].scale(next, &rollout.deployment)
}

fn reconcile_old_sets(rollout: &mut Rollout) -> bool {
    let old: Vec<_> = rollout.old().into_iter().filter(|at| rollout.sets[*at].is_active()).collect();
    let Some(new) = rollout.new_set().filter(|_| !old.is_empty()) else { return false };
    let min_available = rollout.replicas() - max_unavailable(&rollout.deployment);
    // New pods that are not available yet must not replace available old ones.
    let new_unavailable = new.replicas() - new.available();
    let max_scaled_down = rollout.sets.iter().map(Set::replicas).sum::<i64>() - min_available - new_unavailable;
    if max_scaled_down <= 0 {
        return false;
    }
    let available = new.available() + old.iter().map(|at| rollout.sets[*at].available()).sum::<i64>();

    // Unhealthy replicas go first, since removing them does not reduce availability.
    let mut is_scaled = false;
    let mut left = max_scaled_down;
    for at in &old {
        let set = &mut rollout.sets[*at];
        let unhealthy = (set.replicas() - set.available()).clamp(0, left);
        is_scaled |= set.scale(set.replicas() - unhealthy, &rollout.deployment);
        left -= unhealthy;
    }
    let mut spare = (available - min_available).max(0);
    for at in &old {
        let set = &mut rollout.sets[*at];
        let fewer = set.replicas().min(spare);
        is_scaled |= set.scale(set.replicas() - fewer, &rollout.deployment);
        spare -= fewer;
    }
    is_scaled
}
