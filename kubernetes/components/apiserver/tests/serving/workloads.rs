//! The fields of autoscalers and StatefulSets that depend on feature gates.

use serde_json::{Value, json};

use crate::Server;

const AUTOSCALERS_V1: &str = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
const AUTOSCALERS: &str = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
const SETS: &str = "/apis/apps/v1/namespaces/default/statefulsets";

/// Two servers on one store: one with the defaults, and one with the gates off, as in Kubernetes 1.36.
async fn on_and_off() -> (Server, Server) {
    let mut urls = Vec::new();
    let on = Server::start(|config| urls.clone_from(&config.store)).await;
    let gates = ["HPAGeneration", "HPAScaleToZero", "MaxUnavailableStatefulSet"];
    let off = Server::start(|config| {
        config.store = urls;
        config.features = gates.map(|gate| (gate.to_owned(), false)).into();
    });
    (on, off.await)
}

fn autoscaler(name: &str, min_replicas: i64) -> Value {
    let external = json!({"metric": {"name": "lag"}, "target": {"type": "Value", "value": "1"}});
    let spec = json!({
        "minReplicas": min_replicas, "maxReplicas": 2, "metrics": [{"type": "External", "external": external}],
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"},
    });
    json!({"metadata": {"name": name}, "spec": spec})
}

fn stateful_set(name: &str, strategy: &Value) -> Value {
    let labels = json!({"app": "a"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"selector": {"matchLabels": labels}, "template": template, "updateStrategy": strategy});
    json!({"metadata": {"name": name}, "spec": spec})
}

fn assert_invalid((code, status): (u16, Value), ending: &str) {
    assert_eq!(code, 422, "{status}");
    assert!(status["message"].as_str().unwrap().ends_with(ending), "{status}");
}

#[tokio::test]
async fn a_minimum_of_zero_needs_the_gate_and_a_metric_that_works_without_pods() {
    let (on, off) = on_and_off().await;
    let response = on.post(AUTOSCALERS, &autoscaler("a", -1)).await;
    assert_invalid(response, "is invalid: spec.minReplicas: Invalid value: -1: must be greater than or equal to 0");
    for given in [-1, 0] {
        let error = format!("is invalid: spec.minReplicas: Invalid value: {given}: must be greater than or equal to 1");
        assert_invalid(off.post(AUTOSCALERS, &autoscaler("a", given)).await, &error);
    }
    on.create(AUTOSCALERS, &autoscaler("a", 0)).await;
    let path = format!("{AUTOSCALERS}/a");
    assert_eq!(off.merge(&path, &json!({"spec": {"maxReplicas": 3}})).await.0, 200);
    assert_invalid(on.merge(&path, &json!({"spec": {"metrics": null}})).await, "scaling to zero replicas");
}

#[tokio::test]
async fn the_generation_of_an_autoscaler_follows_its_spec_in_both_versions() {
    let (on, off) = on_and_off().await;
    assert_eq!(off.create(AUTOSCALERS, &autoscaler("b", 1)).await["metadata"]["generation"], Value::Null);
    assert_eq!(on.create(AUTOSCALERS, &autoscaler("a", 1)).await["metadata"]["generation"], 1);
    let metrics = r#"[{"type":"External","external":{"metricName":"other","targetValue":"1"}}]"#;
    for (collection, patch, expected) in [
        (AUTOSCALERS, json!({"metadata": {"annotations": {"note": "a"}}}), 1),
        (AUTOSCALERS_V1, json!({"metadata": {"annotations": {"note": "b"}}}), 1),
        (AUTOSCALERS, json!({"spec": {"maxReplicas": 3}}), 2),
        (AUTOSCALERS_V1, json!({"spec": {"maxReplicas": 4}}), 3),
        (AUTOSCALERS_V1, json!({"metadata": {"annotations": {"autoscaling.alpha.kubernetes.io/metrics": metrics}}}), 4),
    ] {
        let (_, patched) = on.merge(&format!("{collection}/a"), &patch).await;
        assert_eq!(patched["metadata"]["generation"], expected, "{collection} {patch}");
    }

    let conditions = json!([{"type": "AbleToScale", "status": "True", "observedGeneration": 4}]);
    on.merge(&format!("{AUTOSCALERS}/a/status"), &json!({"status": {"conditions": conditions}})).await;
    on.merge(&format!("{AUTOSCALERS_V1}/a"), &json!({"spec": {"maxReplicas": 5}})).await;
    assert_eq!(on.get(&format!("{AUTOSCALERS}/a")).await.1["status"]["conditions"][0]["observedGeneration"], 4);
}

#[tokio::test]
async fn the_default_of_max_unavailable_is_not_a_change_of_an_older_stateful_set() {
    let (on, off) = on_and_off().await;
    let rolling = |set: &Value| set["spec"]["updateStrategy"]["rollingUpdate"].clone();
    let new = on.create(SETS, &stateful_set("new", &json!({}))).await;
    assert_eq!(rolling(&new), json!({"partition": 0, "maxUnavailable": 1}));
    let old = off.create(SETS, &stateful_set("old", &json!({"rollingUpdate": {"maxUnavailable": 2}}))).await;
    assert_eq!(rolling(&old), json!({"partition": 0}));

    let path = format!("{SETS}/old?fieldManager=labeller");
    assert_eq!(on.merge(&path, &json!({})).await.1, old);
    let (_, labelled) = on.merge(&path, &json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!(labelled["metadata"]["generation"], 1);
    let managers = labelled["metadata"]["managedFields"].as_array().unwrap();
    let labeller = managers.iter().find(|entry| entry["manager"] == "labeller").unwrap();
    assert_eq!(labeller["fieldsV1"]["f:spec"], Value::Null);
}

#[tokio::test]
async fn a_stateful_set_cannot_have_the_strategy_recreate() {
    let server = Server::start(|_| {}).await;
    let error = r#"Invalid value: {"Type":"Recreate","RollingUpdate":null}: must be 'RollingUpdate' or 'OnDelete'"#;
    assert_invalid(server.post(SETS, &stateful_set("a", &json!({"type": "Recreate"}))).await, error);
    server.create(SETS, &stateful_set("a", &json!({"type": "OnDelete"}))).await;
    let patch = json!({"spec": {"updateStrategy": {"type": "Recreate"}}});
    assert_invalid(server.merge(&format!("{SETS}/a"), &patch).await, error);
}
