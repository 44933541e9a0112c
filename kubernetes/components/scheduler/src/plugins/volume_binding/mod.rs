//! VolumeBinding: the node must reach the pod's bound volumes, and each unbound claim needs a volume that exists or
//! can be provisioned there. The `bind` module writes the result.

mod delayed_claim;
mod scoring;

use std::sync::Arc;

use api_types::{
    ApiObject, Str,
    core::{Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase},
    storage::VolumeBindingMode,
};
use delayed_claim::DelayedClaim;
use local_volume::{image::Kind, state};
pub(super) use scoring::score;

use super::{ClusterEvent, Cycle, Filter};
use crate::{
    cache::{Cache, VolumeBindings, VolumeInfo, is_bound},
    framework::{FitError, NodeIndex, ObjectKey, Plugin, PodClaim, PodDelta, PodInfo, Rejection},
};

const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";

/// Why a pod's claims cannot be used on any node.
#[derive(Debug, thiserror::Error)]
enum ClaimError {
    #[error("persistentvolumeclaim {0:?} not found")]
    NotFound(Str),
    #[error("waiting for ephemeral volume controller to create the persistentvolumeclaim {0:?}")]
    NotCreatedYet(Str),
    #[error("persistentvolumeclaim {claim:?} bound to non-existent persistentvolume {volume:?}")]
    Lost { claim: Str, volume: Str },
    #[error("persistentvolumeclaim {0:?} is being deleted")]
    Terminating(Str),
    #[error("PVC {claim} was not created for pod {pod} (pod is not owner)")]
    NotOwned { claim: ObjectKey, pod: ObjectKey },
    #[error("pod has unbound immediate PersistentVolumeClaims")]
    UnboundImmediate,
}

/// Why a pod's claims cannot be used on one node (upstream's `ConflictReason`).
#[derive(Clone, Copy, Debug)]
enum Conflict {
    NodeAffinity,
    InUseElsewhere,
    NoVolumeToBind,
    NoRoomReported,
    NotEnoughSpace,
}

impl Conflict {
    fn reason(self) -> &'static str {
        match self {
            Self::NodeAffinity => "node(s) didn't match PersistentVolume's node affinity",
            Self::InUseElsewhere => "node(s) did not have the pods that use a replicated volume",
            Self::NoVolumeToBind => "node(s) didn't find available persistent volumes to bind",
            Self::NoRoomReported => "node(s) have not offered room for a new volume yet (see its claim's events)",
            Self::NotEnoughSpace => "node(s) did not have enough free storage",
        }
    }
}

struct PodVolumeClaims<'a> {
    cache: &'a Cache,
    /// The volumes of the bound claims. VolumeZone rejects a pod if one does not exist.
    bound: Vec<&'a VolumeInfo>,
    /// The bound claims of replicated volumes that other pods have. Only one node at a time can use such a volume.
    shared: Vec<&'a ObjectKey>,
    /// The claims with `WaitForFirstConsumer` that have no volume yet, smallest first.
    delayed: Vec<DelayedClaim<'a>>,
}

pub(super) fn check_pod(pod: &PodInfo, cache: &Cache) -> Result<(), FitError> {
    PodVolumeClaims::new(pod, cache).map(drop).map_err(|error| {
        // Upstream's VolumeRestrictions looks the claims up first, so it is the one that reports a missing claim.
        let is_missing = matches!(error, ClaimError::NotFound(_));
        let plugin = if is_missing { Plugin::VolumeRestrictions } else { Plugin::VolumeBinding };
        FitError::pre_filter(cache.node_count(), plugin, error)
    })
}

pub(super) fn pre_filter(cycle: Cycle<'_>) -> Option<Box<dyn Filter + '_>> {
    if cycle.pod.claims.is_empty() { None } else { Some(Box::new(PodVolumeClaims::new(cycle.pod, cycle.cache).ok()?)) }
}

/// The bindings for the pod's unbound claims on a feasible node.
pub fn find_volume_bindings(pod: &PodInfo, node: &Node, cache: &Cache) -> VolumeBindings {
    let mut bindings = VolumeBindings::default();
    let Ok(claims) = PodVolumeClaims::new(pod, cache) else { return bindings };
    for (claim, volume) in claims.delayed.iter().zip(claims.match_volumes(node).unwrap_or_default()) {
        match volume {
            Some(volume) => bindings.static_bindings.push(with_claim_ref(&volume.object, claim.object)),
            None => bindings.dynamic_provisions.push(claim.object.clone()),
        }
    }
    bindings
}

/// The hint of all volume plugins.
pub(super) fn queueing_hint(event: &ClusterEvent<'_>, pod: &PodInfo, _: &Cache) -> bool {
    match event {
        ClusterEvent::ClaimChanged(key) => pod.claims.iter().any(|claim| claim.key == **key),
        ClusterEvent::NodeChanged { has_new_labels_or_taints, .. } => *has_new_labels_or_taints,
        ClusterEvent::StorageChanged | ClusterEvent::AssignedPodRemoved(..) => true,
        _ => false,
    }
}

impl Filter for PodVolumeClaims<'_> {
    fn filter(&self, node: NodeIndex, _: PodDelta<'_>) -> Option<Rejection> {
        let of_shared = (!self.has_users(node)).then_some(Conflict::InUseElsewhere);
        let node = self.cache.nodes()[node].object.as_ref()?;
        let of_bound =
            self.bound.iter().any(|volume| !volume.is_accessible_from(node)).then_some(Conflict::NodeAffinity);
        let conflicts = of_bound.or(of_shared).into_iter().chain(self.match_volumes(node).err());
        let reasons: Vec<_> = conflicts.map(|conflict| conflict.reason().into()).collect();
        (!reasons.is_empty()).then_some(Rejection { plugin: Plugin::VolumeBinding, is_unresolvable: true, reasons })
    }

    fn retain_feasible(&self, nodes: &mut Vec<NodeIndex>) {
        let object = |node: &NodeIndex| self.cache.nodes()[*node].object.as_deref();
        for volume in &self.bound {
            if let Some(label) = volume.required_label() {
                let topology = self.cache.topology(label.key);
                let is_allowed = topology.select(label.values);
                nodes.retain(|node| is_allowed[topology.domain(*node)]);
            }
            if !volume.requires_only_label() {
                nodes.retain(|node| object(node).is_some_and(|node| volume.is_accessible_from(node)));
            }
        }
        if !self.shared.is_empty() {
            nodes.retain(|node| self.has_users(*node));
        }
        if !self.delayed.iter().all(DelayedClaim::fits_everywhere) {
            nodes.retain(|node| object(node).is_some_and(|node| self.match_volumes(node).is_ok()));
        }
    }
}

impl<'a> PodVolumeClaims<'a> {
    fn has_users(&self, node: NodeIndex) -> bool {
        let claims = || self.cache.nodes()[node].pods.iter().flat_map(|pod| pod.claims.iter());
        self.shared.iter().all(|key| claims().any(|claim| claim.key == **key))
    }

    fn new(pod: &'a PodInfo, cache: &'a Cache) -> Result<Self, ClaimError> {
        let mut claims = Self { cache, bound: Vec::new(), shared: Vec::new(), delayed: Vec::new() };
        let mut has_unbound_immediate = false;
        for own in &pod.claims {
            let claim = usable_claim(pod, own, cache)?;
            if is_bound(claim) {
                let volume = cache.storage.volumes.get(&claim.spec.volume_name);
                let is_replicated = volume.is_some_and(|volume| state::kind(&volume.object) == Some(Kind::Replicated));
                claims.shared.extend((is_replicated && cache.claim_users(&own.key) > 0).then_some(&own.key));
                claims.bound.extend(volume);
            } else if let Some(class) = cache.storage.class_of(claim)
                && class.volume_binding_mode == Some(VolumeBindingMode::WaitForFirstConsumer)
                && claim.spec.volume_name.is_empty()
            {
                claims.delayed.push(DelayedClaim::new(claim, class, &cache.storage));
            } else {
                has_unbound_immediate = true;
            }
        }
        if has_unbound_immediate {
            return Err(ClaimError::UnboundImmediate);
        }
        claims.delayed.sort_by_key(|claim| claim.size);
        Ok(claims)
    }

    /// Returns the volume for each delayed claim, or `None` for one whose volume is to be provisioned.
    fn match_volumes(&self, node: &Node) -> Result<Vec<Option<&'a VolumeInfo>>, Conflict> {
        let mut volumes = Vec::with_capacity(self.delayed.len());
        for claim in &self.delayed {
            volumes.push(claim.find_volume(node, &volumes)?);
        }
        // Upstream checks the claims with a selected node first, and reports the first conflict.
        let to_provision = || self.delayed.iter().zip(&volumes).filter(|(_, volume)| volume.is_none());
        for is_selected in [true, false] {
            let mut claims = to_provision().filter(|(claim, _)| claim.selected_node.is_some() == is_selected);
            claims.try_for_each(|(claim, _)| claim.check_provisioning(node))?;
        }
        Ok(volumes)
    }
}

fn usable_claim<'a>(
    pod: &PodInfo,
    PodClaim { key, is_ephemeral }: &PodClaim,
    cache: &'a Cache,
) -> Result<&'a Arc<PersistentVolumeClaim>, ClaimError> {
    let name = key.name.clone();
    let Some(claim) = cache.storage.claim(key) else {
        return Err(if *is_ephemeral { ClaimError::NotCreatedYet(name) } else { ClaimError::NotFound(name) });
    };
    if claim.status.phase == PersistentVolumeClaimPhase::Lost {
        return Err(ClaimError::Lost { claim: name, volume: claim.spec.volume_name.clone() });
    }
    if claim.is_deleted() {
        return Err(ClaimError::Terminating(name));
    }
    if *is_ephemeral && claim.controller().is_none_or(|owner| owner.uid != *pod.uid()) {
        return Err(ClaimError::NotOwned { claim: key.clone(), pod: pod.key() });
    }
    Ok(claim)
}

/// Upstream's `GetBindVolumeToClaim`.
fn with_claim_ref(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> PersistentVolume {
    let mut volume = volume.clone();
    if volume.spec.claim_ref.replace(claim.object_reference().into()).is_none() {
        volume.metadata.annotations.insert(BOUND_BY_CONTROLLER, "yes");
    }
    volume
}

#[cfg(test)]
mod tests;
