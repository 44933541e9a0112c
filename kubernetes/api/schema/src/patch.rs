//! JSON Patch, JSON merge patch and strategic merge patch.
//!
//! A patch applies to the object in the API version of the request. The result must still be decoded like any other
//! body, because it may have unknown fields or not be an object at all.

mod diff;
mod json;
mod merge;
mod strategic;

pub use diff::{create_merge_patch, create_strategic_patch};
pub use json::{JsonPatchOutcome, apply_json_patch, try_policy_patch, unknown_patch_fields};
pub use merge::apply_merge_patch;
pub use strategic::apply_strategic_patch;

/// Why a patch was rejected. The error's text is the message of the response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatchError {
    /// 400 `BadRequest`.
    #[error("{0}")]
    NotUnderstood(String),
    /// 413 `RequestEntityTooLarge`.
    #[error("{0}")]
    TooLarge(String),
    /// 422 `Invalid`. The client gets no details.
    #[error("the server rejected our request due to an error in our request")]
    DoesNotApply {
        /// The cause, for the server's log.
        why: String,
    },
    /// 500 without a reason.
    #[error("{0}")]
    Failed(String),
}

impl PatchError {
    /// Returns the HTTP status code and the reason for the response.
    pub fn status(&self) -> (u16, &'static str) {
        match self {
            PatchError::NotUnderstood(_) => (400, "BadRequest"),
            PatchError::TooLarge(_) => (413, "RequestEntityTooLarge"),
            PatchError::DoesNotApply { .. } => (422, "Invalid"),
            PatchError::Failed(_) => (500, ""),
        }
    }
}

fn check_interrupt() -> Result<(), PatchError> {
    if crate::interrupt::is_requested() {
        return Err(PatchError::TooLarge("the patch takes too long to apply".to_owned()));
    }
    Ok(())
}

/// Returns the name that Go's error messages use for the type of a JSON value.
fn go_kind(value: &serde_json::Value) -> &'static str {
    use serde_json::Value;
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}
