//! NodePorts: the pod's host ports must be free on the node.

use super::NodeContext;
use crate::framework::{Plugin, Rejection};

const REASON: &str = "node(s) didn't have free ports for the requested pod ports";

pub(super) fn filter(context: &NodeContext<'_>) -> Option<Rejection> {
    let used = &context.usage.host_ports;
    let has_conflict = context.pod.host_ports.iter().any(|port| used.iter().any(|used| used.conflicts_with(port)));
    has_conflict.then(|| Rejection::unschedulable(Plugin::NodePorts, REASON))
}
