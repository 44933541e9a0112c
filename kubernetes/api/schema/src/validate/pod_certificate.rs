//! Validation of PodCertificateRequest. The API server's strategy checks the key and the issued certificate.

use super::at::At;
use super::{formats, internal, meta, signer};
use crate::Cause;
use crate::go_format::quote;

const FINAL_CONDITIONS: [&str; 3] = ["Issued", "Denied", "Failed"];
/// The fields of the status that describe the certificate.
const CERTIFICATE_FIELDS: [&str; 4] = ["certificateChain", "notBefore", "beginRefreshAt", "notAfter"];
const UID_BYTES_MAX: usize = 128;
const ANNOTATION_BYTES_MAX: usize = 256 << 10;
/// The lowest `maxExpirationSeconds`.
const LIFETIME_SECONDS_MIN: i64 = 3600;

pub fn create(request: At<'_>) {
    meta::create(request.at("metadata"), true, formats::dns_subdomain);
    let spec = request.at("spec");
    signer::signer_name(spec.at("signerName"));
    user_annotations(spec.at("unverifiedUserAnnotations"));
    for (name, uid) in [("podName", "podUID"), ("serviceAccountName", "serviceAccountUID"), ("nodeName", "nodeUID")] {
        spec.at(name).check_format(formats::dns_subdomain);
        let uid = spec.at(uid);
        if uid.is_empty() {
            uid.invalid("must not be empty");
        } else if uid.len() > UID_BYTES_MAX {
            uid.too_long(UID_BYTES_MAX);
        }
    }
    let seconds = spec.at("maxExpirationSeconds");
    let max = lifetime_seconds_max(spec.at("signerName").text());
    if !(LIFETIME_SECONDS_MIN..=max).contains(&seconds.int()) {
        seconds.invalid(&format!("must be in the range [{LIFETIME_SECONDS_MIN}, {max}]"));
    }
}

/// The highest `maxExpirationSeconds` for a signer.
pub fn lifetime_seconds_max(signer_name: &str) -> i64 {
    let days = if signer::is_kubernetes(signer_name) { 1 } else { 91 };
    days * 24 * 3600
}

/// Validates what a pod passes on to the signer.
pub fn user_annotations(annotations: At<'_>) {
    let mut size = 0;
    for (key, value) in annotations.entries() {
        size += key.len() + value.len();
        let key = key.to_lowercase();
        let errors = formats::qualified_name(&key);
        for error in &errors {
            annotations.invalid_as(key.as_str(), error);
        }
        if errors.is_empty() && !key.contains('/') {
            annotations.invalid_as(key.as_str(), "must be a domain-prefixed key (such as \"acme.io/foo\")");
        }
    }
    if size > ANNOTATION_BYTES_MAX {
        annotations.too_long(ANNOTATION_BYTES_MAX);
    }
}

pub fn update(request: At<'_>, old: At<'_>) {
    meta::update(request.at("metadata"), old.at("metadata"));
    internal::immutable(request.at("spec"), old.at("spec"), "certificates.k8s.io/v1beta1.PodCertificateRequestSpec");
}

/// The status is written once, together with the condition that ends the request.
pub fn status_update(request: At<'_>, old: At<'_>) {
    let errors = request.count();
    meta::update(request.at("metadata"), old.at("metadata"));
    if request.count() > errors {
        return;
    }
    let status = request.at("status");
    conditions(status.at("conditions"));
    if request.count() > errors {
        return;
    }
    let before = old.at("status");
    let is_changed = |field: &&'static str| {
        let new = status.at(field);
        let was = before.at(field);
        new.value != was.value && !(new.is_empty() && was.is_empty())
    };
    let is_any_changed = CERTIFICATE_FIELDS.iter().chain(&["conditions"]).any(is_changed);
    match (final_condition(before), final_condition(status)) {
        (Some(_), _) if is_any_changed => {
            status.invalid_without_value("immutable after PodCertificateRequest is issued, denied, or failed");
        }
        (None, Some("Denied" | "Failed")) if CERTIFICATE_FIELDS.iter().any(|field| !status.at(field).is_empty()) => {
            status.invalid_without_value(
                "non-condition status fields must be empty when denying or failing the PodCertificateRequest",
            );
        }
        (None, None) if is_any_changed => {
            status.invalid_without_value(
                r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#,
            );
        }
        _ => {}
    }
}

fn final_condition(status: At<'_>) -> Option<&str> {
    let held = status.at("conditions").items().filter(|condition| condition.at("status").text() == "True");
    held.map(|condition| condition.at("type").text()).find(|kind| FINAL_CONDITIONS.contains(kind))
}

fn conditions(at: At<'_>) {
    let mut has_final = false;
    for (index, condition) in at.items().enumerate() {
        // Upstream's paths have a dot before the index here.
        let reject = |field: &'static str, reason, problem: &str, detail: &str| {
            let message = format!("{problem}: {}: {detail}", quote(condition.at(field).text()));
            at.adopt(Cause { reason, field: format!("[{index}].{field}"), message });
        };
        let unsupported = |field, values: &str| {
            reject(field, "FieldValueNotSupported", "Unsupported value", &format!("supported values: {values}"));
        };
        if !FINAL_CONDITIONS.contains(&condition.at("type").text()) {
            unsupported("type", r#""Issued", "Denied", "Failed""#);
            continue;
        }
        if has_final {
            let detail = r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#;
            reject("type", "FieldValueInvalid", "Invalid value", detail);
        }
        has_final = true;
        if condition.at("status").text() != "True" {
            unsupported("status", r#""True""#);
        }
    }
    meta::conditions(at);
}
