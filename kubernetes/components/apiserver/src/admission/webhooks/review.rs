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
    let object = &attributes.object;
    let old = attributes.old();
    let (kind, resource) = kind_and_resource(attributes);
    let (sent_kind, sent_resource) = kind_and_resource(sent);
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

/// Why a webhook's `AdmissionReview` is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ResponseError {
    #[error("webhook response was absent")]
    Absent,
    #[error("expected response.uid={expected:?}, got {found:?}")]
    Uid { expected: String, found: String },
    #[error("expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {version}, Kind={kind}")]
    Kind { version: String, kind: String },
    #[error("webhook returned response.patch but not response.patchType")]
    PatchWithoutType,
    #[error("webhook returned response.patchType but not response.patch")]
    TypeWithoutPatch,
    #[error("validating webhook may not return response.patch")]
    ValidatingWithPatch,
    #[error("validating webhook may not return response.patchType")]
    ValidatingWithPatchType,
    #[error("unsupported patch type {0:?}")]
    PatchType(String),
    #[error("received undecodable patch in webhook response: {0}")]
    PatchEncoding(#[from] base64::DecodeError),
    #[error("received undecodable patch in webhook response: {0}")]
    PatchSyntax(#[from] serde_json::Error),
    #[error("received undecodable patch in webhook response: it is not a list of operations")]
    PatchShape,
}

/// Parses and validates the response to the request with this `uid`.
pub fn parse_response(review: &Value, uid: &str, version: &str, is_mutating: bool) -> Result<Response, ResponseError> {
    let response = review.get("response").filter(|response| response.is_object()).ok_or(ResponseError::Absent)?;
    let patch = response.text("/patch");
    let kind = response["patchType"].as_str();
    if version == "v1" {
        let given = response.text("/uid");
        if given != uid {
            return Err(ResponseError::Uid { expected: uid.to_owned(), found: given.to_owned() });
        }
        if review["apiVersion"] != "admission.k8s.io/v1" || review["kind"] != "AdmissionReview" {
            let version = review.text("/apiVersion");
            let kind = review.text("/kind");
            return Err(ResponseError::Kind { version: version.to_owned(), kind: kind.to_owned() });
        }
        match (is_mutating, patch.is_empty(), kind) {
            (true, false, None) => return Err(ResponseError::PatchWithoutType),
            (true, true, Some(_)) => return Err(ResponseError::TypeWithoutPatch),
            (false, false, _) => return Err(ResponseError::ValidatingWithPatch),
            (false, _, Some(_)) => return Err(ResponseError::ValidatingWithPatchType),
            _ => {}
        }
    }
    let allowed = response["allowed"] == true;
    let patch = match kind {
        // A bad patch must not turn a denial into a failed call, which `failurePolicy: Ignore` lets pass.
        _ if !is_mutating || !allowed || patch.is_empty() => None,
        Some(kind) if version == "v1" && kind != "JSONPatch" => return Err(ResponseError::PatchType(kind.to_owned())),
        _ => decode_patch(patch)?,
    };
    let texts = |value: &Value| value.as_str().map(str::to_owned);
    let annotations = response["auditAnnotations"].as_object().into_iter().flatten();
    Ok(Response {
        allowed,
        patch,
        warnings: response.items("/warnings").iter().filter_map(texts).collect(),
        annotations: annotations.filter_map(|(key, value)| Some((key.clone(), texts(value)?))).collect(),
        status: response["status"].clone(),
    })
}

/// `None` for a patch without operations. Go encodes a nil slice as `null`.
fn decode_patch(text: &str) -> Result<Option<Value>, ResponseError> {
    let bytes = BASE64_STANDARD.decode(text)?;
    // serde_json only supplies the message for a patch that does not parse.
    let patch: Value = schema::codec::parse_json(&bytes).map_or_else(|| serde_json::from_slice(&bytes), Ok)?;
    match patch {
        Value::Null => Ok(None),
        Value::Array(operations) => Ok((!operations.is_empty()).then_some(Value::Array(operations))),
        _ => Err(ResponseError::PatchShape),
    }
}

/// The Status that the client receives when a webhook denies the request.
pub fn rejection_status(hook: &Hook, status: &Value) -> Status {
    let by = format!("admission webhook {:?} denied the request", hook.name);
    let message = status.text("/message");
    let reason = status.text("/reason");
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
