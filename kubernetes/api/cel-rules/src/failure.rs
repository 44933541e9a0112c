//! The error of an evaluation.

use std::fmt;

/// Messages can quote values of any size.
const MESSAGE_BYTES_MAX: usize = 4096;

/// Shortens an error message that is too long.
pub(crate) fn shortened(text: String) -> String {
    if text.len() <= MESSAGE_BYTES_MAX {
        return text;
    }
    let end = (0..=MESSAGE_BYTES_MAX).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
    format!("{}...", &text[..end])
}

/// An evaluation error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// A CEL error, such as `no such key: a`.
    Error(String),
    /// A cost limit was exceeded.
    TooCostly,
}

impl Failure {
    pub fn new(text: impl Into<String>) -> Failure {
        Failure::Error(shortened(text.into()))
    }

    pub(crate) fn no_overload() -> Failure {
        Failure::new("no such overload")
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Error(text) => out.write_str(text),
            Failure::TooCostly => out.write_str("operation cancelled: actual cost limit exceeded"),
        }
    }
}

impl std::error::Error for Failure {}
