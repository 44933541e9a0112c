//! Scheduling without a cluster, for explanations, simulations and benchmarks.

use std::sync::Arc;

use api_client::Delta;
use api_types::{
    Str,
    core::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, Service},
    storage::StorageClass,
};

use crate::{
    cache::Cache,
    framework::{FitError, PodParser, Profile},
    plugins::{self, Cycle, EquivalenceCache, Filters},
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

    /// Adds a pod to the node in its `spec.nodeName`. A pod that has none, or has ended, is ignored.
    pub fn insert_pod(&mut self, pod: Arc<Pod>) {
        let node_name = pod.spec.node_name.clone();
        if !node_name.is_empty() && !pod.is_terminal() {
            self.cache.set_pod(self.parser.parse(pod), &node_name);
        }
    }

    pub fn insert_namespace(&mut self, namespace: &Namespace) {
        self.cache.set_namespace_labels(&namespace.metadata.name, Some(&namespace.metadata.labels));
    }

    pub fn insert_claim(&mut self, claim: Arc<PersistentVolumeClaim>) {
        self.cache.update_claim(&Delta { old: None, new: Some(claim) });
    }

    pub fn insert_volume(&mut self, volume: Arc<PersistentVolume>) {
        self.cache.storage.volumes.update(&Delta { old: None, new: Some(volume) });
    }

    pub fn insert_storage_class(&mut self, class: Arc<StorageClass>) {
        self.cache.storage.update_class(&Delta { old: None, new: Some(class) });
    }

    /// Returns each node's name with the reasons of the first Filter plugin that rejects it for the pod. A feasible
    /// node has none. ResourceClaims are not considered. The error is a reason that applies to all nodes.
    pub fn rejections(&mut self, pod: Arc<Pod>) -> Result<Vec<(Str, Vec<String>)>, FitError> {
        let pod = &*self.parser.parse(pod);
        let profile = &self.profile;
        let cache = &self.cache;
        plugins::check_pod(pod, cache)?;
        Ok(EquivalenceCache::default().with_class((0, profile), &pod.signature, cache, |class| {
            let filters = Filters::new(Cycle { profile, pod, cache, class, claims: None });
            let reasons = |index| filters.filter_without(index, &[]).into_iter().flat_map(|it| it.reasons);
            let nodes = cache.nodes().iter().enumerate().filter(|(_, node)| node.object.is_some());
            nodes.map(|(index, node)| (node.name.clone(), reasons(index).map(String::from).collect())).collect()
        }))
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
}
