use std::collections::BTreeSet;

use api_client::resource::{CONTROLLER_REVISIONS, DAEMON_SETS, NODES, PODS};
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::stage::{Stage, play};

const CONTROLLERS: &[&str] = &["daemonset-controller"];

fn node(stage: &Stage, name: &str, labels: Value, taints: Value) {
    let metadata = json!({"name": name, "labels": labels});
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": {"taints": taints}});
    stage.api.create(&NODES, node);
}

fn set(rolling: Value) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "agent"},
        "spec": {
            "revisionHistoryLimit": 10,
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": rolling},
            "selector": {"matchLabels": {"app": "agent"}},
            "template": {
                "metadata": {"labels": {"app": "agent"}},
                "spec": {"containers": [{"name": "c", "image": "1"}]},
            },
        },
    })
}

fn change(stage: &Stage, field: &str, value: Value) {
    stage.api.change(&DAEMON_SETS, "agent", |set| {
        set["spec"]["template"]["spec"][field] = value;
        set["metadata"]["generation"] = (set.int("/metadata/generation").unwrap() + 1).into();
    });
}

/// Node and image of each pod.
fn pods(stage: &Stage) -> Vec<(String, String)> {
    let pods = stage.api.list(&PODS);
    let text = |pod: &Value, pointer| pod.text(pointer).to_owned();
    let mut pods: Vec<_> =
        pods.iter().map(|pod| (text(pod, "/spec/nodeName"), text(pod, "/spec/containers/0/image"))).collect();
    pods.sort();
    pods
}

fn on(nodes: &[&str], image: &str) -> Vec<(String, String)> {
    nodes.iter().map(|node| ((*node).to_owned(), image.to_owned())).collect()
}

#[test]
fn each_eligible_node_gets_a_pod() {
    play(CONTROLLERS, async |stage| {
        node(stage, "n1", json!({}), json!([]));
        node(stage, "n2", json!({}), json!([{"key": "k", "value": "v", "effect": "NoSchedule"}]));
        node(
            stage,
            "n3",
            json!({"disk": "ssd"}),
            json!([{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}]),
        );
        stage.api.create(&DAEMON_SETS, set(json!({"maxUnavailable": 1})));
        stage.wait(10).await;
        assert_eq!(pods(stage), on(&["n1", "n3"], "1"));
        node(stage, "n4", json!({}), json!([]));
        stage.wait(10).await;
        assert_eq!(pods(stage), on(&["n1", "n3", "n4"], "1"));
        let status = stage.get(&DAEMON_SETS, "agent")["status"].clone();
        let full = json!({
            "observedGeneration": 1, "desiredNumberScheduled": 3, "currentNumberScheduled": 3, "numberMisscheduled": 0,
            "numberReady": 3, "numberAvailable": 3, "updatedNumberScheduled": 3,
        });
        assert_eq!(status, full);
        change(stage, "tolerations", json!([{"operator": "Exists"}]));
        stage.wait(40).await;
        assert_eq!(pods(stage), on(&["n1", "n2", "n3", "n4"], "1"));
        assert_eq!(stage.api.list(&CONTROLLER_REVISIONS).len(), 2);
        change(stage, "nodeSelector", json!({"disk": "ssd"}));
        stage.wait(20).await;
        assert_eq!(pods(stage), on(&["n3"], "1"));
        let first = stage.api.list(&PODS)[0].clone();
        stage.api.change(&PODS, first.name(), |pod| pod["status"]["phase"] = "Failed".into());
        stage.wait(10).await;
        assert!(pods(stage) == on(&["n3"], "1") && stage.api.list(&PODS)[0].uid() != first.uid());
        // A pod that always fails is recreated with backoff.
        let mut seen = BTreeSet::new();
        for _ in 0..60 {
            for pod in stage.api.list(&PODS) {
                seen.insert(pod.uid().to_owned());
                stage.api.change(&PODS, pod.name(), |pod| pod["status"]["phase"] = "Failed".into());
            }
            stage.wait(1).await;
        }
        assert!(seen.len() < 15, "{} pods in a minute", seen.len());
    });
}

#[test]
fn with_surge_the_new_pod_comes_first() {
    play(CONTROLLERS, async |stage| {
        for name in ["n1", "n2"] {
            node(stage, name, json!({}), json!([]));
        }
        stage.api.create(&DAEMON_SETS, set(json!({"maxUnavailable": 0, "maxSurge": 1})));
        stage.wait(10).await;
        change(stage, "containers", json!([{"name": "c", "image": "2"}]));
        for _ in 0..20 {
            stage.wait(1).await;
            let pods = stage.api.list(&PODS);
            for node in ["n1", "n2"] {
                let on_node =
                    pods.iter().filter(|pod| pod.text("/spec/nodeName") == node && pod.is_condition_true("Ready"));
                assert!(on_node.count() > 0, "{node} was without a pod");
            }
        }
        assert_eq!(pods(stage), on(&["n1", "n2"], "2"));
    });
}

#[test]
fn a_pod_moves_under_a_quota_of_one() {
    play(CONTROLLERS, async |stage| {
        for name in ["n1", "n2"] {
            node(stage, name, json!({"name": name}), json!([]));
        }
        let api = stage.api.clone();
        stage.api.refuse(move |_, path, _| path.ends_with("/pods") && !api.list(&PODS).is_empty());
        let mut agent = set(json!({"maxUnavailable": 1}));
        agent["spec"]["template"]["spec"]["nodeSelector"] = json!({"name": "n1"});
        stage.api.create(&DAEMON_SETS, agent);
        stage.wait(10).await;
        change(stage, "nodeSelector", json!({"name": "n2"}));
        stage.wait(20).await;
        assert_eq!(pods(stage), on(&["n2"], "1"));
    });
}
