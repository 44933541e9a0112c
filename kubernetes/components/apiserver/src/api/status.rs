//! The API error type, which clients receive as a `Status` object.

use std::{borrow::Cow, collections::HashSet, fmt};

use schema::Object;
use serde_json::{Value, json};

/// Errors quote what the client sent, so their number and size are limited.
const CAUSES_MAX: usize = 1000;
const CAUSE_BYTES_MAX: usize = 32 << 10;
const MESSAGE_BYTES_MAX: usize = 512 << 10;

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

/// Cuts out the middle of a long text, which keeps both the field and the reason around a quoted value.
pub fn shortened(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return text.into();
    }
    let boundary = |from: usize| (from..text.len()).find(|at| text.is_char_boundary(*at)).unwrap_or(text.len());
    let head = boundary(bytes_max / 2);
    let tail = boundary(text.len() - bytes_max / 2);
    format!("{}...({} bytes omitted)...{}", &text[..head], tail - head, &text[tail..]).into()
}

impl Status {
    pub fn new(code: u16, reason: &str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self {
            code,
            reason: reason.to_owned(),
            message: if message.len() > MESSAGE_BYTES_MAX {
                shortened(&message, MESSAGE_BYTES_MAX).into()
            } else {
                message
            },
            details: Value::Null,
            continue_token: String::new(),
        }
    }

    fn with_details(mut self, group: &str, kind: &str, name: &str) -> Self {
        let mut details = serde_json::Map::new();
        for (key, value) in [("name", name), ("group", group), ("kind", kind)] {
            if !value.is_empty() {
                details.insert(key.to_owned(), shortened(value, CAUSE_BYTES_MAX).into());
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
                cause.insert(key.to_owned(), shortened(value, CAUSE_BYTES_MAX).into());
            }
        }
        match self.details["causes"].as_array_mut() {
            Some(causes) if causes.len() >= CAUSES_MAX => {}
            Some(causes) => causes.push(cause.into()),
            None => self.details["causes"] = json!([cause]),
        }
        self
    }

    pub fn not_found(group: &str, resource: &str, name: &str) -> Self {
        let message = format!("{} {name:?} not found", qualified(group, resource));
        Self::new(404, "NotFound", message).with_details(group, resource, name)
    }

    pub(crate) fn already_exists(group: &str, resource: &str, name: &str) -> Self {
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
        let mut texts = Vec::new();
        let mut seen = HashSet::new();
        let mut shown = 0;
        let mut bytes = 0;
        for cause in causes.iter().take(CAUSES_MAX) {
            if bytes >= MESSAGE_BYTES_MAX / 2 {
                break;
            }
            let text =
                format!("{}: {}", shortened(&cause.field, CAUSE_BYTES_MAX), shortened(&cause.message, CAUSE_BYTES_MAX));
            (shown, bytes) = (shown + 1, bytes + text.len());
            if seen.insert((&cause.field, &cause.message)) {
                texts.push(text);
            }
        }
        if shown < causes.len() {
            texts.push("and more errors".to_owned());
        }
        let mut message = format!("{} {name:?} is invalid", qualified(group, kind));
        match texts.as_slice() {
            [] => {}
            [text] => message.push_str(&format!(": {text}")),
            _ => message.push_str(&format!(": [{}]", texts.join(", "))),
        }
        let status = Self::new(422, "Invalid", message).with_details(group, kind, name);
        causes[..shown].iter().fold(status, |status, cause| status.cause(&cause.reason, &cause.field, &cause.message))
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

    pub(crate) fn with_continue(mut self, token: &str) -> Self {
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
    pub(crate) fn to_object(&self) -> Object {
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
    fn errors_are_limited_in_number_and_size() {
        let invalid = |count: usize, value: &str| {
            let causes = (0..count).map(|at| Cause::invalid(&format!("data[{at}]"), value, "the reason"));
            Status::invalid("", "ConfigMap", "a", &causes.collect::<Vec<Cause>>())
        };
        let many = invalid(5000, "x");
        assert_eq!(many.details["causes"].as_array().unwrap().len(), CAUSES_MAX);
        assert!(many.message.ends_with("data[999]: Invalid value: \"x\": the reason, and more errors]"));
        let long = invalid(100, &"é".repeat(50_000));
        assert!(long.to_object().to_string().len() < 1 << 20);
        assert!(long.details["causes"][0]["message"].as_str().unwrap().ends_with("é\": the reason"));
    }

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
