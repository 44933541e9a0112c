//! What admission webhooks and policies receive.

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{Method, Request, Response};
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{MAPS, Server, backend, named, soon};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";

/// Denies a delete with the request's URI and name as the message, and corrupts `managedFields` on a create.
fn handler(request: Request<Bytes>) -> Response<String> {
    let mut review: Value = serde_json::from_slice(request.body()).unwrap();
    let review_request = review["request"].take();
    let patch = json!([{"op": "replace", "path": "/metadata/managedFields/0/operation", "value": "Spoil"}]);
    review["response"] = match review_request.text("/operation") {
        "DELETE" => {
            json!({"allowed": false, "status": {"message": format!("{} {}", request.uri(), review_request["name"])}})
        }
        _ => json!({"allowed": true, "patchType": "JSONPatch", "patch": BASE64_STANDARD.encode(patch.to_string())}),
    };
    review["response"]["uid"] = review_request["uid"].clone();
    Response::new(review.to_string())
}

#[tokio::test]
async fn a_webhook_gets_the_remaining_timeout_and_cannot_corrupt_managed_fields() {
    let server = Server::start(|_| {}).await;
    let (port, bundle) = backend::start("127.0.0.1", handler).await;
    let rule = json!({"operations": ["CREATE", "DELETE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]});
    let hook = json!({"name": "a.b.example", "admissionReviewVersions": ["v1"], "sideEffects": "None", "rules": [rule],
        "timeoutSeconds": 30, "clientConfig": {"url": format!("https://127.0.0.1:{port}"), "caBundle": bundle}});
    server.create(MAPS, &named("a")).await;
    server
        .create(
            &format!("{GROUP}/mutatingwebhookconfigurations"),
            &json!({"metadata": {"name": "a"}, "webhooks": [hook]}),
        )
        .await;
    let denial = async |path: String| server.ask(Method::DELETE, &path, "", "").await.1.text("/message").to_owned();
    soon(async || denial(format!("{MAPS}/a?dryRun=All")).await.ends_with(r#" /?timeout=30s "a""#)).await;
    let of_all = denial(format!("{MAPS}?timeout=19500ms")).await;
    assert!(of_all.ends_with("s null") && !of_all.contains("30s"), "a collection has no name: {of_all}");
    let created = server.create(MAPS, &json!({"metadata": {"name": "b"}, "data": {"a": ""}})).await;
    assert_eq!(created.text("/metadata/managedFields/0/operation"), "Update");
}

#[tokio::test]
async fn a_policy_applies_to_webhook_configurations_but_not_to_bindings_or_reviews() {
    let server = Server::start(|_| {}).await;
    let all = json!({"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"]});
    let expression = "!authorizer.requestResource.check('get').allowed() || has(params.data)";
    let spec = json!({"matchConstraints": {"resourceRules": [all]}, "validations": [{"expression": expression}],
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"}});
    server
        .create(&format!("{GROUP}/validatingadmissionpolicies"), &json!({"metadata": {"name": "p"}, "spec": spec}))
        .await;
    let bindings = format!("{GROUP}/validatingadmissionpolicybindings");
    let spec = json!({"policyName": "p", "validationActions": ["Deny"]});
    server.create(&bindings, &json!({"metadata": {"name": "b"}, "spec": spec})).await;
    let hooks = format!("{GROUP}/validatingwebhookconfigurations?dryRun=All");
    soon(async || server.post(&hooks, &named("a")).await.1.text("/message").contains("failed expression")).await;
    server.create("/apis/authentication.k8s.io/v1/selfsubjectreviews", &json!({})).await;
    assert_eq!(server.ask(Method::DELETE, &format!("{bindings}/b"), "", "").await.0, 200);
}

/// Sets a ConfigMap's namespace to its `data.to`, and marks it as seen.
fn relocate(request: Request<Bytes>) -> Response<String> {
    let mut review: Value = serde_json::from_slice(request.body()).unwrap();
    let asked = review["request"].take();
    let patch = json!([
        {"op": "add", "path": "/metadata/namespace", "value": asked.text("/object/data/to")},
        {"op": "add", "path": "/data/seen", "value": "yes"},
    ]);
    let patch = BASE64_STANDARD.encode(patch.to_string());
    review["response"] = json!({"uid": asked["uid"], "allowed": true, "patchType": "JSONPatch", "patch": patch});
    Response::new(review.to_string())
}

#[tokio::test]
async fn a_mutated_object_stays_in_the_namespace_of_its_request() {
    let server = Server::start(|_| {}).await;
    let (port, bundle) = backend::start("127.0.0.1", relocate).await;
    let rule = json!({"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]});
    let hook = json!({"name": "a.b.example", "admissionReviewVersions": ["v1"], "sideEffects": "None", "rules": [rule],
        "timeoutSeconds": 30, "clientConfig": {"url": format!("https://127.0.0.1:{port}"), "caBundle": bundle}});
    let configuration = json!({"metadata": {"name": "a"}, "webhooks": [hook]});
    server.create(&format!("{GROUP}/mutatingwebhookconfigurations"), &configuration).await;
    let map = |to: &str| json!({"metadata": {"name": "a"}, "data": {"to": to}});
    soon(async || server.create(&format!("{MAPS}?dryRun=All"), &map("default")).await["data"]["seen"] == "yes").await;

    assert_eq!(server.post(MAPS, &map("kube-system")).await.0, 400);
    assert_eq!(server.create(MAPS, &map("")).await.namespace(), "default");
    for (to, code) in [("kube-system", 400), ("", 200)] {
        assert_eq!(server.merge(&format!("{MAPS}/a"), &map(to)).await.0, code, "{to:?}");
    }
}
