//! The replica counts that a Deployment's spec allows. They are 64-bit, because sums of 32-bit fields can overflow.

use api_types::apps::{Deployment, DeploymentStrategyType};

use crate::objects::int_or_percent::{Round, scaled_value};

pub fn replicas(deployment: &Deployment) -> i64 {
    deployment.spec.replicas.unwrap_or(1).into()
}

pub fn max_surge(deployment: &Deployment) -> i64 {
    resolve_fenceposts(deployment).0
}

pub fn max_unavailable(deployment: &Deployment) -> i64 {
    resolve_fenceposts(deployment).1.min(replicas(deployment))
}

/// `maxSurge` and `maxUnavailable`. If both round to 0, one pod may be unavailable, so that the rollout can proceed.
fn resolve_fenceposts(deployment: &Deployment) -> (i64, i64) {
    if deployment.spec.strategy.type_ != DeploymentStrategyType::RollingUpdate {
        return (0, 0);
    }
    let rolling = deployment.spec.strategy.rolling_update.as_deref();
    let desired = deployment.spec.replicas.unwrap_or(1);
    let surge = scaled_value(rolling.and_then(|rolling| rolling.max_surge.as_ref()), desired, Round::Up);
    let unavailable = scaled_value(rolling.and_then(|rolling| rolling.max_unavailable.as_ref()), desired, Round::Down);
    (surge.into(), if surge == 0 && unavailable == 0 { 1 } else { unavailable.into() })
}

/// A count as a 32-bit API field.
pub fn field(count: i64) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}
