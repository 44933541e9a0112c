//! Deployments: the findings of their ReplicaSets, and rollouts that do not finish.

use std::cmp::Reverse;

use api_types::{
    ApiObject,
    apps::{Deployment, DeploymentConditionType, DeploymentStrategyType, ReplicaSet},
    meta::ConditionStatus,
};

use super::{ROLLING_OUT, ROLLOUT_STUCK, Replicas, admission, has_fault, sets, waits_for_old_pods};
use crate::{
    Finding, ObjectRef,
    explanation::{Diagnosis, through},
    reader::Reader,
    text,
};

const REVISION: &str = "deployment.kubernetes.io/revision";

pub async fn diagnose(reader: &mut Reader<'_>, deployment: &Deployment) -> Diagnosis {
    let wanted = deployment.spec.replicas.unwrap_or(1);
    let status = &deployment.status;
    let mut sets =
        reader.owned::<ReplicaSet>(deployment, deployment.spec.selector.as_deref()).await.unwrap_or_default();
    // The strategy Recreate waits for terminating pods, which `replicas` does not count.
    sets.retain(|set| {
        set.spec.replicas != Some(0) || set.status.replicas > 0 || set.status.terminating_replicas.unwrap_or(0) > 0
    });
    sets.sort_by_key(|set| Reverse(set.annotation(REVISION).and_then(|revision| revision.parse::<i64>().ok())));
    let mut findings = Vec::new();
    let mut is_new_set_faulty = false;
    let is_awaited = deployment.spec.strategy.type_ == DeploymentStrategyType::Recreate && status.replicas < wanted;
    for set in &sets {
        let of_set = sets::replica_set(reader, set, is_awaited).await.findings;
        // A fault of the old pods may be what the rollout repairs.
        is_new_set_faulty |= set.annotation(REVISION) == deployment.annotation(REVISION) && has_fault(&of_set);
        findings.extend(through(&ObjectRef::of(&**set), of_set));
    }
    findings.extend(rollout(deployment, is_new_set_faulty));
    let is_replacing = sets.iter().any(|set| set.status.terminating_replicas.unwrap_or(0) > 0);
    if findings.is_empty() && is_replacing && status.ready_replicas < wanted {
        findings.push(waits_for_old_pods());
    }
    Replicas::new(wanted, status.replicas, status.ready_replicas).diagnosis(findings)
}

fn rollout(deployment: &Deployment, is_new_set_faulty: bool) -> Option<Finding> {
    let this = ObjectRef::of(deployment);
    let wanted = deployment.spec.replicas.unwrap_or(1);
    let status = &deployment.status;
    let stalled = status.conditions.find(DeploymentConditionType::Progressing);
    let stalled = stalled.filter(|condition| condition.status == ConditionStatus::False);
    if let Some(condition) = stalled.filter(|condition| condition.reason == "ReplicaSetCreateError") {
        return Some(admission::finding(deployment.namespace(), &condition.message));
    }
    let old = status.replicas - status.updated_replicas;
    if deployment.spec.paused && (old > 0 || status.updated_replicas < wanted) {
        let next = format!("Continue it with {}.", this.kubectl("rollout resume"));
        return Some(Finding::new("RolloutPaused", "The rollout is paused, so the template is not applied.", next));
    }
    if status.observed_generation < deployment.metadata.generation {
        return Some(super::not_observed());
    }
    // Without old pods there is no rollout to speak of, and the pods' findings say everything.
    if old <= 0 {
        return None;
    }
    let revision = deployment.annotation(REVISION).unwrap_or("?");
    let progress = format!(
        "{} of {} created, {} of earlier revisions left",
        status.updated_replicas,
        text::count(wanted, "new pod"),
        text::count(old, "pod")
    );
    if !is_new_set_faulty && stalled.is_none() {
        let next = format!("Follow it with {}.", this.kubectl("rollout status"));
        return Some(Finding::new(ROLLING_OUT, format!("Revision {revision} is being rolled out: {progress}."), next));
    }
    let next = format!("Remove the cause above, or go back with {}.", this.kubectl("rollout undo"));
    let finding =
        Finding::new(ROLLOUT_STUCK, format!("The rollout of revision {revision} is stuck: {progress}."), next);
    Some(finding.with(stalled.map(|condition| &condition.message)))
}
