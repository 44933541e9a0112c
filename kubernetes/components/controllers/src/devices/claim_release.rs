//! Releases a claim: ends the reservations of pods that are done, deallocates it after the last one, and deletes a
//! generated claim whose pod is done (`resourceclaim/controller.go`).

use api_types::{
    ApiObject, Str,
    core::Pod,
    resource::{ResourceClaim, ResourceClaimConsumerReference},
};
use resource_claims::FINALIZER;

use super::{is_done, owning_pod};
use crate::runner::{Plan, Planned, Stop, View, Write};

/// The uid of a claim that the last plan deallocated. The scheduler adds the finalizer before the allocation, so a
/// finalizer alone does not show that it is left over. After a restart it stays until the claim is deleted.
struct Deallocated(Str);

pub fn plan(claim: &ResourceClaim, view: &View) -> Planned {
    let mut next = claim.clone();
    next.status.reserved_for.clear();
    for consumer in &claim.status.reserved_for {
        if is_active(consumer, claim.namespace(), view)? {
            next.status.reserved_for.push(consumer.clone());
        }
    }
    let is_unused = next.status.reserved_for.is_empty();
    let is_scheduled = claim.has_finalizer(FINALIZER);
    if is_unused && is_scheduled && (claim.is_deleted() || !claim.status.reserved_for.is_empty()) {
        next.status.allocation = None;
    }
    if next.status != claim.status {
        let is_deallocated = next.status.allocation.is_none();
        let mut plan = Plan::from(Write::update_status(next));
        if is_deallocated {
            plan.set_state(Deallocated(claim.metadata.uid.clone()));
        }
        return Ok(plan);
    }
    if !is_unused {
        return Ok(Plan::none());
    }
    let was_deallocated = view.state::<Deallocated>().is_some_and(|last| last.0 == claim.uid());
    if is_scheduled && claim.status.allocation.is_none() && (claim.is_deleted() || was_deallocated) {
        next.metadata.finalizers.retain(|finalizer| finalizer != FINALIZER);
        return Ok(Write::update(next).into());
    }
    // The garbage collector deletes the claims of a pod that is gone.
    let is_obsolete = owning_pod(claim).is_some_and(|(name, uid)| {
        view.get::<Pod>(claim.namespace(), name).is_some_and(|pod| *uid == pod.uid() && is_done(&pod))
    });
    Ok(if is_obsolete && !claim.is_deleted() { Write::delete(claim).into() } else { Plan::none() })
}

/// A consumer that is not a pod is left to its own controller.
fn is_active(consumer: &ResourceClaimConsumerReference, namespace: &str, view: &View) -> Result<bool, Stop> {
    if !consumer.api_group.is_empty() || consumer.resource != "pods" {
        return Ok(true);
    }
    // The cache may not show a new pod yet, and its devices would be given to another.
    let pod = match view.get::<Pod>(namespace, &consumer.name) {
        Some(pod) if consumer.uid == pod.uid() => Some(pod),
        _ => view.get_live::<Pod>(namespace, &consumer.name)?,
    };
    Ok(pod.is_some_and(|pod| consumer.uid == pod.uid() && !is_done(&pod)))
}
