//! NodePorts: the pod's host ports must be free on the node.

use super::NodeContext;
use crate::framework::{NodeInfo, Plugin, Rejection};

const REASON: &str = "node(s) didn't have free ports for the requested pod ports";
const INGRESS_REASON: &str = "node(s) had ports 80 and 443 in use by the built-in Ingress proxy";

pub(super) fn filter(context: &NodeContext<'_>) -> Option<Rejection> {
    let pod = context.pod;
    let used = &context.usage.host_ports;
    if let Some(namespace) = pod.ingress_port_namespace.as_deref()
        && NodeInfo::ingress_yields_to(context.node).is_some_and(|allowed| allowed != namespace)
    {
        return Some(Rejection::unresolvable(Plugin::NodePorts, INGRESS_REASON));
    }
    let has_conflict = !pod.host_ports.is_empty() && used.iter().any(|used| pod.conflicts_with_port(used));
    has_conflict.then(|| Rejection::unschedulable(Plugin::NodePorts, REASON))
}
