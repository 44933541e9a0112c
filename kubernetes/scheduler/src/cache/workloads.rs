//! The selectors of Services and pod controllers, for default topology spreading (`plugins/helper/spread.go`).

use std::collections::HashMap;

use api_client::Delta;
use api_types::{
    ApiObject, BuiltIn, Labels, Str,
    core::{Pod, Service},
};
use schema::LabelSelector;

use crate::framework::ObjectKey;

#[derive(Default)]
pub struct Workloads {
    /// Selectors by namespace and name.
    services: HashMap<Str, HashMap<Str, Labels>>,
    /// The selectors of ReplicaSets, StatefulSets and ReplicationControllers, by kind and key.
    controllers: HashMap<&'static str, HashMap<ObjectKey, LabelSelector>>,
}

impl Workloads {
    pub fn update_service(&mut self, delta: &Delta<Service>) {
        let ObjectKey { namespace, name } = ObjectKey::of(&**delta.object());
        let services = self.services.entry(namespace.clone()).or_default();
        match delta.new.as_ref().filter(|service| !service.spec.selector.is_empty()) {
            Some(service) => services.insert(name, service.spec.selector.clone()),
            None => services.remove(&name),
        };
        if services.is_empty() {
            self.services.remove(&namespace);
        }
    }

    pub fn update_controller<K: BuiltIn>(&mut self, delta: &Delta<K>, selector: fn(&K) -> LabelSelector) {
        let (controllers, key) = (self.controllers.entry(K::KIND).or_default(), ObjectKey::of(&**delta.object()));
        match &delta.new {
            Some(controller) => controllers.insert(key, selector(controller)),
            None => controllers.remove(&key),
        };
    }

    /// Upstream's `DefaultSelector`: the requirements of the pod's Services and of its controller, if there are any.
    pub fn default_selector(&self, pod: &Pod) -> Option<LabelSelector> {
        let namespace = &pod.metadata.namespace;
        let services = self.services.get(namespace).into_iter().flat_map(HashMap::values);
        let mut requirements = Vec::new();
        for selector in services.filter(|selector| pod.labels().contains_all(selector)) {
            requirements.extend_from_slice(selector.to_selector().requirements());
        }
        if let Some(owner) = pod.controller()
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
