//! The patch that writes the kubelet's part of a status and leaves the rest alone (upstream's `mergePodStatus`).

use api_client::Patch;
use api_types::{
    ApiObject, List,
    core::{ContainerStatus, Pod, PodCondition, PodQOSClass, PodStatus},
};
use serde_json::{Value, json};

use super::conditions::is_foreign;

/// Returns `None` if `current` already has the `generated` status. The patch applies only to the pod with that uid.
pub fn status_patch(current: &Pod, generated: &PodStatus) -> Option<Patch> {
    let old = &current.status;
    let with_status = |status| Pod { status, ..Pod::default() };
    let new = with_status(merge(old, generated));
    let mut patch = Patch::strategic_diff(&with_status(old.clone()), &new);
    // The diff deletes a list that has become empty as a whole, which would include a condition that was just added.
    if let Patch::Strategic(patch) = &mut patch
        && new.status.conditions.is_empty()
        && !old.conditions.is_empty()
    {
        let delete = |condition: &PodCondition| json!({"$patch": "delete", "type": condition.type_.as_str()});
        patch["status"]["conditions"] = old.conditions.iter().map(delete).collect::<Value>();
    }
    (!patch.is_empty()).then(|| patch.with_uid(current.uid()))
}

fn merge(old: &PodStatus, generated: &PodStatus) -> PodStatus {
    PodStatus {
        conditions: merge_conditions(&old.conditions, &generated.conditions),
        container_statuses: merge_containers(&old.container_statuses, &generated.container_statuses),
        init_container_statuses: merge_containers(&old.init_container_statuses, &generated.init_container_statuses),
        ephemeral_container_statuses: merge_containers(
            &old.ephemeral_container_statuses,
            &generated.ephemeral_container_statuses,
        ),
        // The class is immutable, and the API server may have computed another for a mirror pod.
        qos_class: if old.qos_class == PodQOSClass::Unset { &generated.qos_class } else { &old.qos_class }.clone(),
        nominated_node_name: old.nominated_node_name.clone(),
        resource_claim_statuses: old.resource_claim_statuses.clone(),
        extended_resource_claim_status: old.extended_resource_claim_status.clone(),
        node_allocatable_resource_claim_statuses: old.node_allocatable_resource_claim_statuses.clone(),
        volume_health: old.volume_health.clone(),
        unknown_fields: old.unknown_fields.clone(),
        ..generated.clone()
    }
}

fn merge_conditions(old: &List<PodCondition>, generated: &[PodCondition]) -> List<PodCondition> {
    let own = generated.iter().map(|condition| {
        let unknown_fields = old.find(&condition.type_).map(|old| old.unknown_fields.clone()).unwrap_or_default();
        PodCondition { unknown_fields, ..condition.clone() }
    });
    let foreign = old.iter().filter(|condition| is_foreign(condition, generated)).cloned();
    let merged: List<PodCondition> = foreign.chain(own).collect();
    // A different order alone is no reason for a write.
    let unchanged = merged.len() == old.len() && merged.iter().all(|condition| old.contains(condition));
    if unchanged { old.clone() } else { merged }
}

fn merge_containers(old: &[ContainerStatus], generated: &[ContainerStatus]) -> List<ContainerStatus> {
    let merge = |status: &ContainerStatus| {
        let old = old.iter().find(|old| old.name == status.name);
        ContainerStatus { unknown_fields: old.unwrap_or(status).unknown_fields.clone(), ..status.clone() }
    };
    generated.iter().map(merge).collect()
}

#[cfg(test)]
mod tests {
    use api_types::Json;

    use super::*;
    use crate::spec::fixture;

    fn patch(current: &Value, generated: &Value) -> Option<Value> {
        let current = fixture(json!({"metadata": {"uid": "u"}, "status": current}));
        match status_patch(&current, &fixture(generated.clone()))? {
            Patch::Strategic(patch) => Some(patch),
            _ => panic!("not a strategic merge patch"),
        }
    }

    fn apply(status: Value, patch: Value) -> PodStatus {
        let mut pod = json!({"status": status});
        schema::patch::apply_strategic_patch(&mut pod, patch, &schema::builtin("core/v1.Pod").unwrap()).unwrap();
        Pod::from_json(&pod).unwrap().status
    }

    #[test]
    fn the_patch_has_only_what_changed() {
        let current = json!({
            "phase": "Running", "reason": "x", "podIPs": [{"ip": "1"}],
            "conditions": [{"type": "Ready", "status": "False", "reason": "r"}, {"type": "Other", "status": "True"}],
        });
        let generated = json!({
            "phase": "Running", "podIPs": [{"ip": "2"}], "conditions": [{"type": "Ready", "status": "True"}],
        });
        let status = json!({
            "reason": null,
            "podIPs": [{"ip": "2"}, {"$patch": "delete", "ip": "1"}],
            "$setElementOrder/podIPs": [{"ip": "2"}],
            "conditions": [{"type": "Ready", "status": "True", "reason": null}],
            "$setElementOrder/conditions": [{"type": "Other"}, {"type": "Ready"}],
        });
        assert_eq!(patch(&current, &generated).unwrap(), json!({"metadata": {"uid": "u"}, "status": status}));
        assert_eq!(patch(&generated, &generated), None);
    }

    #[test]
    fn the_qos_class_is_not_changed() {
        assert_eq!(patch(&json!({"qosClass": "Guaranteed"}), &json!({"qosClass": "Burstable"})), None);
    }

    #[test]
    fn foreign_and_unknown_fields_are_kept() {
        let status = |ready: bool| {
            json!({
                "nominatedNodeName": "n", "future": 1, "resourceClaimStatuses": [{"name": "gpu"}],
                "volumeHealth": [{"name": "data"}],
                "conditions": [
                    {"type": "DisruptionTarget", "status": "True"},
                    {"type": "Ready", "status": if ready { "True" } else { "False" }, "future": 2},
                ],
                "containerStatuses": [{"name": "c", "ready": ready, "future": 3}],
            })
        };
        let generated = json!({
            "conditions": [{"type": "Ready", "status": "True"}], "containerStatuses": [{"name": "c", "ready": true}],
        });
        assert_eq!(apply(status(false), patch(&status(false), &generated).unwrap()), fixture(status(true)));
        assert_eq!(patch(&status(true), &generated), None);
    }

    #[test]
    fn a_condition_that_was_added_since_the_last_read_is_kept() {
        let own = json!({"type": "PodScheduled", "status": "True"});
        let added = json!({"type": "A", "status": "True"});
        for generated in [json!({"phase": "Failed"}), json!({"conditions": [{"type": "Ready", "status": "True"}]})] {
            let patch = patch(&json!({"conditions": [own]}), &generated).unwrap();
            let conditions = apply(json!({"conditions": [own, added]}), patch).conditions;
            assert!(conditions.is_true("A") && conditions.find("PodScheduled").is_none(), "{conditions:?}");
        }
    }
}
