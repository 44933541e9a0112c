//! TaintToleration: `NoSchedule` and `NoExecute` taints filter nodes, and `PreferNoSchedule` taints lower the score.

use api_types::{
    core::{Taint, TaintEffect},
    rules::find_untolerated_taint,
};

use super::NodeContext;
use crate::framework::{Plugin, Rejection};

pub(super) fn filter(context: &NodeContext<'_>) -> Option<Rejection> {
    (!is_tolerated(context))
        .then(|| Rejection::unresolvable(Plugin::TaintToleration, "node(s) had untolerated taint(s)"))
}

pub(super) fn is_tolerated(context: &NodeContext<'_>) -> bool {
    find_untolerated_taint(&context.node.spec.taints, &context.pod.tolerations.0, Taint::prevents_scheduling).is_none()
}

/// The raw score is the number of intolerable `PreferNoSchedule` taints.
pub(super) fn score(context: &NodeContext<'_>) -> i64 {
    let taints = context.node.spec.taints.iter().filter(|taint| taint.effect == TaintEffect::PreferNoSchedule);
    taints.filter(|taint| !taint.is_tolerated_by(&context.pod.tolerations.0)).count() as i64
}
