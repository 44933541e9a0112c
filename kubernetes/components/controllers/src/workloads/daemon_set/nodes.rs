//! Which nodes should run a daemon pod, which pods they have, and the pod for a node.

use std::{collections::BTreeMap, sync::Arc};

use api_types::{
    ApiObject, List, Str,
    apps::DaemonSet,
    core::{
        Node, NodeSelector, NodeSelectorOperator, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, Taint,
        TaintEffect::{NoExecute, NoSchedule},
        Toleration, TolerationOperator,
    },
    rules::{RequiredNodeAffinity, find_untolerated_taint},
};

use crate::{objects::pods, workloads::history::REVISION_HASH_LABEL};

pub const TEMPLATE_GENERATION_ANNOTATION: &str = "deprecated.daemonset.template.generation";
pub const TEMPLATE_GENERATION_LABEL: &str = "pod-template-generation";
const NODE_NAME_FIELD: &str = "metadata.name";

/// A node, which may not exist, and the DaemonSet's pods on it.
#[derive(Default)]
pub struct NodePods {
    pub name: Str,
    pub exists: bool,
    /// The node gets a pod if it has none.
    pub should_run: bool,
    /// A pod that is already on the node may stay.
    pub should_continue_running: bool,
    /// Bound pods first, then by age.
    pub pods: Vec<Arc<Pod>>,
}

/// All nodes, and the missing nodes that pods refer to, ordered by name.
pub fn pods_by_node(set: &DaemonSet, nodes: &[Arc<Node>], owned: &[Arc<Pod>]) -> Vec<NodePods> {
    let spec = &set.spec.template.spec;
    let affinity = RequiredNodeAffinity::new(spec);
    let tolerations = tolerations(spec);
    let existing = nodes.iter().map(|node| {
        let fits = spec.node_name.non_empty().is_none_or(|name| name == node.name()) && affinity.matches(node);
        let tolerates =
            |filter: fn(&Taint) -> bool| find_untolerated_taint(&node.spec.taints, &tolerations, filter).is_none();
        let entry = NodePods {
            name: node.metadata.name.clone(),
            exists: true,
            should_run: fits && tolerates(Taint::prevents_scheduling),
            should_continue_running: fits && tolerates(|taint| taint.effect == NoExecute),
            pods: Vec::new(),
        };
        (node.name(), entry)
    });
    let mut by_name: BTreeMap<&str, NodePods> = existing.collect();
    for pod in owned.iter().filter(|pod| !(pod.is_terminal() && pod.is_deleted())) {
        if let Some(name) = target_node_name(pod) {
            let missing = || NodePods { name: name.into(), ..NodePods::default() };
            by_name.entry(name).or_insert_with(missing).pods.push(pod.clone());
        }
    }
    for node in by_name.values_mut() {
        // `owned` is ordered by name, which breaks the ties.
        node.pods.sort_by_key(|pod| (pod.spec.node_name.is_empty(), pod.metadata.creation_timestamp));
    }
    by_name.into_values().collect()
}

/// The node that a pod is bound to, or that its node affinity names.
fn target_node_name(pod: &Pod) -> Option<&str> {
    pod.spec.node_name.non_empty().or_else(|| {
        let terms = &pod.spec.required_node_affinity()?.node_selector_terms;
        let mut fields = terms.iter().flat_map(|term| &term.match_fields);
        let name = fields.find(|field| field.key == NODE_NAME_FIELD && field.operator == NodeSelectorOperator::In)?;
        name.values.first()?.non_empty()
    })
}

/// Daemon pods tolerate the taints for node problems, because they may be what repairs the node.
fn tolerations(spec: &PodSpec) -> List<Toleration> {
    let always = [
        ("not-ready", NoExecute),
        ("unreachable", NoExecute),
        ("disk-pressure", NoSchedule),
        ("memory-pressure", NoSchedule),
        ("pid-pressure", NoSchedule),
        ("unschedulable", NoSchedule),
    ];
    let mut all = spec.tolerations.clone();
    for (name, effect) in always.into_iter().chain(spec.host_network.then_some(("network-unavailable", NoSchedule))) {
        let key = format!("node.kubernetes.io/{name}").into();
        let added = Toleration { key, operator: TolerationOperator::Exists, effect, ..Toleration::default() };
        // A toleration of the template for the same taint is replaced, even if it has `tolerationSeconds`.
        let is_same = |own: &&mut Toleration| {
            own.key == added.key && own.effect == added.effect && own.operator == added.operator && own.value.is_empty()
        };
        match all.iter_mut().find(is_same) {
            Some(own) => *own = added,
            None => all.push(added),
        }
    }
    all
}

pub fn new_pod(set: &DaemonSet, node: &Str, hash: &str) -> Pod {
    let mut pod = pods::from_template(&set.spec.template, set);
    pod.metadata.labels.insert(REVISION_HASH_LABEL, hash);
    if let Some(generation) = set.annotation(TEMPLATE_GENERATION_ANNOTATION) {
        pod.metadata.labels.insert(TEMPLATE_GENERATION_LABEL, generation);
    }
    pod.spec.tolerations = tolerations(&pod.spec);
    let is_node = NodeSelectorRequirement {
        key: NODE_NAME_FIELD.into(),
        operator: NodeSelectorOperator::In,
        values: [node.clone()].into(),
        ..NodeSelectorRequirement::default()
    };
    let term = NodeSelectorTerm { match_fields: [is_node].into(), ..NodeSelectorTerm::default() };
    let required = NodeSelector { node_selector_terms: [term].into(), ..NodeSelector::default() };
    let affinity = pod.spec.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
    affinity.required_during_scheduling_ignored_during_execution = Some(required.into());
    pod
}
