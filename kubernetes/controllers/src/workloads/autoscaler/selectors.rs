//! Detects autoscalers that control the same pods. They would undo each other's work, so all of them stop.

use std::{collections::HashMap, sync::Arc};

use api_client::Key;
use api_types::{ApiObject, Str, autoscaling::HorizontalPodAutoscaler, core::Pod};
use parking_lot::Mutex;
use schema::LabelSelector;

use crate::runner::View;

/// The pod selector of each autoscaler's target, as last read from its scale.
#[derive(Default)]
pub struct Selectors(Mutex<HashMap<Key, LabelSelector>>);

impl Selectors {
    pub fn set(&self, hpa: &Key, selector: Option<&str>) {
        match selector.and_then(|text| LabelSelector::parse(text).ok()) {
            Some(selector) => self.0.lock().insert(hpa.clone(), selector),
            None => self.0.lock().remove(hpa),
        };
    }

    /// The names of the other autoscalers that control one of `pods`.
    pub fn overlapping(&self, hpa: &HorizontalPodAutoscaler, pods: &[Arc<Pod>], view: &View) -> Vec<Str> {
        let mut others = view.list::<HorizontalPodAutoscaler>(hpa.namespace());
        let selectors = self.0.lock();
        others.retain(|other| match selectors.get(&Key::from_object(&**other)) {
            _ if other.name() == hpa.name() => false,
            Some(selector) => pods.iter().any(|pod| pod.labels().matches(selector)),
            // The other's scale has not been read yet.
            None => other.spec.scale_target_ref == hpa.spec.scale_target_ref,
        });
        others.iter().map(|other| other.metadata.name.clone()).collect()
    }
}
