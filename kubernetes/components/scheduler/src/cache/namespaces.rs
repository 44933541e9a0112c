//! The labels of the namespaces, which decide what a `namespaceSelector` selects.

use std::collections::HashMap;

use api_types::{Labels, Str};

use crate::framework::{PodInfo, PodSelector};

#[derive(Default)]
pub struct Namespaces(HashMap<Str, Labels>);

impl Namespaces {
    /// `None` removes the namespace. Returns whether anything changed.
    pub fn set(&mut self, name: &Str, labels: Option<&Labels>) -> bool {
        let old = match labels {
            Some(labels) => self.0.insert(name.clone(), labels.clone()),
            None => self.0.remove(name),
        };
        old.as_ref() != labels
    }

    pub fn selects(&self, selector: &PodSelector, pod: &PodInfo) -> bool {
        let namespace = pod.namespace();
        let by_labels = || selector.namespace_selector.matches_by(|key| self.0.get(namespace)?.get_str(key));
        (selector.namespaces.contains(namespace) || by_labels()) && pod.labels().matches(&selector.labels)
    }
}
