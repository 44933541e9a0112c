//! Converts PodGroup and Workload between `v1alpha2`, in which they are stored, and the later versions.
//!
//! The fields that `v1alpha2` lacks belong to features that are not implemented, and are never stored.

use serde_json::{Map, Value, json};

use super::items;
use crate::object::ObjectExt;

/// Each `disruptionMode` of `v1alpha2`, with the member of the union that has replaced it.
const DISRUPTION_MODES: [(&str, &str); 2] = [("Pod", "single"), ("PodGroup", "all")];

pub fn from_v1alpha2(object: &mut Map<String, Value>) {
    swap_condition_types(object);
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
    let reference = spec.remove("podGroupTemplateRef").unwrap_or_default();
    if let Some(workload) = reference.get("workload").filter(|workload| workload.is_object()) {
        let workload_name = workload.text("/workloadName");
        let template_name = workload.text("/podGroupTemplateName");
        spec.insert("workloadRef".to_owned(), json!({"workloadName": workload_name, "templateName": template_name}));
    }
    convert_disruption_modes(spec, |mode| {
        let known = DISRUPTION_MODES.iter().find(|(name, _)| mode == name);
        known.map_or_else(|| json!({}), |(_, member)| json!({*member: {}}))
    });
}

pub fn to_v1alpha2(object: &mut Map<String, Value>) {
    swap_condition_types(object);
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
    if let Some(reference) = spec.remove("workloadRef").filter(Value::is_object) {
        let workload_name = reference.text("/workloadName");
        let template_name = reference.text("/templateName");
        let workload = json!({"workloadName": workload_name, "podGroupTemplateName": template_name});
        spec.insert("podGroupTemplateRef".to_owned(), json!({"workload": workload}));
    }
    convert_disruption_modes(spec, |mode| {
        let known = DISRUPTION_MODES.iter().find(|(_, member)| mode[*member].is_object());
        known.map_or("", |(name, _)| name).into()
    });
}

/// Converts the mode of a PodGroup, and those of a Workload's templates.
fn convert_disruption_modes(spec: &mut Map<String, Value>, convert: fn(&Value) -> Value) {
    let convert_in = |fields: &mut Map<String, Value>| {
        if let Some(mode) = fields.get_mut("disruptionMode").filter(|mode| !mode.is_null()) {
            *mode = convert(mode);
        }
    };
    convert_in(spec);
    items(spec, "podGroupTemplates").for_each(convert_in);
}

/// The scheduler's condition was renamed. Swapping the names loses nothing if a client has set the other one too.
fn swap_condition_types(object: &mut Map<String, Value>) {
    let Some(status) = object.get_mut("status").and_then(Value::as_object_mut) else { return };
    for name in items(status, "conditions").filter_map(|condition| condition.get_mut("type")) {
        match name.as_str() {
            Some("PodGroupScheduled") => *name = "PodGroupInitiallyScheduled".into(),
            Some("PodGroupInitiallyScheduled") => *name = "PodGroupScheduled".into(),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Encoding, Strictness, convert, decode, encode_json, resource_of_kind};

    const VERSIONS: [&str; 3] = ["v1alpha2", "v1alpha3", "v1beta1"];

    /// Every object that has one choice from each list merged into it.
    fn combinations(choices: &[Vec<Value>]) -> Vec<Value> {
        let merged = |object: &Value, choice: &Value| {
            let mut object = object.clone();
            crate::patch::apply_merge_patch(&mut object, choice.clone()).unwrap();
            object
        };
        choices.iter().fold(vec![json!({})], |objects, choices| {
            objects.iter().flat_map(|object| choices.iter().map(|choice| merged(object, choice))).collect()
        })
    }

    /// The fields that a PodGroup and a template have in common.
    fn group_specs(version: &str) -> Vec<Value> {
        let modes = match version {
            "v1alpha2" => [json!("Pod"), json!("PodGroup"), Value::Null],
            _ => [json!({"single": {}}), json!({"all": {}}), Value::Null],
        };
        let claims = json!([{"name": "a", "resourceClaimName": "b"}, {"name": "c", "resourceClaimTemplateName": "d"}]);
        combinations(&[
            [json!({"basic": {}}), json!({"gang": {"minCount": 3}})].map(|it| json!({"schedulingPolicy": it})).into(),
            modes.map(|mode| json!({"disruptionMode": mode})).into(),
            vec![json!({}), json!({"priority": 0}), json!({"priority": 7, "priorityClassName": "high"})],
            vec![
                json!({}),
                json!({"resourceClaims": claims, "schedulingConstraints": {"topology": [{"key": "rack"}]}}),
            ],
        ])
    }

    fn pod_groups(version: &str) -> Vec<Value> {
        let reference = match version {
            "v1alpha2" => {
                json!({"podGroupTemplateRef": {"workload": {"workloadName": "w", "podGroupTemplateName": "t"}}})
            }
            _ => json!({"workloadRef": {"workloadName": "w", "templateName": "t"}}),
        };
        let status = |types: &[&str]| {
            let conditions: Vec<_> = types.iter().map(|name| json!({"type": name, "reason": name})).collect();
            json!({"status": {"conditions": conditions, "resourceClaimStatuses": [{"name": "a"}]}})
        };
        combinations(&[
            group_specs(version).into_iter().map(|spec| json!({"kind": "PodGroup", "spec": spec})).collect(),
            vec![json!({}), json!({"spec": reference})],
            vec![
                json!({}),
                status(&["PodGroupScheduled"]),
                status(&["PodGroupInitiallyScheduled", "PodGroupScheduled"]),
            ],
        ])
    }

    fn workloads(version: &str) -> Vec<Value> {
        let owner = json!({"apiGroup": "batch", "kind": "Job", "name": "j"});
        let workload =
            |templates| json!({"kind": "Workload", "spec": {"controllerRef": owner, "podGroupTemplates": templates}});
        group_specs(version).chunks(5).map(workload).collect()
    }

    /// Converts the object, and reads it back from its encoding in that version. An unknown field is an error.
    fn served_as(version: &str, mut object: Value) -> Value {
        let schema = &resource_of_kind("scheduling.k8s.io", version, object.text("/kind")).unwrap().schema;
        convert(&mut object, &format!("scheduling.k8s.io/{version}"));
        decode(&encode_json(&object, schema), schema, Encoding::Json, Strictness::Strict).unwrap().object
    }

    #[test]
    fn every_object_survives_a_round_trip_through_every_version() {
        for version in VERSIONS {
            for mut object in [pod_groups(version), workloads(version)].concat() {
                object["apiVersion"] = format!("scheduling.k8s.io/{version}").into();
                let object = served_as(version, object);
                for other in VERSIONS {
                    assert_eq!(served_as(version, served_as(other, object.clone())), object, "through {other}");
                }
            }
        }
    }

    #[test]
    fn the_same_choices_give_the_same_objects_in_each_version() {
        let specs = |version: &str| {
            let in_beta = |mut object: Value| {
                object["apiVersion"] = format!("scheduling.k8s.io/{version}").into();
                served_as("v1beta1", object)["spec"].take()
            };
            [pod_groups(version), workloads(version)].concat().into_iter().map(in_beta).collect::<Vec<_>>()
        };
        assert_eq!(specs("v1alpha2"), specs("v1beta1"));
    }
}
