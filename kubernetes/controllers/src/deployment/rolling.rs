//! How a new ReplicaSet takes over from the old ones.

use api_client::resource::{PODS, REPLICA_SETS};
use schema::{Object, ObjectExt};

use super::{annotations, progress, rollout::Rollout};
use crate::{
    Plan, View, Write, by_controller, pods,
    share::{Round, replicas, share},
};

/// How many pods there may be beyond the wanted ones, and how many of those may be missing. Not both are 0: a rollout
/// must be able to go on.
fn bounds(deployment: &Object) -> (i64, i64) {
    if deployment.text("/spec/strategy/type") != "RollingUpdate" {
        return (0, 0);
    }
    let wanted = replicas(deployment);
    let surge = share(deployment, "/spec/strategy/rollingUpdate/maxSurge", wanted, Round::Up);
    let unavailable = share(deployment, "/spec/strategy/rollingUpdate/maxUnavailable", wanted, Round::Down);
    (surge, if surge == 0 && unavailable == 0 { 1 } else { unavailable })
}

pub fn max_surge(deployment: &Object) -> i64 {
    bounds(deployment).0
}

pub fn max_unavailable(deployment: &Object) -> i64 {
    bounds(deployment).1.min(replicas(deployment))
}

/// The size that the current ReplicaSet may have, of `size` now.
pub fn size_of_new(rollout: &Rollout, size: i64) -> i64 {
    let wanted = rollout.replicas();
    if rollout.deployment.text("/spec/strategy/type") == "Recreate" {
        return wanted;
    }
    let all: i64 = rollout.sets.iter().map(|set| set.replicas()).sum();
    let room = wanted + max_surge(&rollout.deployment) - all;
    if room <= 0 { size } else { size + room.min(wanted - size) }
}

/// Each plan either grows the new one or shrinks old ones; the pods' changes bring up the next.
pub fn roll(mut rollout: Rollout, view: &dyn View) -> Plan {
    if !rollout.make_current(view) {
        return rollout.finish(|rollout| rollout.status.clone());
    }
    let is_scaled = grow(&mut rollout) || shrink(&mut rollout);
    if !is_scaled && progress::is_complete(&rollout.deployment, &rollout.deployment["status"]) {
        forget_old(&mut rollout);
    }
    rollout.finish(progress::track)
}

fn grow(rollout: &mut Rollout) -> bool {
    let Some(current) = rollout.current else { return false };
    let (size, wanted) = (rollout.sets[current].replicas(), rollout.replicas());
    let next = if size > wanted { wanted } else { size_of_new(rollout, size) };
    let deployment = rollout.deployment.clone();
    rollout.sets[current].scale(next, &deployment)
}

fn shrink(rollout: &mut Rollout) -> bool {
    let deployment = rollout.deployment.clone();
    let old: Vec<_> = rollout.old().into_iter().filter(|at| rollout.sets[*at].is_active()).collect();
    let Some(current) = rollout.current().filter(|_| !old.is_empty()) else { return false };
    let min_available = rollout.replicas() - max_unavailable(&deployment);
    // Pods of the new one that are not available yet must not cost available old ones.
    let coming = current.replicas() - current.available();
    let all: i64 = rollout.sets.iter().map(|set| set.replicas()).sum();
    let surplus = all - min_available - coming;
    if surplus <= 0 {
        return false;
    }

    // What does not work goes first: nobody misses it.
    let mut left = surplus;
    for at in &old {
        let set = &mut rollout.sets[*at];
        let broken = (set.replicas() - set.available()).clamp(0, left);
        set.scale(set.replicas() - broken, &deployment);
        left -= broken;
    }
    let available: i64 = rollout
        .sets
        .iter()
        .enumerate()
        .filter(|(at, _)| old.contains(at) || Some(*at) == rollout.current)
        .map(|(_, set)| set.available())
        .sum();
    let mut spare = (available - min_available).max(0);
    let is_any_broken = left < surplus;
    let mut is_any_spared = false;
    for at in &old {
        let set = &mut rollout.sets[*at];
        let fewer = set.replicas().min(spare);
        is_any_spared |= set.scale(set.replicas() - fewer, &deployment);
        spare -= fewer;
    }
    is_any_broken || is_any_spared
}

/// No new pod before all old ones are gone.
pub fn recreate(mut rollout: Rollout, view: &dyn View) -> Plan {
    let deployment = rollout.deployment.clone();
    let mut is_scaled = false;
    for at in rollout.old() {
        is_scaled |= rollout.sets[at].scale(0, &deployment);
    }
    if is_scaled || has_old_pods(&rollout, view) {
        return rollout.finish(progress::track);
    }
    if !rollout.make_current(view) {
        return rollout.finish(|rollout| rollout.status.clone());
    }
    if let Some(current) = rollout.current {
        rollout.sets[current].scale(replicas(&deployment), &deployment);
    }
    if progress::is_complete(&deployment, &deployment["status"]) {
        forget_old(&mut rollout);
    }
    rollout.finish(progress::track)
}

fn has_old_pods(rollout: &Rollout, view: &dyn View) -> bool {
    rollout.old().into_iter().map(|at| &rollout.sets[at].is).any(|set| {
        set.int("/status/replicas").unwrap_or(0) > 0
            || view.find(&PODS, by_controller, set.uid()).iter().any(|pod| !pods::is_finished(pod))
    })
}

/// Old revisions beyond the limit go, unless they still have pods.
pub fn forget_old(rollout: &mut Rollout) {
    let limit = rollout.deployment.int("/spec/revisionHistoryLimit").filter(|limit| *limit != i64::from(i32::MAX));
    let Some(limit) = limit else { return };
    let mut old: Vec<_> = rollout.old().into_iter().filter(|at| !rollout.sets[*at].is.is_deleted()).collect();
    old.sort_by_key(|at| annotations::revision(&rollout.sets[*at].is));
    let surplus = old.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
    for at in old.into_iter().take(surplus) {
        let set = &rollout.sets[at].is;
        let is_seen = set.int("/metadata/generation") <= set.int("/status/observedGeneration");
        if is_seen && replicas(set) == 0 && set.int("/status/replicas").unwrap_or(0) == 0 {
            rollout.obsolete.push(Write::delete(&REPLICA_SETS, set));
        }
    }
}
