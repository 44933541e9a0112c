//! Conversion webhooks for custom resources.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use http::{Method, Request, Response};
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{Server, backend, first_event, restarts::DEFINITIONS, soon};

const THINGS_V2: &str = "/apis/a.example/v2/things";

/// Converts between `size` in v1 and `count` in v2.
fn convert(request: Request<Bytes>) -> Response<String> {
    let mut review: Value = serde_json::from_slice(request.body()).unwrap();
    let mut conversion = review["request"].take();
    let version = conversion["desiredAPIVersion"].take();
    let (from, to) = if version == "a.example/v2" { ("size", "count") } else { ("count", "size") };
    for object in conversion["objects"].as_array_mut().unwrap() {
        object["apiVersion"] = version.clone();
        object["metadata"]["annotations"]["converted-to"] = version.clone();
        if let Some(value) = object.as_object_mut().unwrap().remove(from) {
            object[to] = value;
        }
    }
    review["response"] = json!({
        "uid": conversion["uid"], "result": {"status": "Success"}, "convertedObjects": conversion["objects"],
    });
    Response::new(review.to_string())
}

async fn server_with_things(webhook: fn(Request<Bytes>) -> Response<String>) -> Server {
    let server = Server::start(|_| {}).await;
    let versions = [("v1", "size"), ("v2", "count")].map(|(name, field)| {
        let schema =
            json!({"type": "object", "properties": {field: {"type": "integer"}, "other": {"type": "integer"}}});
        json!({"name": name, "served": true, "storage": name == "v1", "schema": {"openAPIV3Schema": schema}})
    });
    let (port, bundle) = backend::start("127.0.0.1", webhook).await;
    let client = json!({"url": format!("https://127.0.0.1:{port}"), "caBundle": bundle});
    let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": client});
    let definition = json!({"metadata": {"name": "things.a.example"}, "spec": {
        "group": "a.example", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"}, "versions": versions,
        "conversion": {"strategy": "Webhook", "webhook": webhook},
    }});
    server.create(DEFINITIONS, &definition).await;
    soon(async || server.get(THINGS_V2).await.0 == 200).await;
    server
}

#[tokio::test]
async fn a_webhook_that_is_no_longer_named_gets_no_objects() {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let server = server_with_things(|request| {
        CALLS.fetch_add(1, Ordering::Relaxed);
        convert(request)
    })
    .await;
    let create_and_watch = async |name: &str| {
        let version = server.get(THINGS_V2).await.1.resource_version().to_owned();
        let path = format!("{THINGS_V2}?watch=1&resourceVersion={version}");
        let watch = server.open(&path, ("accept", "application/json")).await;
        let thing = json!({"apiVersion": "a.example/v1", "kind": "Thing", "metadata": {"name": name}});
        server.create("/apis/a.example/v1/things", &thing).await;
        first_event(watch).await
    };
    assert_eq!(create_and_watch("a").await["object"].annotation("converted-to"), Some("a.example/v2"));
    let removal = json!({"spec": {"conversion": {"strategy": "None", "webhook": null}}});
    assert_eq!(server.merge(&format!("{DEFINITIONS}/things.a.example"), &removal).await.0, 200);
    soon(async || server.get(&format!("{THINGS_V2}/a")).await.1.annotation("converted-to").is_none()).await;
    let calls = CALLS.load(Ordering::Relaxed);
    for number in 0..20 {
        create_and_watch(&format!("later-{number}")).await;
    }
    assert_eq!(CALLS.load(Ordering::Relaxed), calls);
}

#[tokio::test]
async fn a_field_is_owned_under_its_name_in_each_version() {
    let server = server_with_things(convert).await;
    let apply = async |manager: &str, version: &str, field: &str| {
        let body = format!("{{apiVersion: a.example/{version}, kind: Thing, metadata: {{name: a}}, {field}}}");
        let path = format!("/apis/a.example/{version}/things/a?fieldManager={manager}");
        server.ask(Method::PATCH, &path, "application/apply-patch+yaml", &body).await
    };
    assert_eq!(apply("old", "v1", "size: 1").await.0, 201);
    let (code, conflict) = apply("new", "v2", "count: 2").await;
    assert_eq!((code, conflict.text("/details/causes/0/field")), (409, ".size"));
    assert_eq!(apply("new&force=true", "v2", "count: 2").await.1["count"], 2);
    assert_eq!(apply("old", "v1", "other: 1").await.1["size"], 2, "it is no longer this manager's to remove");
    let (code, released) = apply("new", "v1", "other: 1").await;
    assert_eq!((code, released.int("/size")), (200, None));

    let other = json!({"apiVersion": "a.example/v2", "kind": "Thing", "metadata": {"name": "b"}});
    let created = server.create(THINGS_V2, &other).await;
    assert_eq!(created.annotation("converted-to"), Some("a.example/v2"), "a write shows what a read does");
}

#[tokio::test]
async fn a_policy_gets_its_parameters_in_the_version_that_it_names() {
    let server = server_with_things(convert).await;
    let api_version = "a.example/v1";
    let group = "/apis/admissionregistration.k8s.io/v1";
    let metadata = json!({"name": "keys"});
    let thing = json!({"apiVersion": api_version, "kind": "Thing", "metadata": metadata, "size": 1});
    server.create("/apis/a.example/v1/things", &thing).await;
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let spec = json!({
        "paramKind": {"apiVersion": api_version, "kind": "Thing"}, "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "size(object.data) <= params.size"}],
    });
    server.create(&format!("{group}/validatingadmissionpolicies"), &json!({"metadata": metadata, "spec": spec})).await;
    let reference = json!({"name": "keys", "parameterNotFoundAction": "Deny"});
    let spec = json!({"policyName": "keys", "validationActions": ["Deny"], "paramRef": reference});
    let binding = json!({"metadata": metadata, "spec": spec});
    server.create(&format!("{group}/validatingadmissionpolicybindings"), &binding).await;
    let path = format!("{}?dryRun=All", crate::MAPS);
    let create = async |data: Value| server.post(&path, &json!({"metadata": metadata, "data": data})).await.0;
    soon(async || create(json!({"a": "", "b": ""})).await == 422).await;
    assert_eq!(create(json!({"a": ""})).await, 201);
}
