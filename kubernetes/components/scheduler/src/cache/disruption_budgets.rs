//! PodDisruptionBudgets, by the pods that they protect.

use std::sync::Arc;

use api_client::Delta;
use api_types::{ApiObject, policy::PodDisruptionBudget};
use schema::LabelSelector;

use super::selector_index::SelectorIndex;
use crate::framework::{PodInfo, parse_selector};

#[derive(Default)]
pub struct DisruptionBudgets {
    by_selector: SelectorIndex<(Arc<PodDisruptionBudget>, LabelSelector)>,
    generation: u64,
}

impl DisruptionBudgets {
    pub fn update(&mut self, delta: &Delta<PodDisruptionBudget>) {
        let selector = |budget: &PodDisruptionBudget| parse_selector(budget.spec.selector.as_ref());
        let namespace = Some(&delta.object().metadata.namespace);
        if let Some(old) = &delta.old {
            self.by_selector.remove(namespace, &selector(old), |(budget, _)| budget.name() == old.name());
        }
        // As upstream, preemption ignores a budget with an empty selector.
        if let Some(new) = &delta.new
            && let selector = selector(new)
            && !selector.is_everything()
        {
            self.by_selector.insert(namespace, &selector.clone(), (new.clone(), selector));
        }
        self.generation += 1;
    }

    /// Grows with each change.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The budgets that the pod's eviction counts against. A pod in `disruptedPods` has already been subtracted.
    pub fn protecting<'a>(&'a self, pod: &PodInfo) -> impl Iterator<Item = &'a PodDisruptionBudget> {
        let candidates = self.by_selector.candidates(pod.namespace(), pod.labels());
        let selecting = candidates.filter(|(_, selector)| !pod.labels().is_empty() && pod.labels().matches(selector));
        selecting
            .map(|(budget, _)| &**budget)
            .filter(|budget| !budget.status.disrupted_pods.contains_key(pod.object.name()))
    }
}
