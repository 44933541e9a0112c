//! The Recreate strategy: no new pod starts before all old ones have terminated.

use api_client::{Delta, Key};
use api_types::{
    ApiObject, BuiltIn,
    apps::{Deployment, DeploymentStrategyType, ReplicaSet},
    core::Pod,
};

use super::{progress, rollout::Rollout};
use crate::{
    objects::pods::terminating_by_controller,
    runner::{Plan, View},
};

pub fn roll_out(mut rollout: Rollout, view: &View) -> Plan {
    let mut is_scaled = false;
    for at in rollout.old() {
        is_scaled |= rollout.sets[at].scale(0, &rollout.deployment);
    }
    if is_scaled || old_pods_running(&rollout, view) {
        return rollout.finish(progress::rollout_status);
    }
    if !rollout.ensure_new_set(view) {
        return rollout.finish(|rollout| rollout.status.clone());
    }
    if let Some(new) = rollout.new {
        let desired = rollout.replicas();
        rollout.sets[new].scale(desired, &rollout.deployment);
    }
    if progress::is_complete(&rollout.deployment, &rollout.deployment.status) {
        rollout.clean_up();
    }
    rollout.finish(progress::rollout_status)
}

fn old_pods_running(rollout: &Rollout, view: &View) -> bool {
    let mut old = rollout.old().into_iter().map(|at| &rollout.sets[at].object);
    // The end of each old pod causes a sync, so the pods are listed only once none is terminating.
    old.any(|set| {
        set.status.replicas > 0
            || view.count_by_index(terminating_by_controller, &format!("{}/{}", set.namespace(), set.uid())) > 0
            || view.controlled_by::<Pod>(set.namespace(), set.uid()).iter().any(|pod| !pod.is_terminal())
    })
}

/// The Deployment that may be waiting for this pod, if the pod has terminated or is gone.
pub fn waiting_deployment(delta: &Delta<Pod>, view: &View) -> Option<Key> {
    let pod = delta.object();
    if delta.new.is_some() && !pod.is_terminal() {
        return None;
    }
    let owner = pod.controller().filter(|owner| owner.kind == ReplicaSet::KIND)?;
    let set = view.get::<ReplicaSet>(pod.namespace(), &owner.name)?;
    let owner = set.controller().filter(|owner| owner.kind == Deployment::KIND)?;
    let deployment = view.get::<Deployment>(pod.namespace(), &owner.name)?;
    (deployment.spec.strategy.type_ == DeploymentStrategyType::Recreate).then(|| Key::from_object(&*deployment))
}
