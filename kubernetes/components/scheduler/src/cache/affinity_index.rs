//! The affinity terms of the existing pods. An incoming pod is matched once against each term that may select it.

use std::{collections::HashMap, sync::Arc};

use super::{node_counts::NodeCounts, selector_index::SelectorIndex};
use crate::framework::{AffinityTerm, AffinityTerms, NodeIndex, PodInfo};

type Term = (TermKind, AffinityTerm);

#[derive(Default)]
pub struct AffinityIndex {
    /// The number of pods on each node that have the term.
    counts: HashMap<Arc<Term>, NodeCounts>,
    by_selector: SelectorIndex<Arc<Term>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TermKind {
    RequiredAffinity,
    RequiredAntiAffinity,
    /// A preferred term with its signed weight.
    Preferred(i64),
}

impl AffinityIndex {
    /// The terms that select the pod, and some others.
    pub fn candidates<'a>(
        &'a self,
        pod: &PodInfo,
    ) -> impl Iterator<Item = (TermKind, &'a AffinityTerm, &'a NodeCounts)> {
        self.by_selector.candidates(pod.namespace(), pod.labels()).map(|term| (term.0, &term.1, &self.counts[term]))
    }

    /// `change` is 1 for an added pod and -1 for a removed one.
    pub(super) fn update(&mut self, terms: &AffinityTerms, node: NodeIndex, change: i32) {
        let affinity = terms.required_affinity.iter().map(|term| (TermKind::RequiredAffinity, term));
        let anti_affinity = terms.required_anti_affinity.iter().map(|term| (TermKind::RequiredAntiAffinity, term));
        let preferred = terms.preferred.iter().map(|(weight, term)| (TermKind::Preferred(*weight), term));
        for (kind, term) in affinity.chain(anti_affinity).chain(preferred) {
            let namespace = term.selector.only_namespace();
            let labels = &term.selector.labels;
            let term = Arc::new((kind, term.clone()));
            let counts = self.counts.entry(term.clone()).or_insert_with(|| {
                self.by_selector.insert(namespace, labels, term.clone());
                NodeCounts::default()
            });
            counts.update(node, change);
            if counts.is_empty() {
                self.counts.remove(&term);
                self.by_selector.remove(namespace, labels, |other| *other == term);
            }
        }
    }
}
