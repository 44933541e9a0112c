//! Creates the claims for a pod's generic ephemeral volumes (`volume/ephemeral/controller.go`).

use api_client::{Delta, Key};
use api_types::{
    ApiObject,
    core::{PersistentVolumeClaim, Pod},
    meta::ObjectMeta,
};
use time::OffsetDateTime;

use super::{ephemeral_claim_name, pods_of_claim};
use crate::runner::{Controller, Event, Plan, Planned, View, Watch, Write};

pub struct EphemeralVolumes;

impl Controller for EphemeralVolumes {
    fn watches(&self) -> Vec<Watch> {
        let pods = Watch::new(|delta: &Delta<Pod>, _: &View| {
            let mut volumes = delta.new.iter().flat_map(|pod| &pod.spec.volumes);
            if volumes.any(|volume| volume.ephemeral.is_some()) { vec![delta.key()] } else { Vec::new() }
        });
        // Pods are found by the claim's name, because a pod waits for another owner's claim to be deleted.
        let claims = Watch::new(|delta: &Delta<PersistentVolumeClaim>, view: &View| {
            let pods = pods_of_claim(delta.object().namespace(), delta.object().name(), view);
            pods.iter().map(|pod| Key::from_object(&**pod)).collect()
        });
        vec![pods, claims]
    }

    fn plan(&self, key: &Key, view: &View, _now: OffsetDateTime) -> Planned {
        let mut plan = Plan::none();
        let Some(pod) = view.by_key::<Pod>(key).filter(|pod| !pod.is_deleted()) else { return Ok(plan) };
        for volume in &pod.spec.volumes {
            let Some(source) = &volume.ephemeral else { continue };
            let name = ephemeral_claim_name(&pod, volume);
            let failed = |cause: &str| {
                Event::warning(&*pod, "FailedBinding", format!("ephemeral volume {}: {cause}", volume.name))
            };
            if let Some(claim) = view.get::<PersistentVolumeClaim>(&key.namespace, &name) {
                if claim.controller().is_none_or(|owner| owner.uid != pod.uid()) {
                    let claim = Key::from_object(&*claim);
                    plan.events.push(failed(&format!("PVC {claim} was not created for pod {key} (pod is not owner)")));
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
            plan.write(Write::create(claim).on_failure(failed("")));
        }
        Ok(plan)
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_reports_a_foreign_claim_and_is_synced_when_that_is_deleted() {
        let spec = json!({"volumes": [{"name": "tmp", "ephemeral": {}}]});
        let pod = Pod::from_json(&json!({"metadata": {"namespace": "n", "name": "job"}, "spec": spec})).unwrap();
        let claim = PersistentVolumeClaim { metadata: ObjectMeta::named("n", "job-tmp"), ..Default::default() };
        let key = Key::new("n", "job");
        let view = View::fixed().with(pod);
        assert!(Watch::keys_for(&EphemeralVolumes.watches(), Some(&claim), None, &view).contains(&key));
        let plan = EphemeralVolumes.plan(&key, &view.with(claim), OffsetDateTime::UNIX_EPOCH).unwrap();
        assert!(plan.steps.is_empty() && plan.events[0].reason == "FailedBinding");
    }
}
