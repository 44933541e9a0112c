//! `managedFields` that a client edits or that exceed the store's size limit.

use http::Method;
use schema::ObjectExt;
use serde_json::{Map, Value, json};

use crate::{MAPS, Server};

#[tokio::test]
async fn managed_fields_are_dropped_if_the_object_is_too_large() {
    let server = Server::start(|_| {}).await;
    let data: Map<String, Value> = (0..4000).map(|n| (format!("{n:0>240}"), "".into())).collect();
    let large = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": data});
    let path = format!("{MAPS}/a?fieldManager=m");
    let (code, refused) = server.ask(Method::PATCH, &path, "application/apply-patch+yaml", &large.to_string()).await;
    assert_eq!((code, refused.text("/message")), (500, "etcdserver: request is too large"));
    let created = server.create(MAPS, &large).await;
    assert_eq!((created["data"] == large["data"], created.pointer("/metadata/managedFields")), (true, None));
}

#[tokio::test]
async fn a_client_may_merge_and_clear_managed_fields() {
    let server = Server::start(|_| {}).await;
    let path = format!("{MAPS}/a");
    server.create(&format!("{MAPS}?fieldManager=x"), &json!({"metadata": {"name": "a"}, "data": {"x": ""}})).await;
    let mut object = server.merge(&format!("{path}?fieldManager=y"), &json!({"data": {"y": ""}})).await.1;
    let managers_after = async |object: &Value| {
        server
            .ask(Method::PUT, &path, "application/json", &object.to_string())
            .await
            .1
            .items("/metadata/managedFields")
            .len()
    };
    object["metadata"]["resourceVersion"] = "".into();
    object["metadata"]["managedFields"][1]["manager"] = "x".into();
    assert_eq!(managers_after(&object).await, 1);
    object["metadata"]["managedFields"] = json!([]);
    assert_eq!(managers_after(&object).await, 0);
}
