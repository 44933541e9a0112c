//! Selects pods by their namespace and labels, and finds the selectors that match a pod without trying them all.

use std::{
    collections::{BTreeSet, HashMap},
    hash::{DefaultHasher, Hash, Hasher},
};

use api_types::{
    ApiObject, Str,
    core::{Namespace, Pod},
    meta,
    networking::{NetworkPolicy, NetworkPolicyPeer},
};
use schema::{LabelSelector, selector::Operator};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Namespaces {
    Any,
    Named(Str),
    /// A namespace that is not known yet matches no selector.
    Labelled(LabelSelector),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodSelector {
    pub namespaces: Namespaces,
    pub labels: LabelSelector,
}

impl Namespaces {
    pub fn matches(&self, name: &str, namespace: Option<&Namespace>) -> bool {
        match self {
            Self::Any => true,
            Self::Named(wanted) => wanted == name,
            Self::Labelled(selector) => namespace.is_some_and(|namespace| namespace.labels().matches(selector)),
        }
    }
}

impl PodSelector {
    pub fn everything() -> Self {
        Self { namespaces: Namespaces::Any, labels: LabelSelector::everything() }
    }

    /// Selects the pods to which a policy applies.
    pub fn of_policy(policy: &NetworkPolicy) -> Self {
        let namespaces = Namespaces::Named(policy.metadata.namespace.clone());
        Self { namespaces, labels: convert(&policy.spec.pod_selector) }
    }

    /// Returns `None` for a peer without selectors, such as an IP block.
    pub fn of_peer(policy: &NetworkPolicy, peer: &NetworkPolicyPeer) -> Option<Self> {
        let namespaces = match (peer.namespace_selector.as_deref(), &peer.pod_selector) {
            _ if peer.ip_block.is_some() => return None,
            (None, None) => return None,
            (None, Some(_)) => Namespaces::Named(policy.metadata.namespace.clone()),
            (Some(selector), _) => Namespaces::Labelled(convert(selector)),
        };
        Some(Self { namespaces, labels: peer.pod_selector.as_deref().map(convert).unwrap_or_default() })
    }

    /// `namespace` is the pod's.
    pub fn matches(&self, pod: &Pod, namespace: Option<&Namespace>) -> bool {
        #[cfg(test)]
        super::tests::MATCHES.set(super::tests::MATCHES.get() + 1);
        self.namespaces.matches(pod.namespace(), namespace) && pod.labels().matches(&self.labels)
    }

    /// The ways to index the selector, the most specific first. Each way is a list of terms, one of which every
    /// matching pod has.
    fn anchors(&self) -> Vec<Vec<u64>> {
        let name = if let Namespaces::Named(name) = &self.namespaces { name.as_str() } else { "" };
        let mut anchors = required(&self.labels, |key, value| Term::PodLabel(name, key, value).id());
        if let Namespaces::Labelled(selector) = &self.namespaces {
            anchors.extend(required(selector, |key, value| Term::NamespaceLabel(key, value).id()));
        }
        if anchors.is_empty() {
            anchors.push(vec![Term::Namespace(name).id()]);
        }
        anchors
    }
}

/// An invalid selector, which no API server accepts, selects nothing.
fn convert(selector: &meta::LabelSelector) -> LabelSelector {
    selector.to_selector().unwrap_or_else(|_| LabelSelector::nothing())
}

/// The terms for the values of each requirement that lists the allowed ones.
fn required(selector: &LabelSelector, term: impl Fn(&str, &str) -> u64) -> Vec<Vec<u64>> {
    let listing = selector.requirements().iter().filter(|it| matches!(it.operator(), Operator::In | Operator::Equals));
    listing
        .map(|requirement| requirement.values().iter().map(|value| term(requirement.key(), value)).collect())
        .collect()
}

/// A property of a pod. An empty namespace stands for any.
#[derive(Hash)]
enum Term<'a> {
    Namespace(&'a str),
    NamespaceLabel(&'a str, &'a str),
    PodLabel(&'a str, &'a str, &'a str),
}

impl Term<'_> {
    /// A collision only adds a candidate.
    fn id(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

/// The names of selectors, by a term that each requires.
pub struct SelectorIndex<N>(HashMap<u64, BTreeSet<N>>);

impl<N> Default for SelectorIndex<N> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<N: Ord + Clone> SelectorIndex<N> {
    pub fn insert(&mut self, name: &N, selector: &PodSelector) {
        // A term that many selectors require, such as `tier=web`, tells little about which of them match.
        let load =
            |terms: &Vec<u64>| terms.iter().filter_map(|term| self.0.get(term)).map(BTreeSet::len).sum::<usize>();
        for term in selector.anchors().into_iter().min_by_key(load).unwrap_or_default() {
            self.0.entry(term).or_default().insert(name.clone());
        }
    }

    pub fn remove(&mut self, name: &N, selector: &PodSelector) {
        for term in selector.anchors().into_iter().flatten() {
            if self.0.get_mut(&term).is_some_and(|names| names.remove(name) && names.is_empty()) {
                self.0.remove(&term);
            }
        }
    }

    /// Returns at least the selectors that match the pod, which is in this namespace.
    pub fn candidates(&self, pod: &Pod, namespace: Option<&Namespace>) -> BTreeSet<&N> {
        let mut found = BTreeSet::new();
        if self.0.is_empty() {
            return found;
        }
        let mut look_up = |term: Term<'_>| found.extend(self.0.get(&term.id()).into_iter().flatten());
        for name in [pod.namespace(), ""] {
            look_up(Term::Namespace(name));
            pod.labels().iter().for_each(|(key, value)| look_up(Term::PodLabel(name, key, value)));
        }
        for (key, value) in namespace.iter().flat_map(|namespace| namespace.labels()) {
            look_up(Term::NamespaceLabel(key, value));
        }
        found
    }
}
