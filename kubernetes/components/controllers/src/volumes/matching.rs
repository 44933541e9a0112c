//! Matches volumes to claims (component-helpers' `storage/volume/pv_helpers.go`).

use std::sync::Arc;

use api_types::{
    ApiObject, Quantity, Str,
    core::{
        PersistentVolume, PersistentVolumeAccessMode, PersistentVolumeClaim, PersistentVolumeMode,
        PersistentVolumePhase,
    },
};

use super::class;
use crate::objects::selectors;

pub const STORAGE: &str = "storage";

/// Why a claim cannot bind to the volume that it names.
#[derive(Debug, thiserror::Error)]
pub enum Mismatch {
    #[error("the volume is marked for deletion {0:?}")]
    Deleted(Str),
    #[error("requested PV is too small")]
    TooSmall,
    #[error("storageClassName does not match")]
    StorageClass,
    #[error("volumeAttributesClassName does not match")]
    AttributesClass,
    #[error("incompatible volumeMode")]
    VolumeMode,
    #[error("incompatible accessMode")]
    AccessMode,
}

pub fn capacity(volume: &PersistentVolume) -> schema::Quantity {
    volume.spec.capacity.amount(STORAGE)
}

pub fn requested(claim: &PersistentVolumeClaim) -> Quantity {
    claim.spec.resources.requests.get(STORAGE).cloned().unwrap_or_default()
}

pub fn allows_many_nodes(modes: &[PersistentVolumeAccessMode]) -> bool {
    use PersistentVolumeAccessMode::{ReadOnlyMany, ReadWriteMany};
    modes.iter().any(|mode| matches!(mode, ReadWriteMany | ReadOnlyMany))
}

pub fn has_same_mode(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let mode = |mode: &Option<PersistentVolumeMode>| match mode {
        None | Some(PersistentVolumeMode::Unset) => PersistentVolumeMode::Filesystem,
        Some(mode) => mode.clone(),
    };
    mode(&volume.spec.volume_mode) == mode(&claim.spec.volume_mode)
}

fn has_access_modes(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    claim.spec.access_modes.iter().all(|mode| volume.spec.access_modes.contains(mode))
}

fn has_same_attributes_class(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    volume.spec.volume_attributes_class_name.as_deref().unwrap_or_default()
        == claim.spec.volume_attributes_class_name.as_deref().unwrap_or_default()
}

/// Whether the volume is bound or pre-bound to the claim (upstream's `IsVolumeBoundToClaim`).
pub fn is_bound_to(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    volume.spec.claim_ref.as_ref().is_some_and(|reference| {
        reference.name == claim.name()
            && reference.namespace == claim.namespace()
            && (reference.uid.is_empty() || reference.uid == claim.uid())
    })
}

/// Upstream's `checkVolumeSatisfyClaim`.
pub fn check_satisfies(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Result<(), Mismatch> {
    if volume.is_deleted() {
        Err(Mismatch::Deleted(volume.metadata.name.clone()))
    } else if capacity(volume) < *requested(claim) {
        Err(Mismatch::TooSmall)
    } else if class::of_volume(volume) != class::of_claim(claim) {
        Err(Mismatch::StorageClass)
    } else if !has_same_attributes_class(volume, claim) {
        Err(Mismatch::AttributesClass)
    } else if !has_same_mode(volume, claim) {
        Err(Mismatch::VolumeMode)
    } else if !has_access_modes(volume, claim) {
        Err(Mismatch::AccessMode)
    } else {
        Ok(())
    }
}

/// A volume that is pre-bound to the claim, else the smallest of the available ones with the fewest access modes.
/// With `only_pre_bound` the choice among available volumes is left to the scheduler.
pub fn find_best_match(
    claim: &PersistentVolumeClaim,
    mut volumes: Vec<Arc<PersistentVolume>>,
    only_pre_bound: bool,
) -> Option<Arc<PersistentVolume>> {
    let request = *requested(claim);
    volumes.retain(|volume| {
        capacity(volume) >= request
            && has_same_mode(volume, claim)
            && has_same_attributes_class(volume, claim)
            && has_access_modes(volume, claim)
            && !volume.is_deleted()
    });
    let pre_bound = volumes.iter().find(|volume| is_bound_to(volume, claim));
    if pre_bound.is_some() || only_pre_bound {
        return pre_bound.cloned();
    }
    let selector = claim.spec.selector.as_deref().map(|selector| selectors::parse(Some(selector)));
    volumes.retain(|volume| {
        volume.spec.claim_ref.is_none()
            && volume.status.phase == PersistentVolumePhase::Available
            && class::of_volume(volume) == class::of_claim(claim)
            && selector.as_ref().is_none_or(|selector| volume.labels().matches(selector))
    });
    volumes.into_iter().min_by_key(|volume| (volume.spec.access_modes.len(), capacity(volume)))
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    fn volume(name: &str, size: &str, modes: &[&str]) -> Arc<PersistentVolume> {
        let volume = json!({
            "metadata": {"name": name},
            "spec": {"capacity": {"storage": size}, "accessModes": modes, "storageClassName": "a"},
            "status": {"phase": "Available"},
        });
        Arc::new(PersistentVolume::from_json(&volume).unwrap())
    }

    #[test]
    fn the_tightest_fit_wins_unless_a_volume_is_pre_bound() {
        let claim = json!({
            "metadata": {"name": "c", "namespace": "n", "uid": "1"},
            "spec": {
                "resources": {"requests": {"storage": "5Gi"}},
                "accessModes": ["ReadWriteOnce"],
                "storageClassName": "a",
            },
        });
        let claim = PersistentVolumeClaim::from_json(&claim).unwrap();
        let mut volumes = vec![
            volume("small", "1Gi", &["ReadWriteOnce"]),
            volume("large", "20Gi", &["ReadWriteOnce"]),
            volume("fit", "5Gi", &["ReadWriteOnce", "ReadOnlyMany"]),
            volume("other", "9Gi", &["ReadWriteOnce"]),
        ];
        let name = |volumes: &[Arc<PersistentVolume>], only_pre_bound| {
            find_best_match(&claim, volumes.to_vec(), only_pre_bound).map(|volume| volume.name().to_owned())
        };
        assert_eq!(name(&volumes, false).as_deref(), Some("other"));
        assert_eq!(name(&volumes, true), None);
        let mut pre_bound = (*volumes[1]).clone();
        pre_bound.spec.claim_ref = Some(Json::from_json(&json!({"name": "c", "namespace": "n"})).unwrap());
        volumes[1] = Arc::new(pre_bound);
        assert_eq!(name(&volumes, true).as_deref(), Some("large"));
        assert_eq!(check_satisfies(&volumes[0], &claim).unwrap_err().to_string(), "requested PV is too small");
    }
}
