//! A parsed topology spread constraint.

use api_types::{
    Labels,
    core::{NodeInclusionPolicy, TopologySpreadConstraint, UnsatisfiableConstraintAction},
};
use schema::LabelSelector;

use super::parse_selector;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SpreadConstraint {
    /// Whether `whenUnsatisfiable` is `DoNotSchedule`, which makes it a filter instead of a score.
    pub is_hard: bool,
    /// `maxSkew`.
    pub skew_max: i64,
    /// `topologyKey`.
    pub topology: String,
    /// `labelSelector`, with the pod's values for `matchLabelKeys`.
    pub labels: LabelSelector,
    pub(crate) min_domains: usize,
    pub(crate) honors_node_affinity: bool,
    pub(crate) honors_taints: bool,
}

impl SpreadConstraint {
    pub(crate) fn new(constraint: &TopologySpreadConstraint, pod_labels: &Labels) -> Self {
        let mut labels = parse_selector(constraint.label_selector.as_ref());
        if !labels.is_nothing() && !constraint.match_label_keys.is_empty() {
            let keys = constraint.match_label_keys.iter();
            let own = LabelSelector::from_set(keys.filter_map(|key| Some((key.as_str(), pod_labels.get_str(key)?))));
            labels = LabelSelector::new([labels.requirements(), own.requirements()].concat());
        }
        Self {
            is_hard: constraint.when_unsatisfiable != UnsatisfiableConstraintAction::ScheduleAnyway,
            skew_max: constraint.max_skew.max(1).into(),
            topology: constraint.topology_key.to_string(),
            labels,
            min_domains: constraint.min_domains.and_then(|count| usize::try_from(count).ok()).unwrap_or(1),
            honors_node_affinity: constraint.node_affinity_policy != Some(NodeInclusionPolicy::Ignore),
            honors_taints: constraint.node_taints_policy == Some(NodeInclusionPolicy::Honor),
        }
    }

    /// A `ScheduleAnyway` constraint without a selector, for a profile's defaults.
    pub(crate) fn soft(topology_key: &str, max_skew: i64) -> Self {
        Self {
            is_hard: false,
            skew_max: max_skew,
            topology: topology_key.into(),
            labels: LabelSelector::nothing(),
            min_domains: 1,
            honors_node_affinity: true,
            honors_taints: false,
        }
    }
}
