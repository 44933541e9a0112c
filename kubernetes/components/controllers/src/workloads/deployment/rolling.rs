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
    let current = rollout.sets[new].replicas();
    let desired = rollout.replicas();
    let next = if current > desired { desired } else { rollout.new_set_replicas(current) };
    rollout.sets[new].scale(next, &rollout.deployment)
}

fn reconcile_old_sets(rollout: &mut Rollout) -> bool {
    let old: Vec<_> = rollout.old().into_iter().filter(|at| rollout.sets[*at].is_active()).collect();
    let Some(new) = rollout.new_set().filter(|_| !old.is_empty()) else { return false };
    let min_available = rollout.replicas() - max_unavailable(&rollout.deployment);
    // New pods that are not available yet must not replace available old ones.
    let new_unavailable = new.replicas() - new.confirmed_available();
    let max_scaled_down = rollout.sets.iter().map(Set::replicas).sum::<i64>() - min_available - new_unavailable;
    if max_scaled_down <= 0 {
        return false;
    }
    let available: i64 = rollout.sets.iter().map(Set::confirmed_available).sum();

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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use api_types::{Json, apps::Deployment};
    use serde_json::{Value, json};
    use time::OffsetDateTime;

    use super::*;
    use crate::workloads::deployment::{annotations, scaling};

    fn template(image: &str) -> Value {
        json!({"spec": {"containers": [{"image": image}]}})
    }

    /// A ReplicaSet of generation 5.
    fn replica_set(image: &str, replicas: i64, available: i64, observed_generation: i64) -> Value {
        json!({
            "metadata": {"name": image, "generation": 5},
            "spec": {"replicas": replicas, "template": template(image)},
            "status": {"availableReplicas": available, "observedGeneration": observed_generation},
        })
    }

    /// Of a Deployment of the image `a` that needs 3 available pods.
    fn rollout(sets: &[Value]) -> Rollout {
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 2, "maxUnavailable": 0}});
        let deployment = json!({"spec": {"replicas": 3, "strategy": strategy, "template": template("a")}});
        let deployment = Arc::new(Deployment::from_json(&deployment).unwrap());
        let sets = sets.iter().map(|set| Arc::new(Json::from_json(set).unwrap())).collect();
        Rollout::new(deployment, sets, OffsetDateTime::UNIX_EPOCH)
    }

    fn replicas(rollout: &Rollout) -> Vec<i64> {
        rollout.sets.iter().map(Set::replicas).collect()
    }

    /// The replicas of the ReplicaSets after one step.
    fn scaled_down(sets: &[Value]) -> Vec<i64> {
        let mut rollout = rollout(sets);
        reconcile_old_sets(&mut rollout);
        replicas(&rollout)
    }

    #[test]
    fn a_rollback_does_not_rely_on_the_status_for_an_earlier_spec() {
        assert_eq!(scaled_down(&[replica_set("a", 1, 1, 4), replica_set("b", 3, 3, 5)]), [1, 3]);
        assert_eq!(scaled_down(&[replica_set("a", 1, 1, 5), replica_set("b", 3, 3, 5)]), [1, 2]);
    }

    #[test]
    fn a_paused_rollback_does_not_rely_on_the_status_for_an_earlier_spec() {
        let scaled = |observed_generation: i64| {
            let mut rollout = rollout(&[replica_set("a", 3, 3, observed_generation), replica_set("b", 2, 2, 5)]);
            annotations::set_replicas(Arc::make_mut(&mut rollout.sets[0].object), &rollout.deployment);
            scaling::scale_sets(&mut rollout);
            replicas(&rollout)
        };
        assert_eq!(scaled(4), [3, 2]);
        assert_eq!(scaled(5), [3, 0]);
    }

    #[test]
    fn a_status_for_other_min_ready_seconds_is_not_relied_on() {
        let mut rollout = rollout(&[replica_set("a", 1, 1, 5), replica_set("b", 3, 3, 5)]);
        Arc::make_mut(&mut rollout.deployment).spec.min_ready_seconds = 60;
        rollout.sync_revision();
        reconcile_old_sets(&mut rollout);
        assert_eq!(replicas(&rollout), [1, 3]);
    }

    #[test]
    fn pods_that_are_about_to_be_deleted_do_not_count_as_available() {
        assert_eq!(scaled_down(&[replica_set("a", 2, 2, 5), replica_set("b", 2, 3, 5)]), [2, 1]);
    }
}
