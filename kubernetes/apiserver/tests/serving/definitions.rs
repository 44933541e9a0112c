//! What operators' definitions rely on.

use serde_json::json;

use crate::{Server, soon};

#[tokio::test]
async fn defaults_reach_the_status_and_fields_called_metadata() {
    let server = Server::start(|_| {}).await;
    let part = json!({"type": "object", "default": {}, "properties": {"n": {"type": "integer", "default": -1}}});
    let whole =
        json!({"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true});
    let spec = json!({"type": "object", "properties": {"metadata": part, "whole": whole}});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": part}}});
    let definition = json!({"metadata": {"name": "things.a.example"}, "spec": {
        "group": "a.example", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema, "subresources": {"status": {}}}],
    }});
    server.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).await;
    let things = "/apis/a.example/v1/things";
    soon(async || server.get(things).await.0 == 200).await;
    let mut thing = json!({"apiVersion": "a.example/v1", "kind": "Thing", "metadata": {"name": "a", "junk": 1}});
    thing["spec"] = json!({"whole": thing});
    for shown in [&server.create(things, &thing).await, &server.get(things).await.1["items"][0]] {
        assert_eq!([&shown["status"]["n"], &shown["spec"]["metadata"]["n"]], [-1, -1]);
        assert_eq!(shown["spec"]["whole"]["metadata"], json!({"name": "a"}));
    }
}
