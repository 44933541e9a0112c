//! NodeAffinity: the pod's `nodeSelector` and node affinity, and the profile's `addedAffinity`.

use super::NodeContext;
use crate::{
    cache::Cache,
    framework::{FitError, Plugin, PodInfo, Rejection},
};

pub(super) fn check_pod(pod: &PodInfo, cache: &Cache) -> Result<(), FitError> {
    if pod.signature.node_names.as_ref().is_some_and(Vec::is_empty) {
        return Err(FitError::pre_filter(cache.node_count(), Plugin::NodeAffinity, "pod affinity terms conflict"));
    }
    Ok(())
}

pub(super) fn filter_added_affinity(context: &NodeContext<'_>) -> Option<Rejection> {
    (!context.profile.nodes.as_ref()?.matches(context.node))
        .then(|| Rejection::unresolvable(Plugin::NodeAffinity, "node(s) didn't match scheduler-enforced node affinity"))
}

pub(super) fn filter(context: &NodeContext<'_>) -> Option<Rejection> {
    (!context.pod.required_node_affinity.matches(context.node))
        .then(|| Rejection::unresolvable(Plugin::NodeAffinity, "node(s) didn't match Pod's node affinity/selector"))
}

/// The raw score is the sum of the weights of the matching preferred terms.
pub(super) fn score(context: &NodeContext<'_>) -> i64 {
    let added = context.profile.liked.iter().filter(|(_, term)| term.matches(context.node));
    context.pod.preferred_node_affinity.score(context.node) + added.map(|(weight, _)| weight).sum::<i64>()
}
