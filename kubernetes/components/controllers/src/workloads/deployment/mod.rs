//! The Deployment controller (`pkg/controller/deployment/`). A rollout scales one ReplicaSet up while the older ones
//! scale down. Old ReplicaSets stay, empty, as revisions to roll back to.
//!
//! | file | job |
//! |---|---|
//! | `rollout.rs` | the ReplicaSets of one sync, and the writes for their changes |
//! | `rolling.rs`, `recreate.rs` | the two strategies |
//! | `scaling.rs` | proportional scaling during a rollout or a pause |
//! | `progress.rs` | status, conditions and the progress deadline |
//! | `annotations.rs` | the revision and replica annotations of ReplicaSets |
//! | `limits.rs` | replicas, `maxSurge` and `maxUnavailable` as numbers |
//! | `rollback.rs` | the deprecated rollback annotation |

mod annotations;
mod limits;
mod progress;
mod recreate;
mod rollback;
mod rolling;
mod rollout;
mod scaling;

use api_client::Key;
use api_types::{
    ApiObject,
    apps::{Deployment, DeploymentStrategyType, ReplicaSet},
};
use time::OffsetDateTime;

use crate::{
    objects::controller_ref::{self, Claimed, ControllerRefManager, Owner},
    runner::{Controller, Event, Plan, Planned, Stop, View, Watch, Write},
};
use rollout::Rollout;

pub struct Deployments;

#[derive(Debug, thiserror::Error)]
#[error("unexpected deployment strategy type: {0}")]
struct UnknownStrategy(DeploymentStrategyType);

impl Controller for Deployments {
    fn watches(&self) -> Vec<Watch> {
        vec![
            Watch::each::<Deployment>(),
            controller_ref::watch::<ReplicaSet, Deployment>(),
            Watch::new(|delta, view| recreate::waiting_deployment(delta, view).into_iter().collect()),
        ]
    }

    fn batches_updates(&self) -> bool {
        true
    }

    fn plan(&self, key: &Key, view: &View, now: OffsetDateTime) -> Planned {
        let Some(deployment) = view.by_key::<Deployment>(key) else { return Ok(Plan::none()) };
        if deployment.selects_everything() {
            return Ok(reject_empty_selector(&deployment));
        }
        let sets = match ControllerRefManager::new(&*deployment).claim(view, |_| true)? {
            Claimed::Objects(sets) => sets,
            Claimed::Pending(plan) => return Ok(plan),
        };

        let mut rollout = Rollout::new(deployment.clone(), sets, now);
        if deployment.is_deleted() {
            rollout.sync_revision();
            return Ok(rollout.finish(progress::calculate_status));
        }
        progress::check_paused_conditions(&mut rollout);
        if deployment.spec.paused {
            return Ok(scaling::scale(rollout));
        }
        if let Some(revision) = rollback::requested_revision(&deployment) {
            return Ok(rollback::roll_back(&rollout, revision));
        }
        rollout.sync_revision();
        if scaling::is_scaling_event(&rollout) {
            return Ok(scaling::scale(rollout));
        }
        match &deployment.spec.strategy.type_ {
            DeploymentStrategyType::Recreate => Ok(recreate::roll_out(rollout, view)),
            DeploymentStrategyType::RollingUpdate => Ok(rolling::roll_out(rollout, view)),
            other => Err(Stop::retry(UnknownStrategy(other.clone()))),
        }
    }
}

fn reject_empty_selector(deployment: &Deployment) -> Plan {
    let message = "This deployment is selecting all pods. A non-empty selector is required.";
    let mut plan = Plan { events: vec![Event::warning(deployment, "SelectingAll", message)], ..Plan::default() };
    if deployment.status.observed_generation != deployment.metadata.generation {
        let mut observed = deployment.clone();
        observed.status.observed_generation = deployment.metadata.generation;
        plan.write(Write::update_status(observed));
    }
    plan
}
