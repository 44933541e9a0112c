//! Why a Filter plugin rejected a node, and why no node is feasible for a pod.

use std::{borrow::Cow, collections::BTreeMap, fmt};

use super::{Plugin, PluginSet};

/// The result of a Filter plugin for an infeasible node (upstream's `Status`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    pub plugin: Plugin,
    /// Whether preemption cannot help (upstream's `UnschedulableAndUnresolvable`).
    pub is_unresolvable: bool,
    pub reasons: Vec<Cow<'static, str>>,
}

impl Rejection {
    /// A rejection that removing pods from the node may resolve.
    pub fn unschedulable(plugin: Plugin, reason: &'static str) -> Self {
        Self { plugin, is_unresolvable: false, reasons: vec![Cow::Borrowed(reason)] }
    }

    pub fn unresolvable(plugin: Plugin, reason: &'static str) -> Self {
        Self { is_unresolvable: true, ..Self::unschedulable(plugin, reason) }
    }
}

/// No node is feasible for a pod. It is displayed as upstream's message.
#[derive(Clone, Debug, Default, thiserror::Error)]
pub struct FitError {
    node_count: usize,
    /// A reason that applies to all nodes.
    pre_filter_message: Box<str>,
    /// The number of nodes that were rejected for each reason.
    reasons: BTreeMap<String, usize>,
    pub(crate) unschedulable_plugins: PluginSet,
    /// The outcome of preemption.
    pub(crate) post_filter_message: Box<str>,
}

impl FitError {
    pub(crate) fn new(node_count: usize) -> Self {
        Self { node_count, ..Self::default() }
    }

    /// An error that does not depend on the node. Preemption is not tried for it.
    pub(crate) fn pre_filter(node_count: usize, plugin: Plugin, reason: impl fmt::Display) -> Self {
        Self {
            node_count,
            pre_filter_message: reason.to_string().into(),
            unschedulable_plugins: PluginSet::of(&[plugin]),
            // Upstream appends this, because its first PostFilter plugin misses the state of its skipped PreFilter.
            post_filter_message: "not found".into(),
            ..Self::default()
        }
    }

    pub(crate) fn add_rejection(&mut self, rejection: &Rejection, nodes: usize) {
        self.unschedulable_plugins.insert(rejection.plugin);
        for reason in &rejection.reasons {
            self.add_reason(reason, nodes);
        }
    }

    pub(crate) fn add_reason(&mut self, reason: &str, nodes: usize) {
        if let Some(count) = self.reasons.get_mut(reason) {
            *count += nodes;
        } else if nodes > 0 {
            self.reasons.insert(reason.to_owned(), nodes);
        }
    }
}

impl fmt::Display for FitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.node_count == 0 {
            return f.write_str("no nodes available to schedule pods");
        }
        write!(f, "0/{} nodes are available:", self.node_count)?;
        if !self.pre_filter_message.is_empty() {
            write!(f, " {}.", self.pre_filter_message)?;
        } else if !self.reasons.is_empty() {
            let mut reasons: Vec<_> = self.reasons.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
            reasons.sort();
            write!(f, " {}.", reasons.join(", "))?;
        }
        if !self.post_filter_message.is_empty() {
            write!(f, " {}", self.post_filter_message)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_counted_and_sorted_as_text() {
        let mut error = FitError::new(13);
        for _ in 0..10 {
            error.add_rejection(&Rejection::unschedulable(Plugin::NodeResourcesFit, "Insufficient cpu"), 1);
        }
        error.add_reason("node(s) had untolerated taint(s)", 3);
        error.post_filter_message = "preemption: none".into();
        let text =
            "0/13 nodes are available: 10 Insufficient cpu, 3 node(s) had untolerated taint(s). preemption: none";
        assert_eq!(error.to_string(), text);
    }
}
