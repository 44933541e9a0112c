//! The question and the answer of a survey.

use std::fmt;

use serde::Serialize;

use crate::{Finding, ObjectRef, text};

/// What a survey covers. The default is the whole cluster, with reads only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    /// Empty for the whole cluster.
    pub namespace: String,
    /// Whether kubelets and the pod network are tried, through the API server and with the caller's permissions.
    pub connects: bool,
    /// Only the objects of this kind are examined. It is written as kubectl takes it.
    pub kind: Option<String>,
    pub(super) is_overview: bool,
}

impl Scope {
    /// One namespace, or the whole cluster if it is empty.
    pub fn namespace(namespace: &str) -> Self {
        Self { namespace: namespace.into(), ..Self::default() }
    }

    /// For monitoring: it tries the kubelets and the pod network, and reads no log.
    #[must_use]
    pub fn as_overview(&self) -> Self {
        Self { is_overview: true, ..Self::namespace(&self.namespace) }
    }
}

/// Everything that is broken, grouped by root cause.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Survey {
    /// Nothing was found, and nothing was left unchecked.
    pub healthy: bool,
    pub summary: String,
    /// Those that affect the most objects come first.
    pub causes: Vec<RootCause>,
    /// What may be a mistake, and may be intended or pass by itself. It leaves `healthy` standing.
    pub hints: Vec<RootCause>,
    /// What was read or tried, such as `12 pods`.
    pub checked: Vec<String>,
    /// What could not be read, and why.
    pub not_checked: Vec<String>,
    /// Further evidence that could not be had. It leaves `healthy` standing.
    pub not_tried: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RootCause {
    /// A fixed word for scripts, such as `CrashLoop`.
    pub reason: &'static str,
    /// The object with the cause. It may not exist.
    pub object: ObjectRef,
    pub cause: String,
    /// The evidence: messages, log lines, reasons by node.
    pub details: Vec<String>,
    pub next_step: String,
    /// The other objects that are broken because of it.
    pub affected: Vec<ObjectRef>,
}

impl RootCause {
    pub(crate) fn finding(&self) -> Finding {
        let affected = (!self.affected.is_empty()).then(|| format!("Affects: {}", text::list(&self.affected)));
        Finding::new(self.reason, &self.cause, &self.next_step)
            .with(&self.details)
            .with(affected)
            .at(self.object.clone())
    }
}

impl fmt::Display for Survey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.summary)?;
        self.causes.iter().try_for_each(|cause| cause.finding().write(f, "", ""))?;
        self.hints.iter().try_for_each(|hint| hint.finding().write(f, "Hint, ", ""))?;
        write!(f, "{}{}", text::paragraph("Checked", &self.checked), text::paragraph("Not tried", &self.not_tried))?;
        if !self.not_checked.is_empty() {
            writeln!(f, "\nNot checked:")?;
        }
        self.not_checked.iter().try_for_each(|line| writeln!(f, "  {line}"))
    }
}
