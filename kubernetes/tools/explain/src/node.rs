//! Nodes that are not ready, are short of a resource, or take no new pods.

use api_types::{
    ApiObject, Condition as _,
    core::{Event, Node, NodeConditionType},
};

use crate::{
    Finding,
    explanation::Diagnosis,
    machine,
    overview::{NOT_READY, OUT_OF_SERVICE, is_out_of_service, is_silent},
    reader::Reader,
    stranded, text,
};

pub async fn diagnose(reader: &mut Reader<'_>, node: &Node) -> Diagnosis {
    reader.checked("its conditions");
    let mut findings = Vec::from_iter(not_ready(node));
    let state = if findings.is_empty() { "it is Ready" } else { "it is not Ready" };
    // A survey adds the claims of its own scope.
    if is_silent(node) && reader.surveyed.is_none() {
        findings[0].details.extend(stranded::on_node(reader, node.name(), "").await);
    }
    if !findings.is_empty() {
        findings.splice(..0, full_pod_range(reader, node).await);
    } else if is_out_of_service(node) {
        let cause = "It is Ready, but is tainted as out of service, so it runs no pods.";
        let next = format!("Run `kubectl taint node {} {OUT_OF_SERVICE}-`.", node.name());
        findings.push(Finding::new("NodeOutOfService", cause, next));
    }
    for condition in node.status.conditions.iter().filter(|condition| condition.is_true()) {
        let (reason, cause, next) = match condition.type_ {
            NodeConditionType::DiskPressure => (
                "NodePressure",
                "Its disk is nearly full, so the kubelet evicts pods and takes no new ones.",
                "Free space or inodes there. `rudder doctor` on the node names the disk.",
            ),
            NodeConditionType::MemoryPressure => (
                "NodePressure",
                "It is short of memory, so the kubelet evicts pods.",
                "Find the largest users with `kubectl top pods -A`, and give them memory requests and limits.",
            ),
            NodeConditionType::PIDPressure => (
                "NodePressure",
                "It is short of process IDs, so the kubelet evicts pods and takes no new ones.",
                "Find the pod or program that starts the processes.",
            ),
            NodeConditionType::NetworkUnavailable => {
                (NOT_READY, "Its pod network is not set up.", "Read the log of its network provider.")
            }
            _ => continue,
        };
        findings.push(Finding::new(reason, cause, next).with([&condition.message]));
    }
    if node.spec.unschedulable {
        let next = format!("When its maintenance is over, run `kubectl uncordon {}`.", node.name());
        findings.push(Finding::new("NodeCordoned", "It is cordoned, so it gets no new pods.", next));
    }
    Diagnosis { state: state.into(), findings }
}

/// The allocator stops at the first node that gets no range, so its event may be about another one.
async fn full_pod_range(reader: &mut Reader<'_>, node: &Node) -> Option<Finding> {
    if !node.spec.pod_cidrs.is_empty() {
        return None;
    }
    reader.select::<Event>("default", "", "reason=CIDRNotAvailable").await?.first()?;
    let cause = format!("The node {} gets no pod range: the others have all of --cluster-cidr.", node.name());
    let next = "Delete the Node of a machine that is gone. More nodes need a new cluster with a larger --cluster-cidr.";
    Some(Finding::new("PodRangeFull", cause, next))
}

pub fn not_ready(node: &Node) -> Option<Finding> {
    if is_silent(node) {
        return Some(machine::finding(node));
    }
    let name = node.name();
    let ready = node.status.conditions.find(NodeConditionType::Ready).filter(|ready| !ready.is_true())?;
    let cause = format!("The kubelet of the node {name} reports that it cannot run pods.");
    let next = format!("On {name}, run `rudder doctor` and read `journalctl -u rudder`.");
    let detail = format!("For {}: {}", text::age(ready.last_transition_time), ready.message);
    Some(Finding::new(NOT_READY, cause, next).with([detail]))
}
