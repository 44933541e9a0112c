//! Why a pod has no node. The scheduler's own filters run on a copy of the cluster, which gives the reasons of each
//! node where the scheduler's message has only counts.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api_types::{
    ApiObject, Str,
    core::{Namespace, Node, PersistentVolume, Pod, PodConditionType},
    rules::PodResourcesOptions,
};
use scheduler::WhatIf;

use crate::{Finding, claim, machine, node, overview, reader::Reader, text};

const UNSCHEDULABLE: &str = "Unschedulable";
/// The reason of a pod that a silent node would take if it were there.
pub const NO_OTHER_NODE: &str = "NoOtherNode";
/// The taints that a node gets for being away.
const ABSENCE_TAINTS: [&str; 3] =
    ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable", overview::OUT_OF_SERVICE];
/// The number of different reasons that are listed.
const LINES_MAX: usize = 10;
const ANY_STEP: &str = "Change the pod or a node so that these reasons no longer apply, or add a node.";

/// Why one node does not take the pod.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Obstacle {
    text: String,
    next_step: &'static str,
}

pub async fn findings(reader: &mut Reader<'_>, pod: &Pod) -> Vec<Finding> {
    let finding = finding(reader, pod).await;
    if finding.reason == UNSCHEDULABLE
        && let Some(absent) = fitting_silent_node(reader, pod).await
    {
        let cause = "No other node can take the pod.".to_owned();
        return vec![absent, Finding { reason: NO_OTHER_NODE, cause, ..finding }];
    }
    vec![finding]
}

/// The finding for a silent node on which the pod would run if all machines were there.
async fn fitting_silent_node(reader: &mut Reader<'_>, pod: &Pod) -> Option<Finding> {
    let overview = overview::read(reader).await?;
    let silent: BTreeSet<&str> = overview.silent().map(|node| node.name()).collect();
    silent.first()?;
    let mut nodes = reader.list::<Node>("").await?;
    for node in nodes.iter_mut().filter(|node| silent.contains(node.name())) {
        Arc::make_mut(node).spec.taints.retain(|taint| !ABSENCE_TAINTS.contains(&taint.key.as_str()));
    }
    // A node that returns ends its deleted pods, among them the one that this pod replaces.
    let mut pods = reader.list::<Pod>("").await?;
    pods.retain(|other| !other.is_deleted() || !silent.contains(other.spec.node_name.as_str()));
    let rejections = rejections(reader, pod, &nodes, &pods).await?;
    let name = silent.iter().find(|name| rejections.get(**name).is_some_and(Vec::is_empty))?;
    machine::named(reader, name).await
}

async fn finding(reader: &mut Reader<'_>, pod: &Pod) -> Finding {
    if !pod.spec.scheduling_gates.is_empty() {
        let gates = text::list(pod.spec.scheduling_gates.iter().map(|gate| &gate.name));
        let next = "Check the controller that should remove them from spec.schedulingGates.";
        return Finding::new("SchedulingGated", format!("Scheduling gates hold the pod back: {gates}."), next);
    }
    let condition = pod.status.conditions.find(PodConditionType::PodScheduled);
    if let Some(node) = pod.status.nominated_node_name.non_empty() {
        let cause = format!(
            "The scheduler has chosen the node {node}. The pod waits until other pods have been stopped to make room \
             there, or until its volumes and devices are ready."
        );
        return Finding::new("NotScheduled", cause, "Wait, and ask again.").with(condition.map(|own| &own.message));
    }
    let Some(condition) = condition else {
        let cause = format!("The scheduler {} has not handled the pod yet.", pod.spec.scheduler_name);
        return Finding::new("NotScheduled", cause, "If this lasts, check that a scheduler of this name runs.");
    };
    if !claim::names(pod).is_empty() {
        let volumes = reader.list::<PersistentVolume>("").await.unwrap_or_default();
        if let Some(finding) = volumes.iter().find_map(|volume| held(volume, pod)) {
            return finding;
        }
    }
    let recorded = format!("The scheduler says: {}", condition.message);
    let by_node = obstacles(reader, pod).await.unwrap_or_default();
    let mut groups: BTreeMap<&Option<Obstacle>, Vec<&Str>> = BTreeMap::new();
    for (node, obstacle) in &by_node {
        groups.entry(obstacle).or_default().push(node);
    }
    let mut groups = Vec::from_iter(groups);
    groups.sort_by_key(|(_, nodes)| Reverse(nodes.len()));

    let line = |(obstacle, nodes): &(&Option<Obstacle>, Vec<&Str>)| {
        let text = obstacle.as_ref().map_or("passes the default filters now", |it| it.text.as_str());
        format!("{}: {text}", text::list(nodes))
    };
    let mut details: Vec<String> = groups.iter().take(LINES_MAX).map(line).collect();
    // Devices, storage capacity and a configured scheduler have reasons that only its own message knows.
    if groups.is_empty() || groups.len() > LINES_MAX || groups.iter().any(|(obstacle, _)| obstacle.is_none()) {
        details.push(recorded);
    }
    let mut steps: Vec<&str> = Vec::new();
    for obstacle in groups.iter().filter_map(|(obstacle, _)| obstacle.as_ref()) {
        if !steps.contains(&obstacle.next_step) {
            steps.push(obstacle.next_step);
        }
    }
    let next = if steps.is_empty() { ANY_STEP.to_owned() } else { steps.join(" Or: ") };
    Finding::new(UNSCHEDULABLE, "No node can take the pod.", next).with(details)
}

/// A volume that is leaving its node fits no node, whatever is changed in the pod or the nodes.
fn held(volume: &PersistentVolume, pod: &Pod) -> Option<Finding> {
    let why = volume.annotation(local_volume::state::HOLD)?;
    let holder = volume.spec.claim_ref.as_ref()?;
    let namespace = holder.namespace.as_str();
    let name = holder.name.to_string();
    if namespace != pod.namespace() || !claim::names(pod).contains(&name) {
        return None;
    }
    let next = format!(
        "`rudder volume list` shows the progress. If the claim is recovering from a damaged backup, run `rudder volume \
         restore -n {namespace} {name} --node NODE` with an earlier --to or --allow-incomplete."
    );
    Some(Finding::new(UNSCHEDULABLE, format!("The pod waits for the claim {name}: {why}."), next))
}

/// The reasons of each node. Returns `None` if something that the filters need cannot be read, or if the reason is the
/// same for all nodes.
async fn rejections(
    reader: &mut Reader<'_>,
    pod: &Pod,
    nodes: &[Arc<Node>],
    pods: &[Arc<Pod>],
) -> Option<BTreeMap<Str, Vec<String>>> {
    let mut namespaces: Vec<Arc<Namespace>> = Vec::new();
    if pods.iter().any(|pod| pod.spec.affinity.is_some()) {
        namespaces = reader.list("").await?;
    }
    let mut claims = Vec::new();
    let mut volumes = Vec::new();
    let mut classes = Vec::new();
    if !claim::names(pod).is_empty() {
        claims = reader.list(pod.namespace()).await?;
        volumes = reader.list("").await?;
        classes = reader.list("").await?;
    }

    let mut cluster = WhatIf::default();
    namespaces.iter().for_each(|namespace| cluster.insert_namespace(namespace));
    nodes.iter().for_each(|node| cluster.insert_node(node.clone()));
    classes.into_iter().for_each(|class| cluster.insert_storage_class(class));
    volumes.into_iter().for_each(|volume| cluster.insert_volume(volume));
    claims.into_iter().for_each(|claim| cluster.insert_claim(claim));
    pods.iter().filter(|other| other.uid() != pod.uid()).for_each(|other| cluster.insert_pod(other.clone()));
    Some(BTreeMap::from_iter(cluster.rejections(Arc::new(pod.clone())).ok()?))
}

async fn obstacles(reader: &mut Reader<'_>, pod: &Pod) -> Option<Vec<(Str, Option<Obstacle>)>> {
    let nodes = reader.list::<Node>("").await?;
    let pods = reader.list::<Pod>("").await?;
    let rejections = rejections(reader, pod, &nodes, &pods).await?;
    let mut on_node: BTreeMap<&str, Vec<&Pod>> = BTreeMap::new();
    for other in pods.iter().filter(|other| !other.is_terminal() && other.uid() != pod.uid()) {
        on_node.entry(&other.spec.node_name).or_default().push(other);
    }
    let obstacle = |node: &Node| {
        let others = on_node.get(node.name()).map_or(&[][..], Vec::as_slice);
        let all = rejections.get(node.name())?.iter().map(|reason| describe(reason, pod, node, others));
        all.reduce(|first, next| Obstacle { text: format!("{}; {}", first.text, next.text), ..first })
    };
    Some(nodes.iter().map(|node| (node.metadata.name.clone(), obstacle(node))).collect())
}

/// Adds the figures, taints or labels that the scheduler's reason leaves out. `others` are the node's pods.
fn describe(reason: &str, pod: &Pod, node: &Node, others: &[&Pod]) -> Obstacle {
    let (text, next_step) = if let Some(resource) = reason.strip_prefix("Insufficient ") {
        let request = |pod: &Pod| pod.requests(&PodResourcesOptions::default()).amount(resource);
        let total = node.status.allocatable.amount(resource);
        let used: schema::Quantity = others.iter().map(|other| request(other)).sum();
        (
            format!(
                "not enough {resource}: the pod requests {}, the node has {total}, other pods take {used}",
                request(pod)
            ),
            "Lower the pod's requests, remove other pods, or add a node.",
        )
    } else if reason.contains("untolerated taint") {
        let taints = node.spec.taints.iter().filter(|it| it.prevents_scheduling());
        let taints = taints.filter(|taint| !taint.is_tolerated_by(&pod.spec.tolerations)).map(|taint| {
            format!("{}{}{}:{}", taint.key, if taint.value.is_empty() { "" } else { "=" }, taint.value, taint.effect)
        });
        let taints = text::list(taints);
        match node::not_ready(node) {
            Some(_) => (format!("it is not Ready, and has the taint {taints}"), "Repair the nodes that are not Ready."),
            None => (format!("the pod does not tolerate {taints}"), "Give the pod a toleration, or remove the taint."),
        }
    } else if reason.contains("Pod's node affinity/selector") {
        let mut lacking = pod.spec.node_selector.clone();
        lacking.retain(|key, value| node.label(key) != Some(value.as_str()));
        let text = match lacking.is_empty() {
            true => "it does not match the pod's required node affinity".to_owned(),
            false => format!("it lacks the label {} of the pod's nodeSelector", text::labels(&lacking)),
        };
        (text, "Label a node, or correct the pod's nodeSelector or affinity.")
    } else if reason.contains("were unschedulable") {
        ("it is cordoned".to_owned(), "Run `kubectl uncordon` for a cordoned node.")
    } else if let Some((port, holder)) = host_port_holder(pod, others).filter(|_| reason.contains("free ports")) {
        let next = match is_earlier_revision(pod, holder) {
            true => {
                "An old pod keeps the port until a new one is ready: give the Deployment the strategy Recreate, or \
                     maxSurge 0 and maxUnavailable 1."
            }
            false => "Use another hostPort or a Service, or run no more such pods than there are nodes.",
        };
        (format!("its host port {port} is taken by the pod {}/{}", holder.namespace(), holder.name()), next)
    } else if reason == "Too many pods" {
        let limit = node.status.allocatable.amount("pods");
        (
            format!("it has reached its limit of {limit} pods"),
            "Remove pods, raise the kubelet's max-pods, or add a node.",
        )
    } else {
        (reason.trim_start_matches("node(s) ").to_owned(), ANY_STEP)
    };
    Obstacle { text, next_step }
}

/// The first host port of the pod that one of the others has too.
fn host_port_holder<'a>(pod: &Pod, others: &[&'a Pod]) -> Option<(i32, &'a Pod)> {
    let ports = |pod: &Pod| -> Vec<(i32, String)> {
        let all = pod.spec.all_containers().flat_map(|container| &container.ports);
        all.filter(|port| port.host_port != 0).map(|port| (port.host_port, port.protocol.to_string())).collect()
    };
    let wanted = ports(pod);
    others.iter().find_map(|other| Some((ports(other).into_iter().find(|port| wanted.contains(port))?.0, *other)))
}

/// Whether the pods are of two ReplicaSets of one Deployment, whose names differ only in the template's hash.
fn is_earlier_revision(pod: &Pod, other: &Pod) -> bool {
    let deployment = |pod: &Pod| {
        let name = pod.controller()?.name.strip_suffix(pod.label("pod-template-hash")?)?;
        Some(format!("{}/{name}", pod.namespace()))
    };
    let is_other_template = pod.label("pod-template-hash") != other.label("pod-template-hash");
    is_other_template && deployment(pod).is_some() && deployment(pod) == deployment(other)
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::json;

    use local_volume::state::HOLD;

    use super::*;

    #[test]
    fn a_pod_waits_for_its_held_volume() {
        let spec = json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]});
        let pod = Pod::from_json(&json!({"metadata": {"namespace": "shop"}, "spec": spec})).unwrap();
        let with = |annotation: &str, namespace: &str, name: &str| {
            let volume = json!({
                "metadata": {"annotations": {annotation: "it is being restored"}},
                "spec": {"claimRef": {"namespace": namespace, "name": name}},
            });
            held(&PersistentVolume::from_json(&volume).unwrap(), &pod)
        };
        let found = with(HOLD, "shop", "data").unwrap();
        assert_eq!(found.cause, "The pod waits for the claim data: it is being restored.");
        assert!(found.next_step.contains("rudder volume restore -n shop data"));
        assert!(with("other", "shop", "data").is_none());
        assert!(with(HOLD, "other", "data").is_none());
        assert!(with(HOLD, "shop", "other").is_none());
    }
}
