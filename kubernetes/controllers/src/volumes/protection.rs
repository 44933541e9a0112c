//! Finalizers that hold a claim while a pod uses it, a volume while it is bound, and an attributes class while either
//! refers to it (`volume/pvcprotection`, `volume/pvprotection`, `volume/vacprotection`).

use std::sync::Arc;

use api_client::{Delta, Key};
use api_types::{
    ApiObject, BuiltIn, Str,
    core::{PersistentVolume, PersistentVolumeClaim, PersistentVolumePhase, Pod},
    storage::VolumeAttributesClass,
};
use time::OffsetDateTime;

use super::{claim_names, finalizers, references_claim};
use crate::runner::{Controller, Plan, Planned, Stop, View, Watch};

pub struct ClaimProtection;
pub struct VolumeProtection;
pub struct AttributesClassProtection;

/// Adds the finalizer to a live object, and removes it from a deleted one that is not in use.
fn protect<K: BuiltIn>(
    object: Option<Arc<K>>,
    finalizer: &str,
    is_used: impl FnOnce(&K) -> Result<bool, Stop>,
) -> Planned {
    let Some(object) = object.as_deref() else { return Ok(Plan::none()) };
    Ok(match (object.is_deleted(), object.has_finalizer(finalizer)) {
        (false, false) => finalizers::add(object, finalizer).into(),
        (true, true) if !is_used(object)? => finalizers::remove(object, finalizer).into(),
        _ => Plan::none(),
    })
}

impl Controller for ClaimProtection {
    fn watches(&self) -> Vec<Watch> {
        let pods = Watch::new(|delta: &Delta<Pod>, view: &View| {
            let namespace = delta.object().namespace();
            let names = delta.states().flat_map(claim_names);
            let claims = names.filter_map(|name| view.get::<PersistentVolumeClaim>(namespace, &name));
            claims.filter(|claim| claim.is_deleted()).map(|claim| Key::from_object(&*claim)).collect()
        });
        vec![Watch::each::<PersistentVolumeClaim>(), pods]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        protect(view.by_key::<PersistentVolumeClaim>(key), "kubernetes.io/pvc-protection", |claim| {
            if view.list::<Pod>(&key.namespace).iter().any(|pod| uses(pod, claim)) {
                return Ok(true);
            }
            // The cache may be stale, and data is at stake.
            Ok(view.list_live::<Pod>(&key.namespace)?.iter().any(|pod| uses(pod, claim)))
        })
    }
}

/// An unscheduled pod does not count, because it cannot start with a terminating claim. A pod that has stopped does not
/// hold its own ephemeral claims, because a foreground deletion keeps the pod until they are gone.
fn uses(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    let has_stopped = pod.is_terminal() || pod.is_deleted() && pod.metadata.deletion_grace_period_seconds == Some(0);
    let is_owner = claim.controller().is_some_and(|owner| owner.uid == pod.uid());
    !pod.spec.node_name.is_empty()
        && (references_claim(pod, claim.name())
            || is_owner && !has_stopped && claim_names(pod).any(|name| name == claim.name()))
}

impl Controller for VolumeProtection {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each::<PersistentVolume>()]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        protect(view.by_key::<PersistentVolume>(key), "kubernetes.io/pv-protection", |volume| {
            Ok(volume.status.phase == PersistentVolumePhase::Bound)
        })
    }
}

impl Controller for AttributesClassProtection {
    fn watches(&self) -> Vec<Watch> {
        let keys = |names: Option<Vec<Str>>| names.into_iter().flatten().map(|name| Key::new("", name)).collect();
        vec![
            Watch::each::<VolumeAttributesClass>(),
            Watch::new(move |delta: &Delta<PersistentVolumeClaim>, _: &View| {
                keys(delta.old.as_deref().map(claims_by_attributes_class))
            }),
            Watch::new(move |delta: &Delta<PersistentVolume>, _: &View| {
                keys(delta.old.as_deref().map(volumes_by_attributes_class))
            }),
        ]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        protect(view.by_key::<VolumeAttributesClass>(key), "kubernetes.io/vac-protection", |class| {
            Ok(!view.by_index(claims_by_attributes_class, class.name()).is_empty()
                || !view.by_index(volumes_by_attributes_class, class.name()).is_empty())
        })
    }
}

#[inline(never)]
fn claims_by_attributes_class(claim: &PersistentVolumeClaim) -> Vec<Str> {
    let names = [
        claim.spec.volume_attributes_class_name.as_ref(),
        claim.status.current_volume_attributes_class_name.as_ref(),
        claim.status.modify_volume_status.as_ref().map(|status| &status.target_volume_attributes_class_name),
    ];
    names.into_iter().flatten().filter(|name| !name.is_empty()).cloned().collect()
}

#[inline(never)]
fn volumes_by_attributes_class(volume: &PersistentVolume) -> Vec<Str> {
    volume.spec.volume_attributes_class_name.iter().filter(|name| !name.is_empty()).cloned().collect()
}
