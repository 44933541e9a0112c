//! What `rudder status` and `rudder doctor` report: findings with their cure.

use serde::{Deserialize, Serialize};

/// Of a finding, a check or a whole report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Skipped,
    Ok,
    /// The cluster works, but a part of it does not, or soon will not.
    Warning,
    Error,
}

impl Severity {
    pub fn of<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Self {
        findings.into_iter().map(|finding| finding.severity).max().unwrap_or(Self::Ok)
    }

    pub(crate) fn error_if(is_error: bool) -> Self {
        if is_error { Self::Error } else { Self::Warning }
    }

    pub fn label(self) -> &'static str {
        match self {
            Self::Skipped => "skipped",
            Self::Ok => "ok",
            Self::Warning => "WARNING",
            Self::Error => "ERROR",
        }
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    pub severity: Severity,
    pub message: String,
    pub cure: String,
    /// Shell commands that apply the cure.
    pub commands: Vec<String>,
}

impl Finding {
    pub fn new(severity: Severity, message: impl Into<String>, cure: impl Into<String>) -> Self {
        Self { severity, message: message.into(), cure: cure.into(), commands: Vec::new() }
    }

    pub fn warning(message: impl Into<String>, cure: impl Into<String>) -> Self {
        Self::new(Severity::Warning, message, cure)
    }

    pub fn error(message: impl Into<String>, cure: impl Into<String>) -> Self {
        Self::new(Severity::Error, message, cure)
    }

    /// The message follows `head`, and the other lines are aligned with it.
    pub fn render(&self, head: &str) -> String {
        let indent = " ".repeat(head.len());
        let mut text = format!("{head}{}\n{indent}fix: {}\n", printable(&self.message), printable(&self.cure));
        text.extend(self.commands.iter().map(|command| format!("{indent}  {}\n", printable(command))));
        text
    }
}

/// Names and messages come from other programs and machines, and must not move the cursor or add a line.
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// The last line of a report.
pub(crate) fn tally<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> String {
    let (errors, warnings): (Vec<&Finding>, _) = findings.into_iter().partition(|it| it.severity == Severity::Error);
    if errors.is_empty() && warnings.is_empty() {
        return "No problems found.\n".into();
    }
    format!("{}, {}.\n", count(errors.len(), "error"), count(warnings.len(), "warning"))
}

pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// The first few items, and how many others there are.
pub(crate) fn some_of(items: &[impl AsRef<str>]) -> String {
    const SHOWN: usize = 3;
    let shown = items.iter().take(SHOWN).map(AsRef::as_ref).collect::<Vec<&str>>().join(", ");
    if items.len() > SHOWN { format!("{shown} and {} more", items.len() - SHOWN) } else { shown }
}

pub(crate) fn size(bytes: i64) -> String {
    let mebibytes = bytes as f64 / f64::from(1 << 20);
    if mebibytes < 1024.0 { format!("{mebibytes:.1} MiB") } else { format!("{:.1} GiB", mebibytes / 1024.0) }
}
