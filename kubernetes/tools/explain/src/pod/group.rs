//! Explains many pods with few requests: one pod stands for all with the same symptoms, and equal findings are merged.

use std::{fmt::Write as _, sync::Arc};

use api_types::{
    ApiObject,
    core::{Node, Pod, PodConditionType},
};

use crate::{Finding, ObjectRef, claim, machine, overview, reader::Reader, text};

/// The number of pods that are examined for one owner or Service.
const EXAMINED_MAX: usize = 20;

/// The chains of the findings start at a pod.
pub async fn findings(reader: &mut Reader<'_>, pods: &[Arc<Pod>]) -> Vec<Finding> {
    let troubled: Vec<&Pod> = pods.iter().map(|pod| &**pod).filter(|pod| !super::is_fine(pod)).collect();
    let down = nodes_that_are_down(reader, pods).await;
    let mut groups: Vec<(String, Vec<&Pod>)> = Vec::new();
    let mut skipped = 0;
    for pod in troubled {
        let symptoms = symptoms(pod, &down);
        match groups.iter().position(|(known, _)| *known == symptoms) {
            Some(at) => groups[at].1.push(pod),
            None if groups.len() < EXAMINED_MAX => groups.push((symptoms, vec![pod])),
            None => skipped += 1,
        }
    }
    if skipped > 0 {
        reader.not_checked.push(format!("{} with other symptoms: ask about each", text::count(skipped, "more pod")));
    }

    let mut merged: Vec<(Finding, Vec<&Pod>)> = Vec::new();
    for (_, pods) in groups {
        for finding in super::findings(reader, pods[0]).await {
            match merged.iter_mut().find(|(known, _)| known.reason == finding.reason && known.cause == finding.cause) {
                Some((_, known)) => known.extend(&pods),
                None => merged.push((finding, pods.clone())),
            }
        }
    }
    merged.sort_by_key(|(finding, _)| finding.reason == super::STARTING);
    merged.into_iter().map(|(finding, pods)| for_pods(finding, &pods)).collect()
}

/// Adds the hints about pods whose status is fine. Beyond their events, one ready pod is examined for all.
pub async fn add_hints(reader: &mut Reader<'_>, pods: &[Arc<Pod>]) {
    if let Some(pod) = pods.iter().find(|pod| pod.is_ready() && !pod.is_deleted()) {
        super::running::add_hints(reader, pod).await;
    }
    for pod in pods.iter().filter(|pod| super::is_fine(pod)) {
        super::add_warnings(reader, pod).await;
    }
}

/// Nodes are read only if a pod on one of them has a problem.
pub async fn nodes_that_are_down(reader: &mut Reader<'_>, pods: &[Arc<Pod>]) -> Vec<Arc<Node>> {
    if pods.iter().all(|pod| super::is_fine(pod) || pod.spec.node_name.is_empty()) {
        return Vec::new();
    }
    let Some(nodes) = overview::read(reader).await else { return Vec::new() };
    nodes.troubled.values().filter(|node| !overview::is_ready(node)).cloned().collect()
}

fn for_pods(mut finding: Finding, pods: &[&Pod]) -> Finding {
    if pods.len() > 1 {
        let names = text::list(pods.iter().map(|pod| pod.name()));
        finding.details.insert(0, format!("{} pods have this problem: {names}", pods.len()));
    }
    finding.at(ObjectRef::of(pods[0]))
}

/// Has everything in which pods with different causes differ, and nothing else, such as times or names.
pub fn symptoms(pod: &Pod, down: &[Arc<Node>]) -> String {
    let status = &pod.status;
    let owner = pod.controller().map_or(pod.uid(), |owner| owner.uid.as_str());
    let revision = pod.label("controller-revision-hash");
    let is_node_down = machine::is_marked(pod) || down.iter().any(|node| node.name() == pod.spec.node_name);
    let node = is_node_down.then_some(&pod.spec.node_name);
    let scheduling = status.conditions.find(PodConditionType::PodScheduled).map(|it| &it.message);
    let is_waiting = super::statuses(pod).all(|it| it.state.waiting.is_some());
    let claims = if is_waiting || is_node_down { claim::names(pod) } else { Vec::new() };
    let ending = (&status.phase, &status.reason, pod.is_deleted(), &pod.metadata.finalizers);
    let mut symptoms = format!("{:?}", (owner, revision, node, scheduling, claims, ending));
    for container in super::statuses(pod) {
        let waiting = container.state.waiting.as_ref().map(|it| &it.reason);
        let ended = super::container::failed_run(container).map(|it| (it.exit_code, &it.reason));
        let _ = write!(symptoms, "{:?}", (container.ready, waiting, ended));
    }
    symptoms
}
