//! NodeUnschedulable: a cordoned node takes only pods that tolerate the corresponding taint.

use api_types::core::{Taint, TaintEffect};

use super::NodeContext;
use crate::framework::{Plugin, Rejection};

const UNSCHEDULABLE_TAINT: &str = "node.kubernetes.io/unschedulable";

pub(super) fn filter(context: &NodeContext<'_>) -> Option<Rejection> {
    let taint = || Taint { key: UNSCHEDULABLE_TAINT.into(), effect: TaintEffect::NoSchedule, ..Taint::default() };
    (context.node.spec.unschedulable && !taint().is_tolerated_by(&context.pod.tolerations.0))
        .then(|| Rejection::unresolvable(Plugin::NodeUnschedulable, "node(s) were unschedulable"))
}
