//! Rules that the recorded answers of kube-apiserver 1.36 do not cover, because 1.37 added or corrected them.

use serde_json::{Value, json};

use super::Change;
use crate::resource;

/// The errors of the fields whose path contains `part`, each with the last segment of its path.
fn errors(group: &str, plural: &str, new: &Value, old: Option<&Value>, part: &str) -> Vec<String> {
    let change = Change { resource: resource(group, "v1", plural).unwrap(), subresource: "", new, old };
    let causes = change.validate().into_iter().filter(|cause| cause.field.contains(part));
    causes.map(|cause| format!("{}: {}", cause.field.rsplit('.').next().unwrap(), cause.message)).collect()
}

#[test]
fn an_image_volume_of_a_template_needs_a_reference_unless_it_had_none() {
    let template = |reference: &str| {
        let volume = json!({"name": "v", "image": {"reference": reference, "pullPolicy": "Always"}});
        json!({"template": {"spec": {"volumes": [volume]}}})
    };
    let empty = template("");
    let check = |old: Option<&Value>| errors("", "podtemplates", &empty, old, "reference");
    assert_eq!(check(None), ["reference: Required value"]);
    assert_eq!(check(Some(&template("data:1"))), ["reference: Required value"]);
    assert_eq!(check(Some(&empty)), [""; 0]);
}

#[test]
fn a_range_with_a_step_has_only_natural_numbers_of_64_bits() {
    let check = |min: &str, step: &str| {
        let policy = json!({"default": "2", "validRange": {"min": min, "step": step}});
        let capacity = json!({"memory": {"value": "100E", "requestPolicy": policy}});
        let device = json!({"name": "d", "allowMultipleAllocations": true, "capacity": capacity});
        errors("resource.k8s.io", "resourceslices", &json!({"spec": {"devices": [device]}}), None, "requestPolicy")
    };
    assert_eq!(check("0", "2"), [""; 0]);
    assert_eq!(check("0", "0"), [r#"step: Invalid value: "0": must be greater than zero"#]);
    assert_eq!(check("0", "-2"), [r#"step: Invalid value: "-2": must be greater than zero"#]);
    assert_eq!(check("-2", "2"), [r#"min: Invalid value: "-2": must be greater than or equal to 0"#]);
    assert_eq!(check("2", "20E"), [r#"step: Invalid value: "20E": must not be larger than 9223372036854775807"#]);
}

#[test]
fn a_long_attach_error_is_refused_with_its_own_limit() {
    let attachment = json!({"status": {"attachError": {"message": "a".repeat(1025)}}});
    let found = errors("storage.k8s.io", "volumeattachments", &attachment, None, "attachError");
    assert_eq!(found, ["message: Too long: may not be more than 1024 bytes"]);
}

#[test]
fn a_policy_variable_cannot_have_a_reserved_name_even_if_it_had_it_before() {
    let policy = |name: &str| json!({"spec": {"variables": [{"name": name, "expression": "1"}]}});
    for plural in ["validatingadmissionpolicies", "mutatingadmissionpolicies"] {
        let check =
            |new: &Value, old: Option<&Value>| errors("admissionregistration.k8s.io", plural, new, old, "variables");
        for name in ["namespace", "true", "in", "while"] {
            let reserved = policy(name);
            let expected = [format!("name: Invalid value: \"{name}\": must be a valid CEL identifier")];
            assert_eq!(check(&reserved, None), expected);
            assert_eq!(check(&reserved, Some(&reserved)), expected);
        }
        assert_eq!(check(&policy("Namespace"), None), [""; 0]);
        assert_eq!(check(&policy("namespaces"), None), [""; 0]);
    }
}
