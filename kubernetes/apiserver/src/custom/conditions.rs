//! The status conditions of a CustomResourceDefinition (CRD), other than those for naming.

use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use schema::{Object, time, validate};
use serde_json::{Value, json};

use crate::Peer;

/// Sets the API approval condition for protected groups, and the `NonStructuralSchema` condition.
pub fn update(definition: &Object, status: &mut Value) {
    if let Some((reason, message)) = validate::approval_of(definition) {
        let value = if reason == "ApprovedAnnotation" { "True" } else { "False" };
        set(status, "KubernetesAPIApprovalPolicyConformant", value, reason, &message);
    }
    match validate::violations_of_structure(definition) {
        Some(message) => set(status, "NonStructuralSchema", "True", "Violations", &message),
        None => {
            if let Some(Value::Array(conditions)) = status.get_mut("conditions") {
                conditions.retain(|condition| condition["type"] != "NonStructuralSchema");
            }
        }
    }
}

/// Whether the conversion webhook's `caBundle` is absent or contains a valid certificate.
pub fn has_readable_authority(definition: &Object) -> bool {
    let authority = Peer::of_webhook(&definition["spec"]["conversion"]["webhook"]["clientConfig"]).ca;
    let is_certificate = |der: CertificateDer<'_>| x509_parser::parse_x509_certificate(&der).is_ok();
    authority.is_none_or(|pem| CertificateDer::pem_slice_iter(&pem).flatten().any(is_certificate))
}

/// Sets a status condition. `lastTransitionTime` changes only when the condition's status does.
pub fn set(status: &mut Value, kind: &str, value: &str, reason: &str, message: &str) {
    let mut conditions = status["conditions"].as_array().cloned().unwrap_or_default();
    let at = conditions.iter().position(|condition| condition["type"] == kind);
    let since = at.map(|at| &conditions[at]).filter(|before| before["status"] == value);
    let since = since.map_or_else(|| time::format(time::now()).into(), |before| before["lastTransitionTime"].clone());
    let condition =
        json!({"type": kind, "status": value, "lastTransitionTime": since, "reason": reason, "message": message});
    match at {
        Some(at) => conditions[at] = condition,
        None => conditions.push(condition),
    }
    status["conditions"] = conditions.into();
}
