//! The next step for a PersistentVolume (upstream's `syncVolume`).

use api_types::{
    ApiObject, Str,
    core::{PersistentVolume, PersistentVolumeClaim, PersistentVolumePhase, PersistentVolumeReclaimPolicy},
};
use time::OffsetDateTime;

use super::{
    BOUND_BY_CONTROLLER, PROVISIONED_BY, VolumeOptions, finalizers, local_path, matching::has_same_mode, reclaim,
    with_phase,
};
use crate::runner::{Event, Plan, Planned, View, Write};

pub fn plan(volume: &PersistentVolume, options: VolumeOptions, view: &View, now: OffsetDateTime) -> Planned {
    let reference = volume.spec.claim_ref.as_ref().filter(|reference| !reference.uid.is_empty());
    let has_finalizer = volume.has_finalizer(local_path::FINALIZER);
    // A deleted volume takes no new finalizer, and needs none if no claim can release it.
    let needs_finalizer =
        local_path::deletes_data(volume) && (!volume.is_deleted() || has_finalizer && reference.is_some());
    if needs_finalizer && !has_finalizer {
        return Ok(finalizers::add(volume, local_path::FINALIZER).into());
    }
    if has_finalizer && !needs_finalizer {
        let mut plan = reclaim::cancel_removal(volume, view).unwrap_or_default();
        plan.write(finalizers::remove(volume, local_path::FINALIZER));
        return Ok(plan);
    }
    let Some(reference) = reference else {
        let cancel = reclaim::cancel_removal(volume, view);
        return Ok(cancel.unwrap_or_else(|| update_phase(volume, PersistentVolumePhase::Available)));
    };

    if let Some(write) = local_path::record_directory(volume, view) {
        return Ok(write.into());
    }

    let namespace = &reference.namespace;
    let name = &reference.name;
    let mut claim = view.get::<PersistentVolumeClaim>(namespace, name).filter(|claim| claim.uid() == reference.uid);
    if claim.is_none() {
        // Before data is deleted, the API server itself must confirm that the claim is gone.
        claim = view.get_live::<PersistentVolumeClaim>(namespace, name)?.filter(|claim| claim.uid() == reference.uid);
    }
    let Some(claim) = claim else { return reclaim::plan(volume, options, view, now) };
    let is_bound_elsewhere = claim.spec.volume_name.non_empty().is_some_and(|bound| bound != volume.name());
    // This volume was provisioned for a claim that found another one first.
    if is_bound_elsewhere
        && volume.annotation(PROVISIONED_BY).is_some()
        && volume.spec.persistent_volume_reclaim_policy == PersistentVolumeReclaimPolicy::Delete
    {
        return reclaim::plan(volume, options, view, now);
    }
    if let Some(plan) = reclaim::cancel_removal(volume, view) {
        return Ok(plan);
    }
    if is_bound_elsewhere {
        return Ok(unbind(volume).into());
    }
    if claim.spec.volume_name == volume.name() {
        return Ok(update_phase(volume, PersistentVolumePhase::Bound));
    }
    // The claim's own sync completes the binding, unless the modes differ.
    let mut plan = Plan::none();
    if !has_same_mode(volume, &claim) {
        let message = format!(
            "Cannot bind PersistentVolume to requested PersistentVolumeClaim {name:?} due to incompatible volumeMode."
        );
        plan.events.push(Event::warning(volume, "VolumeMismatch", message));
    }
    Ok(plan)
}

/// A `claimRef` that the user set keeps its name, so the volume stays pre-bound.
fn unbind(volume: &PersistentVolume) -> Write {
    let mut volume = volume.clone();
    if volume.metadata.annotations.remove(BOUND_BY_CONTROLLER).is_some() {
        volume.spec.claim_ref = None;
    } else if let Some(reference) = &mut volume.spec.claim_ref {
        reference.uid = Str::default();
    }
    Write::update(volume)
}

fn update_phase(volume: &PersistentVolume, phase: PersistentVolumePhase) -> Plan {
    if volume.status.phase == phase { Plan::none() } else { Write::update_status(with_phase(volume, phase, "")).into() }
}
