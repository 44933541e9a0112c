//! CustomResourceDefinition behaviour that operators rely on.

use http::Method;
use http_body_util::BodyExt;
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{Server, soon};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/things.a.example";
const THINGS: &str = "/apis/a.example/v1/things";

/// A CRD version. `v1` is the storage version.
fn version(name: &str, properties: Value) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": properties}});
    json!({"name": name, "served": true, "storage": name == "v1", "schema": schema})
}

fn definition(versions: &[Value]) -> Value {
    json!({"metadata": {"name": "things.a.example"}, "spec": {
        "group": "a.example", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"}, "versions": versions,
    }})
}

async fn serving(versions: &[Value]) -> Server {
    let server = Server::start(|_| {}).await;
    server.create(DEFINITIONS, &definition(versions)).await;
    soon(async || server.get(THINGS).await.0 == 200).await;
    server
}

fn thing(version: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = format!("a.example/{version}").into();
    fields["kind"] = "Thing".into();
    fields["metadata"]["name"] = "a".into();
    fields
}

#[tokio::test]
async fn defaults_reach_the_status_and_fields_called_metadata() {
    let part = json!({"type": "object", "default": {}, "properties": {"n": {"type": "integer", "default": -1}}});
    let whole =
        json!({"type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true});
    let spec = json!({"type": "object", "properties": {"metadata": part, "whole": whole}});
    let mut version = version("v1", json!({"spec": spec, "status": part}));
    version["subresources"] = json!({"status": {}});
    let server = serving(&[version]).await;
    let mut thing = json!({"apiVersion": "a.example/v1", "kind": "Thing", "metadata": {"name": "a", "junk": 1}});
    thing["spec"] = json!({"whole": thing});
    for shown in [&server.create(THINGS, &thing).await, &server.get(THINGS).await.1["items"][0]] {
        assert_eq!([&shown["status"]["n"], &shown["spec"]["metadata"]["n"]], [-1, -1]);
        assert_eq!(shown["spec"]["whole"]["metadata"], json!({"name": "a"}));
    }
}

async fn apply(server: &Server, manager: &str, fields: Value) -> (u16, Value) {
    let path = format!("{THINGS}/a?fieldManager={manager}&force=true");
    server.ask(Method::PATCH, &path, "application/apply-patch+yaml", &thing("v1", fields).to_string()).await
}

#[tokio::test]
async fn apply_keeps_and_merges_free_form_values() {
    const PRESERVE: &str = "x-kubernetes-preserve-unknown-fields";
    let properties = json!({
        "list": {"type": "array", "items": {"type": "object"}, PRESERVE: true},
        "map": {"type": "object", "additionalProperties": {PRESERVE: true}},
        "open": {"type": "object", "additionalProperties": true},
        "either": {PRESERVE: true, "properties": {"b": {"type": "string"}}},
    });
    let server = serving(&[version("v1", properties)]).await;
    let first =
        json!({"list": [{"id": "main"}], "map": {"db": {"host": "h"}}, "open": {"a": "text"}, "either": "text"});
    assert_eq!(apply(&server, "one", first.clone()).await.0, 201);
    assert_eq!(apply(&server, "two", json!({"map": {"db": {"port": 1}}})).await.0, 200);
    let stored = server.merge(&format!("{THINGS}/a"), &json!({"metadata": {"labels": {"a": "b"}}})).await.1;
    assert_eq!(
        ["list", "open", "either"].map(|name| &stored[name]),
        ["list", "open", "either"].map(|name| &first[name])
    );
    assert_eq!(stored["map"], json!({"db": {"host": "h", "port": 1}}));
}

#[tokio::test]
async fn apply_keeps_an_object_that_a_manager_of_another_version_owns() {
    let properties = json!({"spec": {"type": "object", "properties": {"n": {"type": "integer"}}}});
    let server = serving(&[version("v1", properties.clone()), version("v2", properties)]).await;
    server.create("/apis/a.example/v2/things", &thing("v2", json!({"spec": {}}))).await;
    assert_eq!(apply(&server, "one", json!({"spec": {"n": 1}})).await.0, 200);
    assert_eq!(apply(&server, "one", json!({})).await.1["spec"], json!({}));
}

#[tokio::test]
async fn apply_keeps_an_item_that_another_manager_applied_with_a_null_key() {
    let keys = json!({"name": {"type": "integer"}, "zone": {"type": "string", "default": "a"}});
    let list = json!({"type": "array", "items": {"type": "object", "required": ["name"], "properties": keys},
        "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["zone", "name"]});
    let server = serving(&[version("v1", json!({"spec": list}))]).await;
    assert_eq!(apply(&server, "one", json!({"spec": [{"name": 4, "zone": null}]})).await.0, 201);
    assert_eq!(apply(&server, "two", json!({"spec": [{"name": 1}]})).await.0, 200);
    assert_eq!(apply(&server, "two", json!({})).await.1["spec"], json!([{"name": 4, "zone": "a"}]));
}

#[tokio::test]
async fn whole_floats_that_an_earlier_release_stored_are_served_as_integers() {
    let mut urls = Vec::new();
    let server = Server::start(|config| urls.clone_from(&config.store)).await;
    let integer = json!({"type": "integer"});
    server.create(DEFINITIONS, &definition(&[version("v1", json!({"count": integer, "huge": integer}))])).await;
    soon(async || server.get(THINGS).await.0 == 200).await;
    let stored = r#"{"kind":"Thing","apiVersion":"a.example/v1","metadata":{"generation":1,"name":"a","uid":"1"},"count":3.0,"huge":9223372036854775808}"#;
    let store = client::Client::connect(urls).unwrap();
    store.put(client::Put::new("/registry/a.example/things/a", stored)).await.unwrap();
    let path = format!("{THINGS}/a");
    let labeled = json!({"metadata": {"labels": {"a": "b"}}});
    for shown in [
        server.get(&path).await.1,
        server.get(THINGS).await.1["items"][0].take(),
        server.merge(&path, &labeled).await.1,
    ] {
        let found = json!([shown["count"], shown["huge"], shown["metadata"]["generation"]]);
        assert_eq!(found, json!([3, 1_u64 << 63, 1]), "{shown}");
    }
    assert_eq!(apply(&server, "one", json!({"count": 4.0})).await.1["count"], json!(4));
    assert_eq!(server.merge(&path, &json!({"count": 5.0})).await.1["count"], json!(5));
    assert_eq!(server.ask(Method::DELETE, &path, "", "").await.0, 200);
}

#[tokio::test]
async fn a_read_has_the_defaults_of_the_stored_version_only() {
    let number = json!({"type": "integer"});
    let with = |n: i64| json!({"type": "integer", "default": n});
    let v1 = version("v1", json!({"one": with(1), "two": number}));
    let server = serving(&[v1, version("v2", json!({"one": number, "two": with(2), "own": number}))]).await;
    let created = server.create("/apis/a.example/v2/things", &thing("v2", json!({"own": 3}))).await;
    assert_eq!([created.int("/one"), created.int("/two"), created.int("/own")], [Some(1), Some(2), None]);
    server.merge(&format!("{THINGS}/a"), &json!({"two": null})).await;
    assert_eq!(server.get("/apis/a.example/v2/things/a").await.1.int("/two"), None);
}

#[tokio::test]
async fn a_watch_ends_when_the_schema_changes_and_not_for_a_label() {
    let server = serving(&[version("v1", json!({}))]).await;
    let watch = server.open(&format!("{THINGS}?watch=1&timeoutSeconds=3600"), ("accept", "*/*")).await;
    let mut watch = watch.into_body();
    server.merge(DEFINITION, &json!({"metadata": {"labels": {"a": "b"}}})).await;
    // CRD changes are processed in order, so once this CRD is served, the label change has been processed.
    let mut other = definition(&[version("v1", json!({}))]);
    (other["metadata"]["name"], other["spec"]["group"]) = ("things.b.example".into(), "b.example".into());
    server.create(DEFINITIONS, &other).await;
    soon(async || server.get("/apis/b.example/v1/things").await.0 == 200).await;
    server.create(THINGS, &thing("v1", json!({}))).await;
    assert!(watch.frame().await.is_some());
    server.merge(DEFINITION, &json!({"spec": {"versions": [version("v1", json!({"new": {"type": "string"}}))]}})).await;
    let end = tokio::time::timeout(std::time::Duration::from_secs(60), watch.frame()).await;
    assert!(end.expect("it ends").is_none());
}

#[tokio::test]
async fn embedded_resource_metadata_is_validated() {
    let properties = json!({"kind": {"type": "string", "default": "Pod"}, "apiVersion": {"type": "string"}});
    let whole = json!({"type": "object", "x-kubernetes-embedded-resource": true, "properties": properties});
    let server = serving(&[version("v1", json!({"whole": whole}))]).await;
    let with = |metadata: Value| thing("v1", json!({"whole": {"apiVersion": "v1", "metadata": metadata}}));
    let (code, refused) = server.post(THINGS, &with(json!({"labels": {"a": 1}}))).await;
    assert!(code == 400 && refused.text("/message").contains("whole.metadata: Invalid value"), "{refused}");
    assert_eq!(server.create(THINGS, &with(json!({}))).await["whole"]["kind"], "Pod");
}

#[tokio::test]
async fn apply_cannot_create_objects_of_a_terminating_crd() {
    let server = serving(&[version("v1", json!({}))]).await;
    server.create(THINGS, &thing("v1", json!({"metadata": {"finalizers": ["a.example/stays"]}}))).await;
    server.ask(Method::DELETE, DEFINITION, "", "").await;
    let path = format!("{THINGS}/b?fieldManager=m&dryRun=All");
    let body = "{apiVersion: a.example/v1, kind: Thing, metadata: {name: b}}";
    soon(async || server.ask(Method::PATCH, &path, "application/apply-patch+yaml", body).await.0 == 403).await;
}

#[tokio::test]
async fn conditions_report_api_approval_and_an_invalid_ca_bundle() {
    let server = Server::start(|_| {}).await;
    let mut wanted = definition(&[version("v1", json!({}))]);
    wanted["metadata"] =
        json!({"name": "things.a.k8s.io", "annotations": {"api-approved.kubernetes.io": "unapproved"}});
    wanted["spec"]["group"] = "a.k8s.io".into();
    let client = json!({"url": "https://a.example", "caBundle": "Cg=="});
    let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": client});
    wanted["spec"]["conversion"] = json!({"strategy": "Webhook", "webhook": webhook});
    server.create(DEFINITIONS, &wanted).await;
    let reason = async |kind: &str| {
        let found = server.get(&format!("{DEFINITIONS}/things.a.k8s.io")).await.1;
        found.condition(kind).map(|condition| condition.text("/reason").to_owned()).unwrap_or_default()
    };
    soon(async || reason("Established").await == "InvalidCABundle").await;
    assert_eq!(reason("KubernetesAPIApprovalPolicyConformant").await, "UnapprovedAnnotation");
}

#[tokio::test]
async fn ratcheting_allows_reordering_an_invalid_map_list() {
    let list = |most: i64| {
        let items = json!({"type": "object", "required": ["n"], "properties": {"n": {"type": "integer"}}});
        let list = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["n"],
            "maxItems": most, "items": items});
        [version("v1", json!({"list": list}))]
    };
    let server = serving(&list(2)).await;
    server.create(THINGS, &thing("v1", json!({"list": [{"n": 1}, {"n": 2}]}))).await;
    server.merge(DEFINITION, &json!({"spec": {"versions": list(1)}})).await;
    let code = async |list: Value| server.merge(&format!("{THINGS}/a?dryRun=All"), &json!({"list": list})).await.0;
    soon(async || code(json!([{"n": 1}, {"n": 3}])).await == 422).await;
    assert_eq!(code(json!([{"n": 2}, {"n": 1}])).await, 200);
}

#[tokio::test]
async fn a_rejected_update_still_warns_of_ratcheted_rules() {
    let fields = |rule: &str| {
        let number = json!({"type": "integer", "x-kubernetes-validations": [{"rule": rule}]});
        [version("v1", json!({"kept": number, "changed": number}))]
    };
    let server = serving(&fields("self > 0")).await;
    server.create(THINGS, &thing("v1", json!({"kept": 1, "changed": 1}))).await;
    server.merge(DEFINITION, &json!({"spec": {"versions": fields("self > 5")}})).await;
    let update = async || {
        let request = http::Request::patch(format!("{THINGS}/a?dryRun=All"));
        let request = request.header("content-type", "application/merge-patch+json");
        server.send(request.body(api_client::body(json!({"changed": 2}).to_string())).unwrap()).await
    };
    soon(async || update().await.status() == 422).await;
    let response = update().await;
    assert_eq!(response.headers()["warning"], r#"299 - "kept: Invalid value: 1: failed rule: self > 5""#);
}

#[tokio::test]
async fn an_api_service_overrides_a_crd_version() {
    let server = serving(&[version("v1", json!({})), version("v2", json!({}))]).await;
    let registration = "/apis/apiregistration.k8s.io/v1/apiservices/v1.a.example";
    let spec = json!({"groupPriorityMinimum": 19_000, "versionPriority": 200, "insecureSkipTLSVerify": true,
        "service": {"namespace": "default", "name": "nobody"}});
    soon(async || server.merge(registration, &json!({"spec": spec})).await.0 == 200).await;
    soon(async || server.get(THINGS).await.0 == 503).await;
    let group = server.get("/apis").await.1["groups"][1].take();
    let versions: Vec<&str> = group.items("/versions").iter().map(|version| version.text("/version")).collect();
    assert_eq!((group.text("/name"), versions), ("a.example", vec!["v1", "v2"]));
    server.ask(Method::DELETE, registration, "", "").await;
    soon(async || server.get(THINGS).await.0 == 200 && server.get(registration).await.0 == 200).await;
}

#[tokio::test]
async fn deleting_a_crd_named_like_the_crd_resource_keeps_other_crds() {
    let server = serving(&[version("v1", json!({}))]).await;
    let name = "customresourcedefinitions.apiextensions.k8s.io";
    let mut odd = definition(&[version("v1", json!({}))]);
    odd["metadata"] = json!({"name": name, "annotations": {"api-approved.kubernetes.io": "unapproved"}});
    odd["spec"]["group"] = "apiextensions.k8s.io".into();
    odd["spec"]["names"]["plural"] = "customresourcedefinitions".into();
    server.create(DEFINITIONS, &odd).await;
    let path = format!("{DEFINITIONS}/{name}");
    soon(async || server.get(&path).await.1.is_condition_true("Established")).await;
    server.ask(Method::DELETE, &path, "", "").await;
    soon(async || server.get(&path).await.0 == 404).await;
    assert_eq!(server.get(DEFINITION).await.0, 200);
}

#[tokio::test]
async fn a_crd_whose_status_names_an_unknown_stored_version_can_be_deleted() {
    let server = serving(&[version("v1", json!({}))]).await;
    server.create(THINGS, &thing("v1", json!({}))).await;
    let versions = json!({"status": {"storedVersions": ["v0", "v1"]}});
    let (code, stored) = server.merge(&format!("{DEFINITION}/status"), &versions).await;
    assert_eq!((code, &stored["status"]["storedVersions"]), (200, &json!(["v0", "v1"])), "{stored}");
    assert_eq!(server.ask(Method::DELETE, DEFINITION, "", "").await.0, 200);
    soon(async || server.get(DEFINITION).await.0 == 404).await;
}

#[tokio::test]
async fn a_crd_that_was_removed_by_force_and_created_again_keeps_its_new_objects() {
    let server = Server::start(|_| {}).await;
    let define = async |group: &str| {
        let mut wanted = definition(&[version("v1", json!({}))]);
        (wanted["metadata"]["name"], wanted["spec"]["group"]) = (format!("things.{group}").into(), group.into());
        server.create(DEFINITIONS, &wanted).await;
    };
    let create = async |group: &str, metadata: Value| {
        let object = json!({"apiVersion": format!("{group}/v1"), "kind": "Thing", "metadata": metadata});
        soon(async || server.post(&format!("/apis/{group}/v1/things"), &object).await.0 == 201).await;
    };
    let get_stuck = async |group: &str| {
        define(group).await;
        create(group, json!({"name": "stuck", "finalizers": ["a.example/stays"]})).await;
        server.ask(Method::DELETE, &format!("{DEFINITIONS}/things.{group}"), "", "").await;
        soon(async || server.get(&format!("/apis/{group}/v1/things/stuck")).await.1.is_deleted()).await;
    };
    let no_finalizers = json!({"metadata": {"finalizers": []}});
    get_stuck("a.example").await;
    assert_eq!(server.merge(DEFINITION, &no_finalizers).await.0, 200);
    define("a.example").await;
    create("a.example", json!({"name": "new"})).await;
    // The cleanup of another CRD takes one poll interval, in which that of the first CRD has its turn too.
    get_stuck("b.example").await;
    server.merge("/apis/b.example/v1/things/stuck", &no_finalizers).await;
    soon(async || server.get(&format!("{DEFINITIONS}/things.b.example")).await.0 == 404).await;
    assert_eq!(server.get(&format!("{THINGS}/new")).await.0, 200);
}

#[tokio::test]
async fn a_crd_cleanup_reaches_the_objects_behind_a_page_of_stuck_ones() {
    let mut urls = Vec::new();
    let server = Server::start(|config| urls.clone_from(&config.store)).await;
    server.create(DEFINITIONS, &definition(&[version("v1", json!({}))])).await;
    soon(async || server.get(THINGS).await.0 == 200).await;
    let store = client::Client::connect(urls).unwrap();
    let put_stuck = |number: usize| {
        let metadata = json!({"name": format!("{number}"), "uid": "1", "finalizers": ["a.example/stays"],
            "deletionTimestamp": "2026-01-01T00:00:00Z"});
        let stored = format!(r#"{{"kind":"Thing","apiVersion":"a.example/v1","metadata":{metadata}}}"#);
        store.put(client::Put::new(format!("/registry/a.example/things/{number}"), stored))
    };
    futures::future::try_join_all((0..500).map(put_stuck)).await.unwrap();
    server.create(THINGS, &thing("v1", json!({}))).await;
    assert_eq!(server.ask(Method::DELETE, DEFINITION, "", "").await.0, 200);
    soon(async || server.get(&format!("{THINGS}/a")).await.0 == 404).await;
}
