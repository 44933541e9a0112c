//! Scheduling without a cluster, for simulations and benchmarks.

use std::sync::Arc;

use api_client::Delta;
use api_types::{
    Json,
    core::{Node, Pod, Service},
};
use schema::Object;
use tracing::warn;

use crate::{
    cache::Cache,
    framework::{FitError, PodParser, Profile},
    schedule::Algorithm,
};

/// A simulated cluster that is scheduled with the default profile.
#[derive(Default)]
pub struct WhatIf {
    profile: Profile,
    cache: Cache,
    algorithm: Algorithm,
    parser: PodParser,
}

impl WhatIf {
    pub fn insert_node(&mut self, node: Arc<Node>) {
        self.cache.set_node(node);
    }

    /// The pods that a Service selects are spread by default.
    pub fn insert_service(&mut self, service: Arc<Service>) {
        self.cache.workloads.update_service(&Delta { old: None, new: Some(service) });
    }

    /// Assigns the pod to the best node, and returns that node's name. `spec.nodeName` is ignored.
    pub fn schedule(&mut self, mut pod: Arc<Pod>) -> Result<&str, FitError> {
        if !pod.spec.node_name.is_empty() {
            Arc::make_mut(&mut pod).spec.node_name = "".into();
        }
        let pod = self.parser.parse(pod);
        let result = self.algorithm.schedule_pod(&pod, (0, &self.profile), &self.cache);
        let node = result.map_err(|unschedulable| *unschedulable.error)?;
        let name = self.cache.nodes()[node].name.clone();
        self.cache.set_pod(pod, &name);
        Ok(&self.cache.nodes()[node].name)
    }

    #[deprecated(note = "use `insert_node`")]
    pub fn add_node(&mut self, node: Object) {
        match Node::from_json(&node) {
            Ok(node) => self.insert_node(node.into()),
            Err(error) => warn!(%error, "ignoring an invalid Node"),
        }
    }

    #[deprecated(note = "use `insert_service`")]
    pub fn add_service(&mut self, service: Object) {
        match Service::from_json(&service) {
            Ok(service) => self.insert_service(service.into()),
            Err(error) => warn!(%error, "ignoring an invalid Service"),
        }
    }

    #[deprecated(note = "use `schedule`")]
    pub fn add_pod(&mut self, pod: &Object) -> Result<&str, String> {
        let pod = Pod::from_json(pod).map_err(|error| error.to_string())?;
        self.schedule(pod.into()).map_err(|error| error.to_string())
    }
}
