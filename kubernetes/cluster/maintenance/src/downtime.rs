//! Which pods a reboot evicts, and which workloads it interrupts.

use std::collections::BTreeSet;

use api_types::{
    ApiObject as _,
    core::{Node, NodeConditionType, PersistentVolume, Pod},
    meta::LabelSelector,
    policy::PodDisruptionBudget,
    rules::{ParsedNodeSelector, RequiredNodeAffinity},
};
use local_volume::state::image;

/// Whether a drain evicts the pod. One without a controller would be lost, so it stays, and starts again after the boot.
pub(crate) fn is_evicted(pod: &Pod) -> bool {
    !pod.is_terminal() && pod.controller().is_some_and(|owner| !belongs_to_node(owner.kind.as_str()))
}

/// The kinds of owner of a DaemonSet's pods and of static pods.
fn belongs_to_node(kind: &str) -> bool {
    matches!(kind, "DaemonSet" | "Node")
}

/// A line for each workload that has no running pod for some time while this node reboots.
pub fn of_node(name: &str, nodes: &[Node], pods: &[Pod], volumes: &[PersistentVolume]) -> BTreeSet<String> {
    let takes_pods = |node: &&Node| {
        node.name() != name && !node.spec.unschedulable && node.status.conditions.is_true(NodeConditionType::Ready)
    };
    let others = Vec::from_iter(nodes.iter().filter(takes_pods));
    let is_only_here = |volume: &&PersistentVolume| {
        let required = volume.spec.node_affinity.as_ref().and_then(|affinity| affinity.required.as_deref());
        required.map(ParsedNodeSelector::lazy).is_some_and(|selector| !others.iter().any(|node| selector.matches(node)))
    };
    // A reboot waits until a replicated volume has a current copy elsewhere.
    let single = volumes.iter().filter(|volume| !image(volume).is_some_and(|image| image.is_replicated));
    let claims = single.filter(is_only_here).filter_map(|volume| volume.spec.claim_ref.as_ref());
    let local_claims = BTreeSet::from_iter(claims.map(|claim| (claim.namespace.as_str(), claim.name.as_str())));
    let elsewhere = pods.iter().filter(|pod| pod.spec.node_name != name && pod.is_ready());
    let spread = BTreeSet::from_iter(elsewhere.filter_map(|pod| Some(pod.controller()?.uid.as_str())));
    let describe = |pod: &Pod| {
        let claims = pod.spec.volumes.iter().filter_map(|volume| volume.persistent_volume_claim.as_ref());
        let mut claims = claims.map(|source| source.claim_name.as_str());
        let local = claims.find(|claim| local_claims.contains(&(pod.namespace(), *claim)));
        let needs = RequiredNodeAffinity::new(&pod.spec);
        let fate = match (pod.controller(), local) {
            (Some(owner), _) if belongs_to_node(owner.kind.as_str()) => return None,
            (_, Some(claim)) => format!("until {name} is back, since its claim {claim} is only there"),
            (None, _) => format!("until {name} is back, since it has no controller"),
            (Some(owner), _) if spread.contains(owner.uid.as_str()) => return None,
            _ if !others.iter().any(|node| needs.matches(node)) => {
                format!("until {name} is back, since no other node can take it")
            }
            _ => "while it moves to another node, since it has no replica elsewhere".into(),
        };
        Some(format!("{}/{} is down {fate}", pod.namespace(), pod.name()))
    };
    pods.iter().filter(|pod| pod.spec.node_name == name && !pod.is_terminal()).filter_map(describe).collect()
}

/// A line for each pod of this node that its disruption budget keeps from being evicted at present.
pub fn held_on_node(name: &str, pods: &[Pod], budgets: &[PodDisruptionBudget]) -> BTreeSet<String> {
    let holds = |budget: &PodDisruptionBudget, pod: &Pod| {
        let selector = LabelSelector::to_selector_or_nothing(budget.spec.selector.as_deref());
        budget.status.disruptions_allowed <= 0
            && budget.namespace() == pod.namespace()
            && selector.is_ok_and(|selector| pod.labels().matches(&selector))
    };
    let describe = |pod: &Pod| {
        let budget = budgets.iter().find(|budget| holds(budget, pod))?.name();
        Some(format!("the reboot waits while the budget {budget} keeps {}/{} there", pod.namespace(), pod.name()))
    };
    pods.iter().filter(|pod| pod.spec.node_name == name && is_evicted(pod)).filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use api_types::Json as _;
    use serde_json::{Value, json};

    use super::*;

    fn pod(name: &str, node: &str, owner: Option<&str>, volumes: &Value) -> Pod {
        let owners = Vec::from_iter(owner.map(|kind| json!({"kind": kind, "uid": name, "controller": true})));
        let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        let metadata = json!({"namespace": "shop", "name": name, "ownerReferences": owners});
        Pod::from_json(&json!({"metadata": metadata, "spec": {"nodeName": node, "volumes": volumes}, "status": status}))
            .unwrap()
    }

    #[test]
    fn a_budget_without_room_is_named() {
        let pods = [pod("web", "a", Some("ReplicaSet"), &json!([])), pod("bare", "a", None, &json!([]))];
        let held = |node: &str, namespace: &str, allowed: i32| {
            let metadata = json!({"namespace": namespace, "name": "all"});
            let status = json!({"disruptionsAllowed": allowed});
            let budget = json!({"metadata": metadata, "spec": {"selector": {}}, "status": status});
            Vec::from_iter(held_on_node(node, &pods, &[PodDisruptionBudget::from_json(&budget).unwrap()]))
        };
        assert_eq!(held("a", "shop", 0), ["the reboot waits while the budget all keeps shop/web there"]);
        assert!(held("a", "shop", 1).is_empty());
        assert!(held("a", "other", 0).is_empty());
        assert!(held("b", "shop", 0).is_empty());
    }

    #[test]
    fn only_workloads_without_a_replica_elsewhere_are_named() {
        let node = |name: &str| {
            let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
            Node::from_json(&json!({"metadata": {"name": name, "labels": {"host": name}}, "status": status})).unwrap()
        };
        let term = json!({"matchExpressions": [{"key": "host", "operator": "In", "values": ["a"]}]});
        let claim = json!({"namespace": "shop", "name": "data"});
        let spec = json!({"claimRef": claim, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
        let volumes = [PersistentVolume::from_json(&json!({"spec": spec})).unwrap()];
        let none = json!([]);
        let pods = [
            pod("web", "a", Some("ReplicaSet"), &none),
            pod("web", "b", Some("ReplicaSet"), &none),
            pod("agent", "a", Some("DaemonSet"), &none),
            pod("bare", "a", None, &none),
            pod("db", "a", Some("StatefulSet"), &json!([{"persistentVolumeClaim": {"claimName": "data"}}])),
            pod("single", "a", Some("ReplicaSet"), &none),
        ];
        let expected = [
            "shop/bare is down until a is back, since it has no controller",
            "shop/db is down until a is back, since its claim data is only there",
            "shop/single is down while it moves to another node, since it has no replica elsewhere",
        ];
        assert_eq!(Vec::from_iter(of_node("a", &[node("a"), node("b")], &pods, &volumes)), expected);
        assert!(of_node("a", &[node("a")], &pods, &volumes).iter().any(|line| line.ends_with("can take it")));
        let metadata = json!({"annotations": {"pv.kubernetes.io/provisioned-by": "rudder.io/replicated"}});
        let degraded = [PersistentVolume::from_json(&json!({"metadata": metadata, "spec": spec})).unwrap()];
        let lines = of_node("a", &[node("a"), node("b")], &pods, &degraded);
        assert!(lines.iter().any(|line| line.starts_with("shop/db is down while it moves")), "{lines:?}");
        assert_eq!(pods.each_ref().map(is_evicted), [true, true, false, false, true, true]);
    }
}
