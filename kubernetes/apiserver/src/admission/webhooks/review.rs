//! AdmissionReview requests and responses.

use base64::{Engine, prelude::BASE64_STANDARD};
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use super::hook::Hook;
use crate::{
    api::{Attributes, Status},
    authentication::user_info,
};

pub struct Response {
    pub allowed: bool,
    /// JSON Patch operations.
    pub patch: Option<Value>,
    pub warnings: Vec<String>,
    pub annotations: Vec<(String, String)>,
    /// The reason for a rejection.
    pub status: Value,
}

/// Group, version and kind of an object.
fn kind(object: &Object) -> Value {
    let version = object.text("/apiVersion");
    let (group, version) = version.split_once('/').unwrap_or(("", version));
    json!({"group": group, "version": version, "kind": object.text("/kind")})
}

/// The GroupVersionKind and GroupVersionResource of a request.
fn kind_and_resource(attributes: &Attributes) -> (Value, Value) {
    let Attributes { group, version, resource, object, .. } = attributes;
    let kind = kind(if object.is_null() { attributes.old() } else { object });
    (kind, json!({"group": group, "version": version, "resource": resource}))
}

/// Builds an AdmissionReview. `attributes` are in the webhook's API version, `sent` in the client's.
pub fn request(attributes: &Attributes, sent: &Attributes, uid: &str, version: &str) -> Value {
    let Attributes { subresource, namespace, name, .. } = attributes;
    let (object, old) = (&attributes.object, attributes.old());
    let ((kind, resource), (sent_kind, sent_resource)) = (kind_and_resource(attributes), kind_and_resource(sent));
    let mut request = json!({
        "uid": uid, "kind": kind, "resource": resource, "requestKind": sent_kind, "requestResource": sent_resource,
        "operation": attributes.operation.as_str(), "userInfo": user_info(&attributes.user),
        "object": object, "oldObject": old, "dryRun": attributes.dry_run, "options": attributes.options,
    });
    for (field, text) in
        [("name", name), ("namespace", namespace), ("subResource", subresource), ("requestSubResource", subresource)]
    {
        if !text.is_empty() {
            request[field] = text.as_str().into();
        }
    }
    json!({"kind": "AdmissionReview", "apiVersion": format!("admission.k8s.io/{version}"), "request": request})
}

/// Parses and validates the response to the request with this `uid`.
pub fn parse_response(review: &Value, uid: &str, version: &str, is_mutating: bool) -> Result<Response, String> {
    let response =
        review.get("response").filter(|response| response.is_object()).ok_or("webhook response was absent")?;
    let (patch, kind) = (response.text("/patch"), response["patchType"].as_str());
    if version == "v1" {
        let given = response.text("/uid");
        if given != uid {
            return Err(format!("expected response.uid={uid:?}, got {given:?}"));
        }
        if review["apiVersion"] != "admission.k8s.io/v1" || review["kind"] != "AdmissionReview" {
            let (version, kind) = (review.text("/apiVersion"), review.text("/kind"));
            let got = format!("{version}, Kind={kind}");
            return Err(format!("expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {got}"));
        }
        let wrong = match (is_mutating, patch.is_empty(), kind) {
            (true, false, None) => "webhook returned response.patch but not response.patchType",
            (true, true, Some(_)) => "webhook returned response.patchType but not response.patch",
            (false, false, _) => "validating webhook may not return response.patch",
            (false, _, Some(_)) => "validating webhook may not return response.patchType",
            _ => "",
        };
        if !wrong.is_empty() {
            return Err(wrong.to_owned());
        }
    }
    if let Some(kind) = kind.filter(|kind| *kind != "JSONPatch") {
        return Err(format!("unsupported patch type {kind:?}"));
    }
    let undecodable = |error: String| format!("received undecodable patch in webhook response: {error}");
    let patch: Option<Value> = match patch {
        _ if !is_mutating => None,
        "" => None,
        text => {
            let bytes = BASE64_STANDARD.decode(text).map_err(|error| undecodable(error.to_string()))?;
            Some(serde_json::from_slice(&bytes).map_err(|error| undecodable(error.to_string()))?)
        }
    };
    let texts = |value: &Value| value.as_str().map(str::to_owned);
    let annotations = response["auditAnnotations"].as_object().into_iter().flatten();
    Ok(Response {
        allowed: response["allowed"] == true,
        patch: patch.filter(|patch| patch.as_array().is_none_or(|operations| !operations.is_empty())),
        warnings: response.items("/warnings").iter().filter_map(texts).collect(),
        annotations: annotations.filter_map(|(key, value)| Some((key.clone(), texts(value)?))).collect(),
        status: response["status"].clone(),
    })
}

/// The Status that the client receives when a webhook denies the request.
pub fn rejection_status(hook: &Hook, status: &Value) -> Status {
    let by = format!("admission webhook {:?} denied the request", hook.name);
    let (message, reason) = (status.text("/message"), status.text("/reason"));
    let message = match (message, reason) {
        ("", "") => format!("{by} without explanation"),
        ("", reason) => format!("{by}: {reason}"),
        (message, _) => format!("{by}: {message}"),
    };
    let code = status.int("/code").and_then(|code| u16::try_from(code).ok()).filter(|code| (400..600).contains(code));
    let mut rejection = Status::new(code.unwrap_or(400), reason, message);
    rejection.details = status["details"].clone();
    rejection
}
