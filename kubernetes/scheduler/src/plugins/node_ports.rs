//! NodePorts: the pod's host ports must be free on the node.

use super::NodeContext;
use crate::framework::{Plugin, Rejection};

const REASON: &str = "node(s) didn't have free ports for the requested pod ports";

pub(super) fn filter(context: &NodeContext<'_>) -> Option<Rejection> {
    let (pod, used) = (context.pod, &context.usage.host_ports);
    let has_conflict = !pod.host_ports.is_empty() && used.iter().any(|used| pod.conflicts_with_port(used));
    has_conflict.then(|| Rejection::unschedulable(Plugin::NodePorts, REASON))
}
