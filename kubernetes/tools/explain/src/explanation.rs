//! The answer, as JSON and as text.

use std::fmt;

use api_types::{ApiObject, BuiltIn};
use serde::Serialize;

use crate::text::{paragraph, printable, shell_word};

/// The reason of a finding that quotes an event.
pub const WARNING: &str = "Warning";
/// The reason for a response such as 403. A page that wants a login or another method works, so it is only a warning.
pub const REQUEST_REFUSED: &str = "RequestRefused";

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Explanation {
    /// For a connection, its Service.
    pub object: ObjectRef,
    /// Nothing was found, and nothing was left unchecked.
    pub healthy: bool,
    pub summary: String,
    /// Root causes come before their consequences.
    pub findings: Vec<Finding>,
    /// What could not be read, and why.
    pub not_checked: Vec<String>,
    /// What may be a mistake, and may be intended or over. It has no effect on `healthy`.
    pub hints: Vec<Finding>,
    pub checked: Vec<String>,
    /// What the verdict says nothing about.
    pub not_tried: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    /// A fixed word for scripts, such as `CrashLoop`.
    pub reason: &'static str,
    /// The objects from the one that was asked about to the one with the cause.
    pub chain: Vec<ObjectRef>,
    pub cause: String,
    /// The evidence: messages, log lines, reasons by node.
    pub details: Vec<String>,
    /// Empty if the cause says it all.
    pub next_step: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ObjectRef {
    pub kind: String,
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
}

/// The result of a kind's check. The chains of its findings start below the object.
pub struct Diagnosis {
    /// A clause such as `1 of 3 pods ready`.
    pub state: String,
    pub findings: Vec<Finding>,
}

impl ObjectRef {
    pub(crate) fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self { kind: kind.into(), namespace: namespace.into(), name: name.into() }
    }

    pub(crate) fn named<K: BuiltIn>(namespace: &str, name: &str) -> Self {
        Self::new(K::KIND, if K::NAMESPACED { namespace } else { "" }, name)
    }

    pub(crate) fn of(object: &dyn ApiObject) -> Self {
        Self::new(object.kind(), object.namespace(), object.name())
    }

    /// A command such as `kubectl edit -n shop service/web`, in backquotes.
    pub(crate) fn kubectl(&self, verb: &str) -> String {
        let object = shell_word(&format!("{}/{}", self.kind.to_lowercase(), self.name));
        match self.namespace.as_str() {
            "" => format!("`kubectl {verb} {object}`"),
            namespace => format!("`kubectl {verb} -n {} {object}`", shell_word(namespace)),
        }
    }
}

impl Finding {
    pub(crate) fn new(reason: &'static str, cause: impl Into<String>, next_step: impl Into<String>) -> Self {
        Self { reason, chain: Vec::new(), cause: cause.into(), details: Vec::new(), next_step: next_step.into() }
    }

    /// Adds details, except empty ones.
    pub(crate) fn with(mut self, details: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.details.extend(details.into_iter().map(Into::into).filter(|detail: &String| !detail.is_empty()));
        self
    }

    /// Puts an object at the start of the chain.
    pub(crate) fn at(mut self, object: ObjectRef) -> Self {
        self.chain.insert(0, object);
        self
    }

    /// Whether it quotes a Warning event or a refused request. Even as a hint, that rules out "no problem found".
    pub(crate) fn is_warning(&self) -> bool {
        is_warning(self.reason)
    }

    pub(crate) fn printable(mut self) -> Self {
        let names = self.chain.iter_mut().flat_map(|it| [&mut it.kind, &mut it.namespace, &mut it.name]);
        for text in names.chain([&mut self.cause, &mut self.next_step]).chain(&mut self.details) {
            *text = printable(text);
        }
        self
    }

    /// Objects of `namespace` are named without it.
    pub(crate) fn write(&self, f: &mut fmt::Formatter<'_>, label: &str, namespace: &str) -> fmt::Result {
        let link = |object: &ObjectRef| match object.namespace == namespace {
            true => format!("{} {}", object.kind, object.name),
            false => object.to_string(),
        };
        let chain: Vec<String> = self.chain.iter().map(link).collect();
        writeln!(f, "\n{label}{}: {}\n  {}", self.reason, chain.join(" > "), self.cause)?;
        self.details.iter().try_for_each(|detail| writeln!(f, "    {detail}"))?;
        if self.next_step.is_empty() { Ok(()) } else { writeln!(f, "  Next step: {}", self.next_step) }
    }
}

pub fn is_warning(reason: &str) -> bool {
    [WARNING, REQUEST_REFUSED].contains(&reason)
}

/// Puts an object at the start of each chain.
pub fn through(object: &ObjectRef, findings: Vec<Finding>) -> Vec<Finding> {
    findings.into_iter().map(|finding| finding.at(object.clone())).collect()
}

impl fmt::Display for ObjectRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{} {}{slash}{}", self.kind, self.namespace, self.name)
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.summary)?;
        self.findings.iter().try_for_each(|finding| finding.write(f, "", &self.object.namespace))?;
        if !self.not_checked.is_empty() {
            writeln!(f, "\nNot checked:")?;
        }
        self.not_checked.iter().try_for_each(|line| writeln!(f, "  {line}"))?;
        self.hints.iter().try_for_each(|hint| hint.write(f, "Hint, ", &self.object.namespace))?;
        if !self.findings.is_empty() {
            return Ok(());
        }
        write!(f, "{}{}", paragraph("Checked", &self.checked), paragraph("Not tried", &self.not_tried))
    }
}
