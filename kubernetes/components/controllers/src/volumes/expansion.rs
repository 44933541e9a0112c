//! Expands bound claims that request more than their capacity (`volume/expand`).

use api_client::Key;
use api_types::{
    ApiObject,
    core::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase},
};
use time::OffsetDateTime;

use super::{
    PROVISIONED_BY, claim_uid, local_path,
    matching::{STORAGE, capacity, requested},
};
use crate::runner::{Controller, Event, Plan, Planned, Stop, View, Watch, Write};

pub struct VolumeExpansion;

#[derive(Debug, thiserror::Error)]
#[error("the claim's volume is not bound to it")]
struct VolumeNotBound;

impl Controller for VolumeExpansion {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each::<PersistentVolumeClaim>(), Watch::cache_only::<PersistentVolume>()]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        let Some(claim) = view.by_key::<PersistentVolumeClaim>(key) else { return Ok(plan) };
        let request = requested(&claim);
        let claim = &*claim;
        if claim.status.phase != PersistentVolumeClaimPhase::Bound || *request <= claim.status.capacity.amount(STORAGE)
        {
            return Ok(plan);
        }
        let volume = view.get::<PersistentVolume>("", &claim.spec.volume_name);
        let Some(volume) = volume.filter(|volume| claim_uid(volume) == claim.uid()) else {
            return Err(Stop::retry(VolumeNotBound));
        };
        if volume.annotation(PROVISIONED_BY) == Some(local_path::PROVISIONER) {
            // A directory has no size limit, so only the numbers change.
            if capacity(&volume) < *request {
                let mut expanded = (*volume).clone();
                expanded.spec.capacity.insert(STORAGE, &request);
                plan.write(Write::update(expanded));
            }
            let mut expanded = claim.clone();
            expanded.status.capacity = [(STORAGE, request)].into();
            let event = Event::normal(claim, "VolumeResizeSuccessful", format!("Resized volume {}", volume.name()));
            plan.write(Write::update_status(expanded).on_success(event));
        } else if local_volume::state::kind(&volume).is_some() {
            // A server expands an image, once its nodes have the room.
        } else if let Some(csi) = &volume.spec.csi {
            let message = format!("waiting for the resizer of CSI driver {}", csi.driver);
            plan.events.push(Event::normal(claim, "ExternalExpanding", message));
        } else if volume.spec.local.is_some() {
            let message = format!("waiting for volume {} to get a larger capacity, and for its node", volume.name());
            plan.events.push(Event::normal(claim, "ExternalExpanding", message));
        } else {
            let message = "expansion is not supported for this type of volume, unless an external controller does it";
            plan.events.push(Event::warning(claim, "ExternalExpanding", message));
        }
        Ok(plan)
    }
}
