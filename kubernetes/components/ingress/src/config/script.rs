//! The directives of nginx's rewrite module: `rewrite`, `return`, `break` and `if`.

use serde::{Deserialize, Serialize};

use super::{Piece, Template, TextMatch};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Script {
    pub steps: Vec<Step>,
    /// The type of the text that a [`Step::Return`] sends. The default is `text/plain`.
    pub content_type: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Step {
    /// If the pattern matches the path, `to` gives the new path and any further query.
    Rewrite { pattern: String, to: Template, then: Then },
    /// `text` is the `Location` of a redirect, or else the body.
    Return { status: u16, text: Template },
    /// Ends the script. The request keeps its route, even if its path was rewritten.
    Break,
    /// Runs `steps` if `subject` matches `expected`, or with `is_negated`, if it does not. Without `expected`, any
    /// value matches that is neither empty nor `0`.
    If { subject: Piece, expected: Option<TextMatch>, is_negated: bool, steps: Vec<Step> },
}

/// What follows a rewrite.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Then {
    /// The next step runs. At the script's end, the new path selects a route.
    Continue,
    /// The new path selects a route at once.
    Last,
    /// As [`Step::Break`].
    Break,
    /// The client is sent to the new URL with this status.
    Redirect(u16),
}

impl Script {
    /// Returns all steps, including those inside an `if`.
    pub(crate) fn all_steps(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().flat_map(|step| {
            let inner = if let Step::If { steps, .. } = step { &steps[..] } else { &[] };
            [step].into_iter().chain(inner)
        })
    }

    /// Whether it answers some requests with an error.
    pub fn refuses(&self) -> bool {
        self.all_steps().any(|step| matches!(step, Step::Return { status: 400.., .. }))
    }
}
