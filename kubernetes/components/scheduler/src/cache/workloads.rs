//! The selectors of Services and pod controllers, for default topology spreading (`plugins/helper/spread.go`).

use std::collections::HashMap;

use api_client::Delta;
use api_types::{
    ApiObject, BuiltIn, Labels, Str,
    core::{Pod, Service},
};
use schema::LabelSelector;

use super::selector_index::SelectorIndex;
use crate::framework::ObjectKey;

#[derive(Default)]
pub struct Workloads {
    /// The names and selectors of the Services that have one.
    services: SelectorIndex<(Str, Labels)>,
    /// The selectors of ReplicaSets, StatefulSets and ReplicationControllers, by kind and key.
    controllers: HashMap<&'static str, HashMap<ObjectKey, LabelSelector>>,
}

impl Workloads {
    pub fn update_service(&mut self, delta: &Delta<Service>) {
        let ObjectKey { namespace, name } = ObjectKey::of(&**delta.object());
        if let Some(old) = &delta.old {
            self.services.remove(Some(&namespace), &old.spec.selector.to_selector(), |(other, _)| *other == name);
        }
        if let Some(selector) = delta.new.as_ref().map(|new| &new.spec.selector).filter(|own| !own.is_empty()) {
            self.services.insert(Some(&namespace), &selector.to_selector(), (name, selector.clone()));
        }
    }

    pub fn update_controller<K: BuiltIn>(&mut self, delta: &Delta<K>, selector: fn(&K) -> LabelSelector) {
        let controllers = self.controllers.entry(K::KIND).or_default();
        let key = ObjectKey::of(&**delta.object());
        match &delta.new {
            Some(controller) => controllers.insert(key, selector(controller)),
            None => controllers.remove(&key),
        };
    }

    /// Upstream's `DefaultSelector`: the requirements of the pod's Services and of its controller, if there are any.
    pub fn default_selector(&self, pod: &Pod) -> Option<LabelSelector> {
        let namespace = &pod.metadata.namespace;
        let services = self.services.candidates(namespace, pod.labels()).map(|(_, selector)| selector);
        let mut requirements = Vec::new();
        for selector in services.filter(|selector| pod.labels().contains_all(selector)) {
            requirements.extend_from_slice(selector.to_selector().requirements());
        }
        if let Some(owner) = pod.controller()
            // A custom resource may have the kind of a built-in controller.
            && matches!(owner.api_version.as_str(), "v1" | "apps/v1")
            && let Some(controllers) = self.controllers.get(owner.kind.as_str())
            && let Some(selector) =
                controllers.get(&ObjectKey { namespace: namespace.clone(), name: owner.name.clone() })
        {
            requirements.extend_from_slice(selector.requirements());
        }
        requirements.sort_by(|left, right| left.key().cmp(right.key()));
        requirements.dedup();
        (!requirements.is_empty()).then(|| LabelSelector::new(requirements))
    }
}
