//! Formats several errors as one message.

use std::fmt::Display;

/// One error as it is, or several in brackets. Duplicates are kept.
pub fn aggregate(errors: &[impl Display]) -> String {
    match errors {
        [one] => one.to_string(),
        many => format!("[{}]", many.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")),
    }
}
