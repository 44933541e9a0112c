//! Nodes that do not report, and the objects that suffer from them.
//!
//! A node is *silent* while its Ready condition is neither True nor False. Its machine may be dead, or only its
//! kubelet. The condition `MachineLost` says that the machine itself does not answer the servers.
//!
//! All findings about one node have the same reason and cause, and their chains end at it, so a survey lists it once.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use api_types::{
    ApiObject, Condition as _,
    core::{Node, NodeConditionType, Pod, PodConditionType, PodPhase},
    meta::ConditionStatus,
};

use crate::{
    Finding, ObjectRef,
    overview::{self, NOT_READY, OUT_OF_SERVICE, is_silent},
    reader::Reader,
    text,
};

const LOST: &str = "MachineLost";
const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";
pub const POD_STAYS: &str = "The pod stays until the kubelet confirms that it has ended.";

/// The finding for a silent node. Its chain is empty.
pub fn finding(node: &Node) -> Finding {
    let name = node.name();
    let conditions = &node.status.conditions;
    let lost = conditions.find(LOST).filter(|condition| condition.is_true());
    let (cause, mut next) = match lost {
        Some(_) => (
            format!("The machine {name} is off, or is cut off from the network."),
            format!("Check the power and the network of {name}."),
        ),
        None => (
            format!("The node {name} does not report: it is off, is cut off from the servers, or its kubelet is down."),
            format!("Check that {name} is on, and run `systemctl status rudder` there."),
        ),
    };
    // The pods of a machine that is only cut off still run, and a released one would run twice.
    if !overview::is_out_of_service(node) {
        next += &format!(
            " To go on without it, make sure that it is off, and release its pods: `kubectl taint node {name} \
             {OUT_OF_SERVICE}=:NoExecute`."
        );
    }
    // A server whose Node is deleted still counts towards the store's majority.
    let removal = node.label(SERVER_LABEL).map(|_| format!("`rudder member remove {name}` on a server, then "));
    next += &format!(" If it is gone for good: {}`kubectl delete node {name}`.", removal.unwrap_or_default());
    let detail = match (lost, conditions.find(NodeConditionType::Ready)) {
        (Some(lost), _) => format!("{LOST} for {}: {}", text::age(lost.last_transition_time), lost.message),
        (None, Some(ready)) => format!("For {}: {}", text::age(ready.last_transition_time), ready.message),
        (None, None) => String::new(),
    };
    Finding::new(NOT_READY, cause, next).with([detail])
}

/// The finding for the node of this name, if it is silent. The chain is the node.
pub async fn named(reader: &mut Reader<'_>, name: &str) -> Option<Finding> {
    let overview = overview::read(reader).await?;
    let node = overview.troubled.get(name).filter(|node| is_silent(node))?;
    Some(finding(node).at(ObjectRef::of(&**node)))
}

/// The finding for the silent node that has one of these addresses. The chain is the node.
pub async fn at_address(reader: &mut Reader<'_>, addresses: &[IpAddr]) -> Option<Finding> {
    let overview = overview::read(reader).await?;
    overview.silent().find_map(|node| {
        let mut own = node.status.addresses.iter().filter_map(|entry| entry.address.parse::<IpAddr>().ok());
        let address = own.find(|address| addresses.contains(address))?;
        Some(finding(node).with([format!("The URL leads to its address {address}.")]).at(ObjectRef::of(&**node)))
    })
}

/// The finding for a pod that has not ended, and whose node is silent. The chain is the node.
pub async fn of_pod(reader: &mut Reader<'_>, pod: &Pod) -> Option<Finding> {
    let name = pod.spec.node_name.non_empty().filter(|_| !pod.is_terminal())?;
    if overview::read(reader).await.is_some() {
        return named(reader, name).await;
    }
    let cause = format!("The node {name} is not Ready, so its pods are marked as not ready.");
    let next = format!("Ask an administrator to run `rudder why node/{name}`.");
    is_marked(pod).then(|| Finding::new(NOT_READY, cause, next).at(ObjectRef::named::<Node>("", name)))
}

/// Whether the node controller has set the pod's Ready condition to False. This shows a node's failure to users who
/// may not read Nodes: a kubelet does that only together with ContainersReady, or for a readiness gate.
pub fn is_marked(pod: &Pod) -> bool {
    let conditions = &pod.status.conditions;
    pod.status.phase == PodPhase::Running
        && pod.spec.readiness_gates.is_empty()
        && conditions.is_true(PodConditionType::ContainersReady)
        && conditions.find(PodConditionType::Ready).is_some_and(|ready| ready.status == ConditionStatus::False)
}

/// Removes and returns the pods that are deleted, and stay Terminating because their nodes are silent.
pub async fn take_left_behind(reader: &mut Reader<'_>, pods: &mut Vec<Arc<Pod>>) -> Vec<Arc<Pod>> {
    let mut left_behind = Vec::new();
    for pod in std::mem::take(pods) {
        if pod.is_deleted() && of_pod(reader, &pod).await.is_some() {
            left_behind.push(pod);
        } else {
            pods.push(pod);
        }
    }
    left_behind
}

/// One finding for each silent node that has some of these pods. The chains start at a pod.
pub async fn of_pods(reader: &mut Reader<'_>, pods: &[Arc<Pod>]) -> Vec<Finding> {
    let mut by_node: BTreeMap<&str, Finding> = BTreeMap::new();
    for pod in pods {
        if !by_node.contains_key(pod.spec.node_name.as_str())
            && let Some(finding) = of_pod(reader, pod).await
        {
            by_node.insert(&pod.spec.node_name, finding.at(ObjectRef::of(&**pod)));
        }
    }
    by_node.into_values().collect()
}

pub async fn are_all_on_silent_nodes(reader: &mut Reader<'_>, pods: &[Arc<Pod>]) -> bool {
    for pod in pods {
        if of_pod(reader, pod).await.is_none() {
            return false;
        }
    }
    true
}

/// Adds hints for pods that were left behind, and that their owner does not wait for. A survey lists them at the node.
pub async fn hint_replaced(reader: &mut Reader<'_>, owner: &ObjectRef, pods: &[Arc<Pod>]) {
    if reader.surveyed.is_none() {
        let hints = of_pods(reader, pods).await;
        let detail =
            "Its pods there are no longer needed. They stay Terminating until the node returns or is given up.";
        reader.hint(owner, hints.into_iter().map(|hint| hint.with([detail])));
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::{Value, json};

    use super::*;

    const NO_ANSWER: &str = "The machine does not answer the servers m2, m3.";

    fn node(lost: Option<&str>, labels: Value, taints: Value) -> Node {
        let mut conditions = vec![json!({"type": "Ready", "status": "Unknown", "message": "It has stopped posting."})];
        conditions.extend(lost.map(|status| json!({"type": "MachineLost", "status": status, "message": NO_ANSWER})));
        let metadata = json!({"name": "m1", "labels": labels});
        let node = json!({"metadata": metadata, "spec": {"taints": taints}, "status": {"conditions": conditions}});
        Node::from_json(&node).unwrap()
    }

    #[test]
    fn nobody_is_sent_to_log_in_to_a_lost_machine() {
        let lost = finding(&node(Some("True"), json!({}), json!([])));
        assert_eq!(lost.cause, "The machine m1 is off, or is cut off from the network.");
        assert!(lost.details[0].ends_with(NO_ANSWER), "{lost:?}");
        assert!(!lost.next_step.contains("systemctl"), "{lost:?}");
        for status in [None, Some("False")] {
            let silent = finding(&node(status, json!({}), json!([])));
            assert!(silent.cause.contains("or its kubelet is down"), "{silent:?}");
            assert!(silent.next_step.contains("systemctl status rudder"), "{silent:?}");
        }
    }

    #[test]
    fn the_way_out_fits_the_node() {
        let next = |labels: Value, taints: Value| finding(&node(Some("True"), labels, taints)).next_step;
        let worker = next(json!({}), json!([]));
        assert!(worker.contains("`kubectl taint node m1 node.kubernetes.io/out-of-service=:NoExecute`"), "{worker}");
        assert!(worker.ends_with("for good: `kubectl delete node m1`."), "{worker}");
        let server = next(json!({SERVER_LABEL: ""}), json!([]));
        assert!(server.ends_with("`rudder member remove m1` on a server, then `kubectl delete node m1`."), "{server}");
        let tainted = next(json!({}), json!([{"key": OUT_OF_SERVICE, "effect": "NoExecute"}]));
        assert!(!tainted.contains("kubectl taint"), "{tainted}");
    }

    #[test]
    fn only_the_node_controller_makes_a_pod_with_ready_containers_unready() {
        let is_marked_with = |containers: &str, ready: &str, gates: Value| {
            let conditions =
                json!([{"type": "ContainersReady", "status": containers}, {"type": "Ready", "status": ready}]);
            let status = json!({"phase": "Running", "conditions": conditions});
            is_marked(&Pod::from_json(&json!({"spec": {"readinessGates": gates}, "status": status})).unwrap())
        };
        assert!(is_marked_with("True", "False", json!([])));
        assert!(!is_marked_with("True", "True", json!([])));
        assert!(!is_marked_with("False", "False", json!([])));
        assert!(!is_marked_with("True", "False", json!([{"conditionType": "example.test/gate"}])));
    }
}
