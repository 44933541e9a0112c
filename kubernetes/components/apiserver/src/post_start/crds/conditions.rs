//! The status conditions of a CustomResourceDefinition (CRD), other than those for naming.

use schema::{Object, validate};
use serde_json::Value;

use crate::api::set_condition;

/// Sets the API approval condition for protected groups, and the `NonStructuralSchema` condition.
pub fn update(definition: &Object, status: &mut Value) {
    if let Some((reason, message)) = validate::api_approval_condition(definition) {
        let value = if reason == "ApprovedAnnotation" { "True" } else { "False" };
        set_condition(status, "KubernetesAPIApprovalPolicyConformant", value, reason, &message);
    }
    match validate::non_structural_message(definition) {
        Some(message) => set_condition(status, "NonStructuralSchema", "True", "Violations", &message),
        None => {
            if let Some(Value::Array(conditions)) = status.get_mut("conditions") {
                conditions.retain(|condition| condition["type"] != "NonStructuralSchema");
            }
        }
    }
}
