//! Label selectors and field selectors.

mod fields;
mod labels;

pub use fields::{FieldSelector, Term};
pub use labels::{LabelSelector, Operator, Requirement};

/// An invalid selector. Its text is the message of the 400 response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SelectorError(pub(crate) String);
