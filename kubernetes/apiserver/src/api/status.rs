//! The API error type, which clients receive as a `Status` object.

use std::fmt;

use schema::Object;
use serde_json::{Value, json};

/// A failed request (upstream's `StatusError`).
#[derive(Debug, Clone, PartialEq)]
pub struct Status {
    pub code: u16,
    /// The machine-readable reason, such as `NotFound` or `Conflict`.
    pub reason: String,
    pub message: String,
    /// `{name, group, kind, uid, causes, retryAfterSeconds}`, or null.
    pub details: Value,
    /// The token with which an expired list can continue, or empty.
    pub continue_token: String,
}

/// The name of a resource in messages: `pods`, `deployments.apps`.
pub fn qualified(group: &str, resource: &str) -> String {
    if group.is_empty() { resource.to_owned() } else { format!("{resource}.{group}") }
}

/// An error in one field of an object (upstream's `StatusCause`).
#[derive(Debug, Clone, PartialEq)]
pub struct Cause {
    /// `FieldValueInvalid` and the like.
    pub reason: String,
    pub field: String,
    /// The message, without the field path.
    pub message: String,
}

impl From<schema::Cause> for Cause {
    fn from(cause: schema::Cause) -> Cause {
        Cause { reason: cause.reason.to_owned(), field: cause.field, message: cause.message }
    }
}

impl Cause {
    pub fn new(reason: &str, field: &str, message: impl Into<String>) -> Cause {
        Cause { reason: reason.to_owned(), field: field.to_owned(), message: message.into() }
    }

    pub fn required(field: &str, why: &str) -> Cause {
        Cause::new("FieldValueRequired", field, with_detail("Required value", why))
    }

    pub fn forbidden(field: &str, why: &str) -> Cause {
        Cause::new("FieldValueForbidden", field, with_detail("Forbidden", why))
    }

    pub fn invalid(field: &str, value: impl Into<Value>, why: &str) -> Cause {
        Cause::new("FieldValueInvalid", field, with_detail(&format!("Invalid value: {}", value.into()), why))
    }

    pub fn unsupported(field: &str, value: &str, supported: &[&str]) -> Cause {
        let supported: Vec<String> = supported.iter().map(|value| format!("{value:?}")).collect();
        let message = format!("Unsupported value: {value:?}: supported values: {}", supported.join(", "));
        Cause::new("FieldValueNotSupported", field, message)
    }
}

fn with_detail(what: &str, why: &str) -> String {
    if why.is_empty() { what.to_owned() } else { format!("{what}: {why}") }
}

impl Status {
    pub fn new(code: u16, reason: &str, message: impl Into<String>) -> Self {
        Self {
            code,
            reason: reason.to_owned(),
            message: message.into(),
            details: Value::Null,
            continue_token: String::new(),
        }
    }

    fn with_details(mut self, group: &str, kind: &str, name: &str) -> Self {
        let mut details = serde_json::Map::new();
        for (key, value) in [("name", name), ("group", group), ("kind", kind)] {
            if !value.is_empty() {
                details.insert(key.to_owned(), value.into());
            }
        }
        self.details = Value::Object(details);
        self
    }

    /// Asks the client to wait before it tries again.
    pub fn retry_after(mut self, seconds: u32) -> Self {
        if self.details.is_null() {
            self.details = json!({});
        }
        self.details["retryAfterSeconds"] = seconds.into();
        self
    }

    /// Appends a cause to `details`.
    pub fn cause(mut self, reason: &str, field: &str, message: &str) -> Self {
        if self.details.is_null() {
            self.details = json!({});
        }
        let mut cause = serde_json::Map::new();
        for (key, value) in [("reason", reason), ("message", message), ("field", field)] {
            if !value.is_empty() {
                cause.insert(key.to_owned(), value.into());
            }
        }
        match self.details["causes"].as_array_mut() {
            Some(causes) => causes.push(cause.into()),
            None => self.details["causes"] = json!([cause]),
        }
        self
    }

    pub fn not_found(group: &str, resource: &str, name: &str) -> Self {
        let message = format!("{} {name:?} not found", qualified(group, resource));
        Self::new(404, "NotFound", message).with_details(group, resource, name)
    }

    pub fn already_exists(group: &str, resource: &str, name: &str) -> Self {
        let message = format!("{} {name:?} already exists", qualified(group, resource));
        Self::new(409, "AlreadyExists", message).with_details(group, resource, name)
    }

    pub fn conflict(group: &str, resource: &str, name: &str, why: &str) -> Self {
        let message = format!("Operation cannot be fulfilled on {} {name:?}: {why}", qualified(group, resource));
        Self::new(409, "Conflict", message).with_details(group, resource, name)
    }

    pub fn unauthorized() -> Self {
        Self::new(401, "Unauthorized", "Unauthorized")
    }

    /// `resource` is empty for non-resource paths, and `name` is empty for collections.
    pub fn forbidden(group: &str, resource: &str, name: &str, why: &str) -> Self {
        let message = match (resource, name) {
            ("", _) => format!("forbidden: {why}"),
            (_, "") => format!("{} is forbidden: {why}", qualified(group, resource)),
            _ => format!("{} {name:?} is forbidden: {why}", qualified(group, resource)),
        };
        Self::new(403, "Forbidden", message).with_details(group, resource, name)
    }

    pub fn invalid(group: &str, kind: &str, name: &str, causes: &[Cause]) -> Self {
        let mut texts: Vec<String> = Vec::new();
        for cause in causes {
            let text = format!("{}: {}", cause.field, cause.message);
            if !texts.contains(&text) {
                texts.push(text);
            }
        }
        let mut message = format!("{} {name:?} is invalid", qualified(group, kind));
        match texts.as_slice() {
            [] => {}
            [text] => message.push_str(&format!(": {text}")),
            _ => message.push_str(&format!(": [{}]", texts.join(", "))),
        }
        let status = Self::new(422, "Invalid", message).with_details(group, kind, name);
        causes.iter().fold(status, |status, cause| status.cause(&cause.reason, &cause.field, &cause.message))
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(400, "BadRequest", message)
    }

    pub fn internal(why: &str) -> Self {
        Self::new(500, "InternalError", format!("Internal error occurred: {why}")).cause("", "", why)
    }

    pub fn timeout(why: &str, retry_after: u32) -> Self {
        Self::new(504, "Timeout", format!("Timeout: {why}")).retry_after(retry_after)
    }

    pub fn with_continue(mut self, token: &str) -> Self {
        token.clone_into(&mut self.continue_token);
        self
    }

    pub fn is_not_found(&self) -> bool {
        self.code == 404
    }

    pub fn is_conflict(&self) -> bool {
        self.code == 409 && self.reason != "AlreadyExists"
    }

    pub fn is_already_exists(&self) -> bool {
        self.reason == "AlreadyExists"
    }

    /// The `Status` object for the response body.
    pub fn to_object(&self) -> Object {
        let mut object = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": self.message, "reason": self.reason, "code": self.code,
        });
        if !self.details.is_null() {
            object["details"] = self.details.clone();
        }
        if !self.continue_token.is_empty() {
            object["metadata"]["continue"] = self.continue_token.as_str().into();
        }
        object
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Status {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_match_upstream() {
        let cases = [
            (Status::not_found("apps", "deployments", "x"), r#"deployments.apps "x" not found"#),
            (Status::forbidden("", "pods", "", "no"), "pods is forbidden: no"),
            (Status::forbidden("", "", "", "no"), "forbidden: no"),
            (
                Status::invalid(
                    "apps",
                    "Deployment",
                    "x",
                    &[Cause {
                        reason: "FieldValueRequired".into(),
                        field: "spec.a".into(),
                        message: "Required value".into(),
                    }],
                ),
                r#"Deployment.apps "x" is invalid: spec.a: Required value"#,
            ),
        ];
        for (status, message) in cases {
            assert_eq!(status.to_string(), message);
        }
    }
}
