//! NodeDeclaredFeatures: the node must list the features that the pod requires in `status.declaredFeatures`.

use super::NodeContext;
use crate::framework::{Plugin, Rejection};

pub(super) fn filter(context: &NodeContext<'_>) -> Option<Rejection> {
    let declared = &context.node.status.declared_features;
    (!context.pod.required_features.iter().all(|required| declared.iter().any(|feature| feature == required)))
        .then(|| Rejection::unresolvable(Plugin::NodeDeclaredFeatures, "node(s) didn't match Pod's required features"))
}
