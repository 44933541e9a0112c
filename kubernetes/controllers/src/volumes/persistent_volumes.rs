//! What a volume needs next.

use std::sync::Arc;

use api_client::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use schema::{Object, ObjectExt};
use serde_json::json;
use time::OffsetDateTime;

use super::{
    BOUND_BY_CONTROLLER, PROVISIONED_BY, finalizers, local_path, matching::has_same_mode, reclaim, write_status,
};
use crate::{Event, Plan, Planned, Question, View, Write};

pub fn plan(volume: &Arc<Object>, view: &dyn View, now: OffsetDateTime) -> Planned {
    let reference = &volume["spec"]["claimRef"];
    let is_claimed = !reference.text("/uid").is_empty();
    let is_held = finalizers::has(volume, local_path::FINALIZER);
    // A deleted volume takes no new finalizer, and needs none if no claim can release it.
    let needs_hold = local_path::deletes_data(volume) && (!volume.is_deleted() || is_held && is_claimed);
    if is_held != needs_hold {
        let mut plan = reclaim::keep_data(volume, view).filter(|_| !needs_hold).unwrap_or_default();
        plan.write(finalizers::set(&PERSISTENT_VOLUMES, volume, local_path::FINALIZER, needs_hold));
        return Ok(plan);
    }
    if !is_claimed {
        return Ok(reclaim::keep_data(volume, view).unwrap_or_else(|| phase(volume, "Available")));
    }
    let (namespace, name) = (reference.text("/namespace"), reference.text("/name"));
    let mut claim = view.get(&PERSISTENT_VOLUME_CLAIMS, namespace, name);
    if claim.as_ref().is_none_or(|claim| claim.uid() != reference.text("/uid")) {
        // Before data is deleted, the API server itself must say that the claim is gone.
        claim = match &*view.ask(Question::object(&PERSISTENT_VOLUME_CLAIMS, namespace, name))? {
            Ok(claim) if claim.uid() == reference.text("/uid") => Some(Arc::new(claim.clone())),
            Ok(_) => None,
            Err(error) if error.is_not_found() => None,
            Err(error) => return Err(crate::Stop::Retry(error.to_string())),
        };
    }
    let Some(claim) = claim else { return reclaim::plan(volume, view, now) };
    let wanted = claim.text("/spec/volumeName");
    // The claim found another volume first, and this one was only made for it.
    let is_surplus = !wanted.is_empty() && wanted != volume.name();
    let is_provisioned = volume.annotation(PROVISIONED_BY).is_some();
    if is_surplus && is_provisioned && volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete" {
        return reclaim::plan(volume, view, now);
    }
    if let Some(plan) = reclaim::keep_data(volume, view) {
        return Ok(plan);
    }
    if wanted.is_empty() {
        if has_same_mode(volume, &claim) {
            // The claim's own plan binds it.
            return Ok(Plan::none());
        }
        let mut plan = Plan::none();
        let text = format!(
            "Cannot bind PersistentVolume to requested PersistentVolumeClaim {name:?} due to incompatible volumeMode."
        );
        plan.events.push(Event::warning(volume, "VolumeMismatch", text));
        return Ok(plan);
    }
    if wanted == volume.name() {
        return Ok(phase(volume, "Bound"));
    }
    // The claim found another one first.
    let mut next = (**volume).clone();
    if volume.annotation(BOUND_BY_CONTROLLER).is_some() {
        next["spec"]["claimRef"] = serde_json::Value::Null;
        if let Some(annotations) = next["metadata"]["annotations"].as_object_mut() {
            annotations.remove(BOUND_BY_CONTROLLER);
        }
    } else {
        next["spec"]["claimRef"]["uid"] = serde_json::Value::Null;
    }
    Ok(Write::update(&PERSISTENT_VOLUMES, next).into())
}

fn phase(volume: &Object, phase: &str) -> Plan {
    if volume["status"]["phase"] == phase {
        return Plan::none();
    }
    let status = json!({"phase": phase, "message": null, "reason": null});
    write_status(&PERSISTENT_VOLUMES, volume, status, true).into()
}
