//! What webhooks and policies are shown.

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{Method, Request, Response};
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{MAPS, Server, backend, named, soon};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";

/// Refuses a delete with what it was asked, and spoils the owners of a new object.
fn answer(request: Request<Bytes>) -> Response<String> {
    let mut review: Value = serde_json::from_slice(request.body()).unwrap();
    let asked = review["request"].take();
    let patch = json!([{"op": "replace", "path": "/metadata/managedFields/0/operation", "value": "Spoil"}]);
    review["response"] = match asked.text("/operation") {
        "DELETE" => json!({"allowed": false, "status": {"message": format!("{} {}", request.uri(), asked["name"])}}),
        _ => json!({"allowed": true, "patchType": "JSONPatch", "patch": BASE64_STANDARD.encode(patch.to_string())}),
    };
    review["response"]["uid"] = asked["uid"].clone();
    Response::new(review.to_string())
}

#[tokio::test]
async fn a_webhook_is_told_the_time_left_and_cannot_spoil_owners() {
    let server = Server::start(|_| {}).await;
    let (port, bundle) = backend::start("127.0.0.1", answer).await;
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
    let refusal = async |path: String| server.ask(Method::DELETE, &path, "", "").await.1.text("/message").to_owned();
    soon(async || refusal(format!("{MAPS}/a?dryRun=All")).await.ends_with(r#" /?timeout=30s "a""#)).await;
    let of_all = refusal(format!("{MAPS}?timeout=19500ms")).await;
    assert!(of_all.ends_with("s null") && !of_all.contains("30s"), "a collection has no name: {of_all}");
    let made = server.create(MAPS, &json!({"metadata": {"name": "b"}, "data": {"a": ""}})).await;
    assert_eq!(made.text("/metadata/managedFields/0/operation"), "Update");
}

#[tokio::test]
async fn a_policy_guards_webhooks_and_neither_itself_nor_reviews() {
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
