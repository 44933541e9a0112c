//! The affinity terms of the existing pods. An incoming pod is matched against each distinct term once.

use std::collections::{HashMap, hash_map::Entry};

use crate::framework::{AffinityTerm, AffinityTerms, NodeIndex};

/// The number of pods on each node that have a term.
type PodCounts = HashMap<NodeIndex, i64>;

#[derive(Default)]
pub struct AffinityIndex(HashMap<(TermKind, AffinityTerm), PodCounts>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TermKind {
    RequiredAffinity,
    RequiredAntiAffinity,
    /// A preferred term with its signed weight.
    Preferred(i64),
}

impl AffinityIndex {
    pub fn terms(&self) -> impl Iterator<Item = (TermKind, &AffinityTerm, &PodCounts)> {
        self.0.iter().map(|((kind, term), counts)| (*kind, term, counts))
    }

    /// `change` is 1 for an added pod and -1 for a removed one.
    pub(super) fn update(&mut self, terms: &AffinityTerms, node: NodeIndex, change: i64) {
        let affinity = terms.required_affinity.iter().map(|term| (TermKind::RequiredAffinity, term));
        let anti_affinity = terms.required_anti_affinity.iter().map(|term| (TermKind::RequiredAntiAffinity, term));
        let preferred = terms.preferred.iter().map(|(weight, term)| (TermKind::Preferred(*weight), term));
        for (kind, term) in affinity.chain(anti_affinity).chain(preferred) {
            let mut counts = match self.0.entry((kind, term.clone())) {
                Entry::Occupied(counts) => counts,
                vacant => vacant.insert_entry(PodCounts::new()),
            };
            let count = counts.get_mut().entry(node).or_default();
            *count += change;
            if *count == 0 {
                counts.get_mut().remove(&node);
            }
            if counts.get().is_empty() {
                counts.remove();
            }
        }
    }
}
