//! Bound claims that request more than they have (`volume/expand`).

use api_client::{
    Key,
    resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES},
};
use schema::ObjectExt;
use serde_json::json;
use time::OffsetDateTime;

use super::{
    PROVISIONED_BY, local_path,
    matching::{quantity, size},
    write_status,
};
use crate::{Controller, Event, Plan, Planned, Stop, View, Watch, Write};

pub struct VolumeExpansion;

impl Controller for VolumeExpansion {
    fn watches(&self) -> Vec<Watch> {
        vec![Watch::each(&PERSISTENT_VOLUME_CLAIMS), Watch::silent(&PERSISTENT_VOLUMES)]
    }

    fn plan(&self, key: &Key, view: &dyn View, _now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        let Some(claim) = view.get(&PERSISTENT_VOLUME_CLAIMS, &key.namespace, &key.name) else { return Ok(plan) };
        let request = &claim["spec"]["resources"]["requests"]["storage"];
        if claim["status"]["phase"] != "Bound" || quantity(request) <= quantity(&claim["status"]["capacity"]["storage"])
        {
            return Ok(plan);
        }
        let volume = view.get(&PERSISTENT_VOLUMES, "", claim.text("/spec/volumeName"));
        let Some(volume) = volume.filter(|volume| volume["spec"]["claimRef"]["uid"] == claim.uid()) else {
            return Err(Stop::Retry("the claim's volume is not bound to it".into()));
        };
        if volume.annotation(PROVISIONED_BY) == Some(local_path::PROVISIONER) {
            // A directory has no size limit, so only the numbers change.
            if size(&volume) < quantity(request) {
                let mut next = (*volume).clone();
                next["spec"]["capacity"]["storage"] = request.clone();
                plan.write(Write::update(&PERSISTENT_VOLUMES, next));
            }
            let status = json!({"capacity": {"storage": request}});
            let done = Event::normal(&claim, "VolumeResizeSuccessful", format!("Resized volume {}", volume.name()));
            plan.write(write_status(&PERSISTENT_VOLUME_CLAIMS, &claim, status, true).done(done));
        } else if volume["spec"]["csi"].is_object() {
            let text = format!("waiting for the resizer of CSI driver {}", volume.text("/spec/csi/driver"));
            plan.events.push(Event::normal(&claim, "ExternalExpanding", text));
        } else {
            let text = "expansion is not supported for this type of volume, unless an external controller does it";
            plan.events.push(Event::warning(&claim, "ExternalExpanding", text));
        }
        Ok(plan)
    }
}
