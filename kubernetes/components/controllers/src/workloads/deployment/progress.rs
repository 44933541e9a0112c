//! A Deployment's status: its counts, its conditions, and the progress deadline.

use std::time::Duration;

use api_types::{
    ApiObject, Condition,
    apps::{
        Deployment, DeploymentCondition,
        DeploymentConditionType::{self, Available, Progressing, ReplicaFailure},
        DeploymentStatus, ReplicaSetConditionType, ReplicaSetStatus,
    },
    meta::ConditionStatus,
};
use time::OffsetDateTime;

use super::{
    limits::{self, max_unavailable, replicas},
    rollout::{Rollout, Set},
};
use crate::objects::status::until;

const NEW_REPLICA_SET_AVAILABLE: &str = "NewReplicaSetAvailable";
const TIMED_OUT: &str = "ProgressDeadlineExceeded";
const PAUSED: &str = "DeploymentPaused";

pub fn has_deadline(deployment: &Deployment) -> bool {
    deployment.spec.progress_deadline_seconds.is_some_and(|seconds| seconds != i32::MAX)
}

pub fn progressing(status: &DeploymentStatus) -> Option<&DeploymentCondition> {
    status.conditions.find(Progressing)
}

fn progressing_reason(status: &DeploymentStatus) -> &str {
    progressing(status).map_or("", |condition| &condition.reason)
}

fn new_condition(
    type_: DeploymentConditionType,
    status: ConditionStatus,
    reason: &str,
    message: &str,
    now: OffsetDateTime,
) -> DeploymentCondition {
    DeploymentCondition {
        type_,
        status,
        last_update_time: Some(now.into()),
        last_transition_time: Some(now.into()),
        reason: reason.into(),
        message: message.into(),
        ..DeploymentCondition::default()
    }
}

/// Moves the condition to the end of the list, unless its status and reason are unchanged.
fn replace_condition(status: &mut DeploymentStatus, condition: DeploymentCondition) {
    let existing = status.conditions.find(&condition.type_);
    if existing.is_none_or(|existing| existing.status != condition.status || existing.reason != condition.reason) {
        status.conditions.unset(&condition.type_);
        status.conditions.push(condition);
    }
}

/// Like [`replace_condition`], and keeps the transition time if only the reason changes.
fn set_condition(status: &mut DeploymentStatus, mut condition: DeploymentCondition) {
    if let Some(existing) = status.conditions.find(&condition.type_).filter(|one| one.status == condition.status) {
        condition.last_transition_time = existing.last_transition_time;
    }
    replace_condition(status, condition);
}

pub fn set_progressing(
    status: &mut DeploymentStatus,
    value: ConditionStatus,
    reason: &str,
    message: &str,
    now: OffsetDateTime,
) {
    set_condition(status, new_condition(Progressing, value, reason, message, now));
}

/// Records pauses in the Progressing condition, so that they do not count against the deadline.
pub fn check_paused_conditions(rollout: &mut Rollout) {
    let reason = progressing_reason(&rollout.status);
    if !has_deadline(&rollout.deployment) || reason == TIMED_OUT {
        return;
    }
    let (reason, message) = match (rollout.deployment.spec.paused, reason == PAUSED) {
        (true, false) => (PAUSED, "Deployment is paused"),
        (false, true) => ("DeploymentResumed", "Deployment is resumed"),
        _ => return,
    };
    set_progressing(&mut rollout.status, ConditionStatus::Unknown, reason, message, rollout.now);
}

/// Whether all desired pods are updated and available, and no old pod is left.
pub fn is_complete(deployment: &Deployment, status: &DeploymentStatus) -> bool {
    let counts = [status.updated_replicas, status.replicas, status.available_replicas];
    counts.into_iter().all(|count| i64::from(count) == replicas(deployment))
        && status.observed_generation >= deployment.metadata.generation
}

/// The counts and the Available condition.
pub fn calculate_status(rollout: &mut Rollout) -> DeploymentStatus {
    let deployment = &rollout.deployment;
    let sum = |count: fn(&ReplicaSetStatus) -> i32| -> i64 {
        rollout.sets.iter().map(|set| i64::from(count(&set.object.status))).sum()
    };
    let total: i64 = rollout.sets.iter().map(|set| set.stored_replicas().unwrap_or(set.replicas())).sum();
    let available = sum(|status| status.available_replicas);
    let mut status = DeploymentStatus {
        observed_generation: deployment.metadata.generation,
        replicas: limits::field(sum(|status| status.replicas)),
        updated_replicas: rollout.new_set().map_or(0, |set| set.object.status.replicas),
        ready_replicas: limits::field(sum(|status| status.ready_replicas)),
        available_replicas: limits::field(available),
        unavailable_replicas: limits::field((total - available).max(0)),
        terminating_replicas: terminating_replicas(&rollout.sets),
        ..rollout.status.clone()
    };
    let is_available = available >= replicas(deployment) - max_unavailable(deployment);
    let (reason, message) = if is_available {
        ("MinimumReplicasAvailable", "Deployment has minimum availability.")
    } else {
        ("MinimumReplicasUnavailable", "Deployment does not have minimum availability.")
    };
    set_condition(&mut status, new_condition(Available, is_available.into(), reason, message, rollout.now));
    status
}

/// `None` if a ReplicaSet that has been synced does not report the number.
fn terminating_replicas(sets: &[Set]) -> Option<i32> {
    let statuses = sets.iter().map(|set| &set.object.status);
    let synced = statuses.filter(|status| status.observed_generation != 0 || status.terminating_replicas.is_some());
    synced.map(|status| status.terminating_replicas.map(i64::from)).sum::<Option<i64>>().map(limits::field)
}

/// The status during a rollout, with the Progressing and ReplicaFailure conditions.
pub fn rollout_status(rollout: &mut Rollout) -> DeploymentStatus {
    let mut status = calculate_status(rollout);
    if has_deadline(&rollout.deployment) {
        update_progressing(rollout, &mut status);
    } else {
        status.conditions.unset(Progressing);
    }
    match replica_failure(rollout) {
        Some(failure) => replace_condition(&mut status, failure),
        None => status.conditions.unset(ReplicaFailure),
    }
    if status == rollout.deployment.status {
        requeue_stuck_deployment(rollout, &status);
    }
    status
}

fn update_progressing(rollout: &Rollout, status: &mut DeploymentStatus) {
    let deployment = &rollout.deployment;
    let now = rollout.now;
    let last = progressing(&rollout.status);
    let subject = match rollout.new_set() {
        Some(set) => format!("ReplicaSet \"{}\"", set.object.name()),
        None => format!("Deployment \"{}\"", deployment.name()),
    };
    let success = last.filter(|last| last.reason == NEW_REPLICA_SET_AVAILABLE);
    // The stored message is the only record of which ReplicaSet the success was about.
    if success.is_some_and(|last| last.message.starts_with(&subject)) && status.replicas == status.updated_replicas {
        return;
    }
    if is_complete(deployment, status) {
        if success.is_some() {
            // That success was about another ReplicaSet.
            status.conditions.unset(Progressing);
        }
        let message = format!("{subject} has successfully progressed.");
        set_progressing(status, ConditionStatus::True, NEW_REPLICA_SET_AVAILABLE, &message, now);
    } else if has_progressed(&rollout.status, status) {
        // Each step renews the update time, from which the deadline runs.
        let message = format!("{subject} is progressing.");
        let mut condition = new_condition(Progressing, ConditionStatus::True, "ReplicaSetUpdated", &message, now);
        if let Some(last) = last.filter(|last| last.is_true()) {
            condition.last_transition_time = last.last_transition_time;
        }
        status.conditions.unset(Progressing);
        status.conditions.push(condition);
    } else if has_timed_out(deployment, status, now) {
        let message = format!("{subject} has timed out progressing.");
        set_progressing(status, ConditionStatus::False, TIMED_OUT, &message, now);
    }
}

fn has_progressed(before: &DeploymentStatus, after: &DeploymentStatus) -> bool {
    let old_replicas = |status: &DeploymentStatus| status.replicas.saturating_sub(status.updated_replicas);
    after.updated_replicas > before.updated_replicas
        || old_replicas(after) < old_replicas(before)
        || after.ready_replicas > before.ready_replicas
        || after.available_replicas > before.available_replicas
}

fn deadline(deployment: &Deployment, status: &DeploymentStatus) -> Option<OffsetDateTime> {
    let last_update = progressing(status)?.last_update_time?.datetime();
    last_update.checked_add(time::Duration::seconds(deployment.spec.progress_deadline_seconds?.into()))
}

fn has_timed_out(deployment: &Deployment, status: &DeploymentStatus, now: OffsetDateTime) -> bool {
    match progressing_reason(status) {
        // The last rollout succeeded, and this one has not begun.
        NEW_REPLICA_SET_AVAILABLE => false,
        TIMED_OUT => true,
        _ => deadline(deployment, status).is_some_and(|deadline| deadline < now),
    }
}

/// A stuck Deployment gets no events, so it is requeued for its deadline.
fn requeue_stuck_deployment(rollout: &mut Rollout, status: &DeploymentStatus) {
    let deployment = &rollout.deployment;
    if !has_deadline(deployment) || progressing_reason(status) == TIMED_OUT || is_complete(deployment, status) {
        return;
    }
    if let Some(deadline) = deadline(deployment, status) {
        rollout.plan.requeue_after(until(deadline, rollout.now).unwrap_or_default() + Duration::from_secs(1));
    }
}

/// The ReplicaFailure condition of the new ReplicaSet, or else of any other.
fn replica_failure(rollout: &Rollout) -> Option<DeploymentCondition> {
    let mut sets = rollout.new_set().into_iter().chain(&rollout.sets);
    let failure = sets.find_map(|set| set.object.status.conditions.find(ReplicaSetConditionType::ReplicaFailure))?;
    Some(DeploymentCondition {
        last_update_time: failure.last_transition_time,
        last_transition_time: failure.last_transition_time,
        ..new_condition(ReplicaFailure, failure.status.clone(), &failure.reason, &failure.message, rollout.now)
    })
}
