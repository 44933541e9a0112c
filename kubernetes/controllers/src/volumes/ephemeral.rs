//! Creates the claims for a pod's generic ephemeral volumes (`volume/ephemeral/controller.go`).

use api_client::{Delta, Key};
use api_types::{
    ApiObject,
    core::{PersistentVolumeClaim, Pod},
    meta::ObjectMeta,
};
use time::OffsetDateTime;

use super::ephemeral_claim_name;
use crate::runner::{Controller, Event, Plan, Planned, View, Watch, Write};

pub struct EphemeralVolumes;

#[derive(Debug, thiserror::Error)]
#[error("PVC {claim} was not created for pod {pod} (pod is not owner)")]
struct NotOwner {
    claim: Key,
    pod: Key,
}

impl Controller for EphemeralVolumes {
    fn watches(&self) -> Vec<Watch> {
        let pods = Watch::new(|delta: &Delta<Pod>, _: &View| {
            let mut volumes = delta.new.iter().flat_map(|pod| &pod.spec.volumes);
            if volumes.any(|volume| volume.ephemeral.is_some()) { vec![delta.key()] } else { Vec::new() }
        });
        vec![pods, Watch::owned::<PersistentVolumeClaim, Pod>()]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        let Some(pod) = view.by_key::<Pod>(key).filter(|pod| !pod.is_deleted()) else { return Ok(plan) };
        for volume in &pod.spec.volumes {
            let Some(source) = &volume.ephemeral else { continue };
            let name = ephemeral_claim_name(&pod, volume);
            if let Some(claim) = view.get::<PersistentVolumeClaim>(&key.namespace, &name) {
                if claim.controller().is_none_or(|owner| owner.uid != pod.uid()) {
                    plan.fail(NotOwner { claim: Key::from_object(&*claim), pod: key.clone() });
                }
                continue;
            }
            let template = source.volume_claim_template.clone().unwrap_or_default();
            let metadata = ObjectMeta {
                labels: template.metadata.labels.clone(),
                annotations: template.metadata.annotations.clone(),
                owner_references: [pod.controller_reference()].into(),
                ..ObjectMeta::named(&key.namespace, &name)
            };
            let claim = PersistentVolumeClaim { metadata, spec: template.spec.clone(), ..Default::default() };
            let failed = Event::warning(&*pod, "FailedBinding", format!("ephemeral volume {}: ", volume.name));
            plan.write(Write::create(claim).on_failure(failed));
        }
        Ok(plan)
    }
}
