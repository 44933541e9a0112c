//! An explanation with its hints, and with what it rests on.

use std::fmt;

use serde::Serialize;

use crate::{Explanation, Finding, ObjectRef, printable, reader::Reader, text};

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Report {
    #[serde(flatten)]
    pub explanation: Explanation,
    /// What may be a mistake, and may be intended or over. It has no effect on `healthy`.
    pub hints: Vec<Finding>,
    pub checked: Vec<String>,
    /// What the verdict says nothing about.
    pub not_tried: Vec<String>,
}

impl Report {
    pub(crate) fn new(object: ObjectRef, summary: String, findings: Vec<Finding>, reader: &Reader<'_>) -> Self {
        Self {
            explanation: Explanation::new(object, summary, findings, reader.not_checked.clone()),
            hints: reader.hints.iter().cloned().map(Finding::printable).collect(),
            checked: reader.evidence.iter().map(|line| printable(line)).collect(),
            not_tried: reader.untried.iter().map(|line| printable(line)).collect(),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.explanation)?;
        self.hints.iter().try_for_each(|hint| hint.write(f, "Hint, ", &self.explanation.object.namespace))?;
        if !self.explanation.findings.is_empty() {
            return Ok(());
        }
        write!(f, "{}{}", text::paragraph("Checked", &self.checked), text::paragraph("Not tried", &self.not_tried))
    }
}
