//! Parsed terms of pod affinity and anti-affinity.

use api_types::{
    Str,
    core::{Pod, PodAffinityTerm, WeightedPodAffinityTerm},
};
use schema::LabelSelector;

use super::parse_selector;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct AffinityTerms {
    pub required_affinity: Vec<AffinityTerm>,
    pub required_anti_affinity: Vec<AffinityTerm>,
    /// Preferred terms with their weights, which are negative for anti-affinity.
    pub preferred: Vec<(i64, AffinityTerm)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AffinityTerm {
    pub topology_key: Str,
    pub selector: PodSelector,
}

/// Selects pods by namespace and labels.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodSelector {
    pub namespaces: Vec<Str>,
    /// Selects namespaces in addition to `namespaces`.
    pub namespace_selector: LabelSelector,
    pub labels: LabelSelector,
}

impl PodSelector {
    pub(crate) fn in_namespace(namespace: &Str, labels: LabelSelector) -> Self {
        Self { namespaces: vec![namespace.clone()], namespace_selector: LabelSelector::nothing(), labels }
    }

    /// Returns `None` if the selector may apply to several namespaces.
    pub(crate) fn only_namespace(&self) -> Option<&Str> {
        self.namespaces.first().filter(|_| self.namespaces.len() == 1 && self.namespace_selector.is_nothing())
    }
}

impl AffinityTerms {
    /// Returns `None` for a pod without any term.
    pub fn of(pod: &Pod) -> Option<Self> {
        let affinity = pod.spec.affinity.as_ref()?;
        let parse = |term: &PodAffinityTerm| AffinityTerm::new(term, &pod.metadata.namespace);
        let weighted =
            |sign: i64, term: &WeightedPodAffinityTerm| (sign * i64::from(term.weight), parse(&term.pod_affinity_term));
        let mut terms = Self::default();
        if let Some(affinity) = &affinity.pod_affinity {
            terms
                .required_affinity
                .extend(affinity.required_during_scheduling_ignored_during_execution.iter().map(parse));
            let preferred = &affinity.preferred_during_scheduling_ignored_during_execution;
            terms.preferred.extend(preferred.iter().map(|term| weighted(1, term)));
        }
        if let Some(anti_affinity) = &affinity.pod_anti_affinity {
            let required = &anti_affinity.required_during_scheduling_ignored_during_execution;
            terms.required_anti_affinity.extend(required.iter().map(parse));
            let preferred = &anti_affinity.preferred_during_scheduling_ignored_during_execution;
            terms.preferred.extend(preferred.iter().map(|term| weighted(-1, term)));
        }
        (terms != Self::default()).then_some(terms)
    }
}

impl AffinityTerm {
    fn new(term: &PodAffinityTerm, pod_namespace: &Str) -> Self {
        let mut namespaces = term.namespaces.to_vec();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.push(pod_namespace.clone());
        }
        let selector = PodSelector {
            namespaces,
            namespace_selector: parse_selector(term.namespace_selector.as_ref()),
            labels: parse_selector(term.label_selector.as_ref()),
        };
        Self { topology_key: term.topology_key.clone(), selector }
    }
}
