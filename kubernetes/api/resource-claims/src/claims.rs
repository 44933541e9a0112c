//! Which ResourceClaims a pod uses, and their reservations (upstream's `resourceclaim` package).

use api_types::{
    ApiObject, Str,
    core::{Pod, PodResourceClaim},
    resource::{ResourceClaim, ResourceClaimConsumerReference},
};

/// The scheduler sets it on the claims that it allocates. Only those are deallocated after their last use.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// The API server's limit for `status.reservedFor`.
const RESERVATIONS_MAX: usize = 256;

#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error("pod \"{namespace}/{pod}\": ResourceClaim not created yet")]
    NotCreated { namespace: Str, pod: Str },
    #[error("ResourceClaim {namespace}/{claim} was not created for pod {namespace}/{pod} (pod is not owner)")]
    NotOwner { namespace: Str, claim: Str, pod: Str },
}

/// A ResourceClaim in a pod's namespace.
#[derive(Clone, Copy, Debug)]
pub struct ClaimReference<'a> {
    pub name: &'a Str,
    /// Whether the claim was created for the pod, which must then own it.
    pub is_generated: bool,
}

impl ClaimReference<'_> {
    /// Another user's claim may have taken the name of a generated one.
    pub fn check_owner(self, pod: &Pod, claim: &ResourceClaim) -> Result<(), ClaimError> {
        if !self.is_generated || claim.controller().is_some_and(|owner| owner.uid == pod.uid()) {
            return Ok(());
        }
        let namespace = pod.metadata.namespace.clone();
        let pod = pod.metadata.name.clone();
        Err(ClaimError::NotOwner { namespace, claim: self.name.clone(), pod })
    }
}

/// The claim for one entry of `spec.resourceClaims`. `None` if the pod's status says that it needs none.
pub fn claim_of<'a>(pod: &'a Pod, entry: &'a PodResourceClaim) -> Result<Option<ClaimReference<'a>>, ClaimError> {
    if let Some(name) = &entry.resource_claim_name {
        return Ok(Some(ClaimReference { name, is_generated: false }));
    }
    match pod.status.resource_claim_statuses.iter().find(|status| status.name == entry.name) {
        Some(status) => Ok(status.resource_claim_name.as_ref().map(|name| ClaimReference { name, is_generated: true })),
        None => {
            Err(ClaimError::NotCreated { namespace: pod.metadata.namespace.clone(), pod: pod.metadata.name.clone() })
        }
    }
}

/// The claims that the pod names so far, including the one for its extended resources.
pub fn claims_of(pod: &Pod) -> impl Iterator<Item = ClaimReference<'_>> {
    let extended = pod.status.extended_resource_claim_status.iter();
    let extended = extended.map(|status| ClaimReference { name: &status.resource_claim_name, is_generated: true });
    pod.spec.resource_claims.iter().filter_map(|entry| claim_of(pod, entry).ok().flatten()).chain(extended)
}

pub fn is_reserved_for(claim: &ResourceClaim, pod: &Pod) -> bool {
    claim.status.reserved_for.iter().any(|consumer| consumer.uid == pod.uid())
}

pub fn can_be_reserved(claim: &ResourceClaim) -> bool {
    claim.status.reserved_for.len() < RESERVATIONS_MAX
}

/// The pod's entry in `status.reservedFor`.
pub fn reservation(pod: &Pod) -> ResourceClaimConsumerReference {
    let name = pod.metadata.name.clone();
    let uid = pod.metadata.uid.clone();
    ResourceClaimConsumerReference { resource: "pods".into(), name, uid, ..Default::default() }
}
