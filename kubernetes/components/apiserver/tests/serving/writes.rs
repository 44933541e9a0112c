//! What a write keeps of the object that a client sends, and how the response ends.

use client::{Client, Op, Put, Txn};
use http::Method;
use serde_json::{Value, json};

use crate::{MAPS, PODS, Server, named, pod, restarts::DEFINITIONS, soon};

const APPLY: &str = "application/apply-patch+yaml";
const AUTOSCALERS_V1: &str = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
const AUTOSCALERS_V2: &str = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";

#[tokio::test]
async fn an_apply_that_creates_drops_the_self_link_of_an_export() {
    let server = Server::start(|_| {}).await;
    let exported = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "selfLink": "/old"}});
    let path = format!("{MAPS}/a?fieldManager=test");
    let (code, created) = server.ask(Method::PATCH, &path, "application/apply-patch+yaml", &exported.to_string()).await;
    assert_eq!(code, 201, "{created}");
    assert_eq!(created["metadata"]["selfLink"], Value::Null);
}

#[tokio::test]
async fn an_apply_that_creates_drops_the_deletion_of_an_export() {
    let server = Server::start(|_| {}).await;
    let metadata = json!({"name": "a", "deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 0});
    let exported = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
    let path = format!("{MAPS}/a?fieldManager=test");
    let (code, created) = server.ask(Method::PATCH, &path, APPLY, &exported.to_string()).await;
    assert_eq!(code, 201, "{created}");
    assert_eq!(created["metadata"]["deletionTimestamp"], Value::Null);
    assert_eq!(created["metadata"]["deletionGracePeriodSeconds"], Value::Null);
}

#[tokio::test]
async fn an_applied_null_replaces_the_content_of_a_nullable_field() {
    let server = Server::start(|_| {}).await;
    let text = json!({"type": "string"});
    let properties = json!({
        "object": {"type": "object", "nullable": true, "required": ["a"], "properties": {"a": text}},
        "set": {"type": "array", "nullable": true, "x-kubernetes-list-type": "set", "items": text},
    });
    let spec = json!({"type": "object", "required": ["object", "set"], "properties": properties});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let definition = json!({"metadata": {"name": "notes.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "notes", "kind": "Note"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    }});
    server.create(DEFINITIONS, &definition).await;
    let notes = "/apis/example.com/v1/notes";
    soon(async || server.ask(Method::GET, notes, "", "").await.0 == 200).await;
    let path = format!("{notes}/a?fieldManager=test");
    for spec in [json!({"object": {"a": "x"}, "set": ["x"]}), json!({"object": null, "set": null})] {
        let note = json!({"apiVersion": "example.com/v1", "kind": "Note", "metadata": {"name": "a"}, "spec": spec});
        let (_, applied) = server.ask(Method::PATCH, &path, APPLY, &note.to_string()).await;
        assert_eq!(applied["spec"], spec, "{applied}");
    }
}

#[tokio::test]
async fn a_binding_needs_a_valid_node_name() {
    let server = Server::start(|_| {}).await;
    server.create(PODS, &pod("a")).await;
    let binding = json!({"metadata": {"name": "a"}, "target": {"name": "Not a node"}}).to_string();
    let (code, refusal) = server.ask(Method::POST, &format!("{PODS}/a/binding"), "application/json", &binding).await;
    assert_eq!(code, 422, "{refusal}");
    assert_eq!(refusal["details"]["causes"][0]["field"], "target.name");
}

#[tokio::test]
async fn the_generation_of_an_autoscaler_counts_the_changes_of_its_spec() {
    let server = Server::start(|_| {}).await;
    let spec =
        json!({"maxReplicas": 2, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}});
    let created = server.create(AUTOSCALERS_V2, &json!({"metadata": {"name": "a"}, "spec": spec})).await;
    assert_eq!(created["metadata"]["generation"], 1);
    let metrics = r#"[{"type":"Resource","resource":{"name":"memory","targetAverageUtilization":70}}]"#;
    let annotations = json!({"autoscaling.alpha.kubernetes.io/metrics": metrics});
    for (collection, name, patch, generation) in [
        (AUTOSCALERS_V2, "a", json!({"spec": {"maxReplicas": 3}}), 2),
        (AUTOSCALERS_V2, "a/status", json!({"spec": {"maxReplicas": 4}, "status": {"desiredReplicas": 2}}), 2),
        (AUTOSCALERS_V1, "a", json!({"metadata": {"annotations": annotations}}), 3),
        (AUTOSCALERS_V1, "a", json!({"metadata": {"labels": {"a": "b"}}}), 3),
    ] {
        let path = format!("{collection}/{name}");
        let (_, patched) = server.ask(Method::PATCH, &path, "application/merge-patch+json", &patch.to_string()).await;
        assert_eq!(patched["metadata"]["generation"], generation, "{patch}: {patched}");
    }
}

#[tokio::test]
async fn a_new_pod_keeps_only_the_class_of_its_exported_status() {
    let server = Server::start(|_| {}).await;
    for (name, given, stored) in [("a", "Burstable", "Burstable"), ("b", "Unknown", "BestEffort")] {
        let mut exported = pod(name);
        exported["status"] = json!({"phase": "Running", "podIP": "192.0.2.1", "qosClass": given});
        assert_eq!(server.create(PODS, &exported).await["status"], json!({"phase": "Pending", "qosClass": stored}));
    }
}

#[tokio::test]
async fn the_status_annotations_of_an_autoscaler_change_only_with_its_status() {
    let server = Server::start(|_| {}).await;
    let conditions = r#"[{"type":"AbleToScale","status":"True","lastTransitionTime":null}]"#;
    let metadata = json!({"name": "a", "annotations": {"autoscaling.alpha.kubernetes.io/conditions": conditions}});
    let spec =
        json!({"maxReplicas": 2, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}});
    let stored = async || server.get(&format!("{AUTOSCALERS_V2}/a")).await.1["status"]["conditions"][0]["type"].clone();
    server.create(AUTOSCALERS_V1, &json!({"metadata": metadata, "spec": spec})).await;
    assert_eq!(stored().await, Value::Null);
    for (path, expected) in [("a", Value::Null), ("a/status", json!("AbleToScale"))] {
        let (code, patched) = server.merge(&format!("{AUTOSCALERS_V1}/{path}"), &json!({"metadata": metadata})).await;
        assert_eq!(code, 200, "{patched}");
        assert_eq!(stored().await, expected);
    }
}

#[tokio::test]
async fn an_invalid_binding_leaves_the_pod_alone() {
    let server = Server::start(|_| {}).await;
    let created = server.create(PODS, &pod("a")).await;
    let path = format!("{PODS}/a/binding");
    let node = json!({"name": "n"});
    for (metadata, target, expected) in [
        (json!({"name": "a", "labels": {"a": "not a value"}}), &node, 422),
        (json!({"name": "a", "annotations": {"not a key": ""}}), &node, 422),
        (json!({"name": "a", "annotations": {"a": "x".repeat(300_000)}}), &node, 422),
        (json!({"name": "a"}), &json!({"kind": "Pod", "name": "n"}), 422),
        (json!({"name": "a", "resourceVersion": "1"}), &node, 409),
    ] {
        let (code, status) = server.post(&path, &json!({"metadata": metadata, "target": target})).await;
        assert_eq!(code, expected, "{status}");
    }
    let metadata =
        json!({"name": "a", "labels": {"a": "b"}, "resourceVersion": created["metadata"]["resourceVersion"]});
    server.create(&path, &json!({"metadata": metadata, "target": node})).await;
    assert_eq!(server.get(&format!("{PODS}/a")).await.1["metadata"]["labels"], json!({"a": "b"}));
}

#[tokio::test]
async fn json_ends_with_a_newline_unless_it_is_indented() {
    let server = Server::start(|_| {}).await;
    server.create(MAPS, &named("a")).await;
    for path in [MAPS, PODS, &format!("{MAPS}/a"), &format!("{MAPS}/missing"), "/api/v1"] {
        let accept = ("accept", "application/json");
        assert!(server.bytes(path, accept).await.ends_with(b"}\n"), "{path}");
        assert!(server.bytes(&format!("{path}?pretty=true"), accept).await.ends_with(b"\n}"), "{path}");
    }
}

#[tokio::test]
async fn a_delayed_deletion_is_accepted_only_if_the_client_has_asked_not_to_orphan() {
    let server = Server::start(|_| {}).await;
    let held = json!(["example.com/hold"]);
    let cascading = r#"{"orphanDependents": false}"#;
    for (name, finalizers, options, expected) in
        [("a", &held, cascading, 202), ("b", &held, "{}", 200), ("c", &json!([]), cascading, 200)]
    {
        server.create(MAPS, &json!({"metadata": {"name": name, "finalizers": finalizers}})).await;
        let (code, response) = server.ask(Method::DELETE, &format!("{MAPS}/{name}"), "application/json", options).await;
        assert_eq!(code, expected, "{response}");
    }
}

#[tokio::test]
async fn a_claim_that_was_stored_without_a_data_source_ref_can_be_updated() {
    let mut urls = Vec::new();
    let server = Server::start(|config| urls.clone_from(&config.store)).await;
    let stored = json!({
        "kind": "PersistentVolumeClaim", "apiVersion": "v1", "metadata": {"name": "a", "namespace": "default", "uid": "u"},
        "spec": {
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "volumeMode": "Filesystem",
            "dataSource": {"apiGroup": null, "kind": "PersistentVolumeClaim", "name": "b"},
        },
    });
    let put = Put::new("/registry/persistentvolumeclaims/default/a".to_owned(), stored.to_string());
    Client::connect(urls).unwrap().txn(Txn::new().then(Op::put(put))).await.unwrap();
    let path = "/api/v1/namespaces/default/persistentvolumeclaims/a";
    assert_eq!(server.merge(path, &json!({"spec": {"dataSource": {"name": "c"}}})).await.0, 422);
    let (code, claim) = server.merge(path, &json!({"metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!(code, 200, "{claim}");
    assert_eq!(claim["spec"]["dataSourceRef"]["name"], "b");
}

#[tokio::test]
async fn a_status_update_in_another_version_takes_no_field_of_the_spec() {
    let server = Server::start(|_| {}).await;
    let version = |name: &str| {
        let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        json!({"name": name, "served": true, "storage": name == "v1", "schema": schema, "subresources": {"status": {}}})
    };
    let spec = json!({
        "group": "a.example", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
        "versions": [version("v1"), version("v2")],
    });
    server.create(DEFINITIONS, &json!({"metadata": {"name": "things.a.example"}, "spec": spec})).await;
    soon(async || server.get("/apis/a.example/v1/things").await.0 == 200).await;
    let thing = server
        .create(
            "/apis/a.example/v1/things",
            &json!({
                "apiVersion": "a.example/v1", "kind": "Thing", "metadata": {"name": "a"}, "spec": {"size": 1},
            }),
        )
        .await;
    let patch = json!({"spec": {"size": 2}, "status": {"size": 1}});
    let (code, patched) = server.merge("/apis/a.example/v2/things/a/status", &patch).await;
    assert_eq!(code, 200, "{patched}");
    let entries = patched["metadata"]["managedFields"].as_array().unwrap();
    assert!(entries.contains(&thing["metadata"]["managedFields"][0]), "{patched}");
}

#[tokio::test]
async fn a_csi_node_has_a_status_even_though_its_only_field_is_dropped() {
    let server = Server::start(|_| {}).await;
    let spec = json!({"drivers": [{"name": "d", "nodeID": "a"}]});
    server.create("/apis/storage.k8s.io/v1/csinodes", &json!({"metadata": {"name": "a"}, "spec": spec})).await;
    let path = "/apis/storage.k8s.io/v1/csinodes/a/status";
    assert_eq!(server.get(path).await.0, 200);
    let patch = json!({"spec": {"drivers": []}, "status": {"storageHealth": [{"name": "d"}]}});
    let (code, patched) = server.merge(path, &patch).await;
    assert_eq!(code, 200, "{patched}");
    assert_eq!(patched["spec"]["drivers"][0]["name"], "d");
    assert_eq!(patched["status"]["storageHealth"], Value::Null);
}
