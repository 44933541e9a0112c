//! Autoscalers that control the same pods would undo each other's work, so they all stop.

use std::{collections::HashMap, sync::Arc};

use api_client::{Key, resource::HORIZONTAL_POD_AUTOSCALERS};
use parking_lot::Mutex;
use schema::{LabelSelector, Object, ObjectExt};

use crate::View;

/// The pod selector of each autoscaler's target, as last read from its scale.
#[derive(Default)]
pub struct Selectors(Mutex<HashMap<Key, LabelSelector>>);

impl Selectors {
    pub fn set(&self, autoscaler: &Key, selector: Option<&str>) {
        match selector.filter(|text| !text.is_empty()).and_then(|text| LabelSelector::parse(text).ok()) {
            Some(selector) => self.0.lock().insert(autoscaler.clone(), selector),
            None => self.0.lock().remove(autoscaler),
        };
    }

    /// The names of the other autoscalers that control one of `pods`.
    pub fn rivals(&self, autoscaler: &Object, pods: &[Arc<Object>], view: &dyn View) -> Vec<String> {
        let others = view.list(&HORIZONTAL_POD_AUTOSCALERS, autoscaler.namespace());
        let selectors = self.0.lock();
        let is_rival = |other: &&Arc<Object>| match selectors.get(&Key::of(other)) {
            Some(selector) => pods.iter().any(|pod| selector.matches(pod)),
            // Its scale has not been read yet.
            None => other["spec"]["scaleTargetRef"] == autoscaler["spec"]["scaleTargetRef"],
        };
        let others = others.iter().filter(|other| other.name() != autoscaler.name());
        others.filter(is_rival).map(|other| other.name().to_owned()).collect()
    }
}
