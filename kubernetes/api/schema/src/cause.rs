//! A field error, in the format of `apimachinery/pkg/util/validation/field`.

use std::fmt;

/// One validation error. Clients match on all three fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    /// The error type, such as `FieldValueInvalid`.
    pub reason: &'static str,
    /// The field path, such as `spec.containers[0].image`.
    pub field: String,
    /// The message without the field path: `Invalid value: "x": must be …`.
    pub message: String,
}

impl fmt::Display for Cause {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}", self.field, self.message)
    }
}
