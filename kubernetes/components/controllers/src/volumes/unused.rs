//! The condition `Unused` of a claim. Its transition time says since when no pod has needed the claim.

use api_types::{
    ApiObject,
    core::{
        PersistentVolumeClaim, PersistentVolumeClaimCondition, PersistentVolumeClaimConditionType::Unused,
        PersistentVolumeClaimPhase, Pod,
    },
    meta::ConditionStatus,
};
use time::OffsetDateTime;

use super::{pods_of_claim, references_claim};
use crate::runner::{View, Write};

/// A claim gets the condition only once it is bound, so that these writes do not conflict with the binder's.
pub fn update_condition(claim: &PersistentVolumeClaim, view: &View, now: OffsetDateTime) -> Option<Write> {
    if claim.is_deleted() || claim.status.phase != PersistentVolumeClaimPhase::Bound {
        return None;
    }
    let is_unused = !pods_of_claim(claim.namespace(), claim.name(), view).iter().any(|pod| needs(pod, claim));
    let status = ConditionStatus::from(is_unused);
    if claim.status.conditions.find(Unused).is_some_and(|current| current.status == status) {
        return None;
    }
    let (reason, message) = if is_unused {
        ("NoPodsUsingPVC", "No pods are currently referencing this PVC")
    } else {
        ("PodUsingPVC", "A pod is currently referencing this PVC")
    };
    let mut claim = claim.clone();
    claim.status.conditions.set(PersistentVolumeClaimCondition {
        type_: Unused,
        status,
        reason: reason.into(),
        message: message.into(),
        last_transition_time: Some(now.into()),
        ..Default::default()
    });
    Some(Write::update_status(claim))
}

/// For a pod that has the claim's name in a volume. Unlike for the finalizer, an unscheduled pod counts, and one that
/// has ended does not.
fn needs(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let status = &pod.status;
    let lists = [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses];
    let mut states = lists.into_iter().flatten().map(|container| &container.state);
    let has_stopped = pod.is_deleted() && states.all(|state| state.terminated.is_some() || state.waiting.is_some());
    let is_owner = claim.controller().is_some_and(|owner| owner.uid == pod.uid());
    !pod.is_terminal() && !has_stopped && (is_owner || references_claim(pod, claim.name()))
}
