//! Health checks, metrics, audit logging and other operational behaviour.

use std::{os::unix::fs::PermissionsExt, time::Duration};

use apiserver::audit::Audit;
use http::Request;
use http_body_util::BodyExt as _;
use schema::{ObjectExt, codec};
use serde_json::{Value, json};
use tower::ServiceExt;

use crate::{MAPS, PROTOBUF, Server, common::Store, named};

#[tokio::test]
async fn without_its_store_a_server_is_alive_and_not_ready() {
    let store = Store::start().await;
    let server = Server::start(|config| config.store = vec![store.url()]).await;
    assert_eq!(server.get("/healthz/poststarthook/crd-informer-synced").await.0, 200);
    assert_eq!(server.get("/api/v1/componentstatuses/etcd-0").await.1.text("/conditions/0/status"), "True");
    let (_, text) = server.get("/livez?verbose&exclude=log&exclude=ectd").await;
    assert!(text.text("").contains("cannot be excluded: no matches for \"ectd\"\n"), "{text}");
    drop(store);
    assert_eq!(server.get("/livez?exclude=etcd&timeout=10s").await.0, 200);
    let (code, text) = server.get("/livez/etcd?timeout=10s").await;
    assert!(code == 500 && !text.text("").ends_with("not ready"), "{text}");
    let (code, text) = server.get("/readyz?timeout=10s").await;
    assert!(code == 500 && text.text("").contains("[-]etcd failed"), "{text}");
    assert_eq!(server.get(&format!("{MAPS}?timeout=10ms")).await.0, 504);
    let checks = server.get("/metrics/slis").await.1;
    assert!(checks.text("").contains(r#"kubernetes_healthcheck{name="etcd",type="readyz"} 0"#), "{checks}");
    assert_eq!(server.get(&format!("{MAPS}?timeout=soon")).await.0, 400);
}

#[tokio::test]
async fn during_the_shutdown_delay_a_server_is_unready_but_serves() {
    let server = Server::start(|config| config.limits.shutdown_delay = Duration::from_secs(3600)).await;
    let mut stopping = Box::pin(server.handle.stop());
    assert!(futures::poll!(&mut stopping).is_pending());
    for (path, code) in [("/readyz/shutdown", 500), ("/livez/ping", 200), (MAPS, 200)] {
        let request = Request::get(path).extension(server.admin.clone()).body(api_client::body("")).unwrap();
        assert_eq!(server.service.clone().oneshot(request).await.unwrap().status(), code, "{path}");
    }
}

#[tokio::test]
async fn only_a_node_follows_the_readiness_and_only_until_the_shutdown() {
    let server = Server::start(|config| config.token_file = Some("secret,system:node:a,,system:nodes".into())).await;
    assert_eq!(server.get("/readyz?follow").await, (200, json!("ok")));
    let request = Request::get("/readyz?exclude=etcd&follow").header("authorization", "Bearer secret");
    let response = server.service.clone().oneshot(request.body(api_client::body("")).unwrap()).await.unwrap();
    assert_eq!(response.status(), 200);
    let mut lines = response.into_body();
    assert_eq!(lines.frame().await.unwrap().unwrap().into_data().unwrap(), "ok\n");
    server.handle.drain().await;
    assert!(lines.frame().await.is_none());
}

#[tokio::test]
async fn metrics_have_upstream_names_and_no_client_chosen_labels() {
    let server = Server::start(|_| {}).await;
    let has_seat =
        async || server.open(MAPS, ("accept", "*/*")).await.headers().contains_key("x-kubernetes-pf-flowschema-uid");
    crate::soon(has_seat).await;
    server.create(MAPS, &named("a")).await;
    server.get("/apis/made-up/v1/things").await;
    server.get(&format!("{MAPS}/a/made-up")).await;
    server.get("/api/v1/endpoints").await;
    let never = http_body_util::StreamBody::new(futures::stream::pending());
    let late = Request::post(format!("{MAPS}?timeout=10ms")).body(api_client::Body::new(never)).unwrap();
    assert_eq!(server.send(late).await.status(), 504);
    let metrics = server.get("/metrics").await.1;
    for series in [
        r#"apiserver_request_terminations_total{code="504",component="apiserver",group="",resource="configmaps""#,
        r#"apiserver_requested_deprecated_apis{group="",removed_release="",resource="endpoints",subresource="",version="v1"} 1"#,
        r#"apiserver_client_certificate_expiration_seconds_bucket{le="604800"}"#,
        r#"etcd_request_duration_seconds_count{group="",operation="create",resource="configmaps"}"#,
        r#"apiserver_flowcontrol_dispatched_requests_total{flow_schema="exempt",priority_level="exempt"}"#,
        r#"apiserver_admission_step_admission_duration_seconds_count{operation="CREATE",rejected="false",type="admit"}"#,
        r#"apiserver_storage_objects{resource="namespaces"} 4"#,
        r#"apiserver_storage_size_bytes{storage_cluster_id="etcd-0"}"#,
        r#"apiserver_flowcontrol_nominal_limit_seats{priority_level="workload-low"} 245"#,
        "process_resident_memory_bytes",
    ] {
        assert!(metrics.text("").contains(series), "{series}");
    }
    assert!(!metrics.text("").contains("made-up"));
}

#[tokio::test]
async fn error_responses_carry_the_hsts_header() {
    let server = Server::start(|config| config.strict_transport_security = "max-age=1; preload".parse().ok()).await;
    let refused = server.service.clone().oneshot(Request::get(MAPS).body(api_client::body("")).unwrap()).await.unwrap();
    assert!(refused.status().is_client_error());
    assert_eq!(refused.headers()["strict-transport-security"], "max-age=1; preload");
}

#[tokio::test]
async fn the_audit_log_shows_protobuf_as_objects_one_event_a_line() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("audit.log");
    let policy = json!({"omitStages": ["RequestReceived"], "rules": [{"level": "RequestResponse"}]});
    let audit = Audit { policy, log: Some(log.clone()), ..Audit::default() };
    let server = Server::start(|config| config.audit = Some(audit)).await;
    let object = json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "a"}, "data": {"a": "\"}\n{"}});
    let body = codec::encode_protobuf(&object, &schema::builtin("core/v1.ConfigMap").unwrap());
    // The URI includes the host, as in HTTP/2.
    let request =
        Request::post(format!("https://a.example{MAPS}")).header("content-type", PROTOBUF).header("accept", PROTOBUF);
    assert_eq!(server.send(request.body(api_client::body(body)).unwrap()).await.status(), 201);
    let event: Value =
        serde_json::from_str(&std::fs::read_to_string(&log).unwrap()).expect("it is there with the answer");
    // This client disconnects before it gets the response.
    assert!(futures::poll!(Box::pin(server.post(MAPS, &named("b")))).is_pending());
    server.handle.stop().await;
    let text = std::fs::read_to_string(&log).unwrap();
    let left: Value = serde_json::from_str(text.lines().nth(1).unwrap()).unwrap();
    assert_eq!((left["requestObject"].name(), left.int("/responseStatus/code")), ("b", Some(504)));
    assert_eq!(event["requestURI"], MAPS);
    assert_eq!([&event["requestObject"]["data"], &event["responseObject"]["data"]], [&object["data"]; 2]);
    assert_eq!(log.metadata().unwrap().permissions().mode() & 0o777, 0o600);
}

#[tokio::test]
async fn an_audit_event_names_the_object_in_the_body() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("audit.log");
    let policy = json!({"omitStages": ["RequestReceived"], "rules": [{"level": "Metadata"}]});
    let audit = Audit { policy, log: Some(log.clone()), ..Audit::default() };
    let server = Server::start(|config| config.audit = Some(audit)).await;
    let (_, created) = server.post(MAPS, &named("a")).await;
    assert_eq!(server.post(MAPS, &named("a")).await.0, 409);
    let update = Request::put(format!("{MAPS}/a")).header("content-type", "application/json");
    assert_eq!(server.send(update.body(api_client::body(created.to_string())).unwrap()).await.status(), 200);

    let text = std::fs::read_to_string(&log).unwrap();
    let events: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let references: Vec<&Value> = events.iter().map(|event| &event["objectRef"]).collect();
    let of_create = json!({"apiVersion": "v1", "resource": "configmaps", "namespace": "default", "name": "a"});
    let mut of_update = of_create.clone();
    of_update["uid"] = created["metadata"]["uid"].clone();
    of_update["resourceVersion"] = created["metadata"]["resourceVersion"].clone();
    assert_eq!(references, [&of_create, &of_create, &of_update]);
    assert!(events.iter().all(|event| event["requestObject"].is_null()), "{text}");
}

#[tokio::test]
async fn the_audit_log_reads_a_body_only_after_authorization_and_within_the_timeout() {
    let directory = tempfile::tempdir().unwrap();
    let policy = json!({"rules": [{"level": "Request"}]});
    let log = Some(directory.path().join("audit.log"));
    let server = Server::start(|config| config.audit = Some(Audit { policy, log, ..Audit::default() })).await;
    for (group, code) in [("nobody", 403), ("system:masters", 504)] {
        let request = Request::post(format!("{MAPS}?timeout=10ms"));
        let request = request.header("impersonate-user", "tenant").header("impersonate-group", group);
        let stalled = api_client::Body::new(http_body_util::StreamBody::new(futures::stream::pending()));
        let response = tokio::time::timeout(Duration::from_secs(60), server.send(request.body(stalled).unwrap()));
        assert_eq!(response.await.unwrap().status(), code);
    }
}

#[tokio::test]
async fn a_no_op_write_migrates_an_object_to_the_new_storage_version() {
    let server = Server::start(|_| {}).await;
    let versions = |stored: &str| {
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        ["v1", "v2"].map(|name| json!({"name": name, "served": true, "storage": name == stored, "schema": schema}))
    };
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let all = "/apis/a.example/v1/things";
    let names = json!({"plural": "things", "kind": "Thing"});
    let spec = json!({"group": "a.example", "scope": "Cluster", "names": names, "versions": versions("v1")});
    server.create(definitions, &json!({"metadata": {"name": "things.a.example"}, "spec": spec})).await;
    crate::soon(async || server.get(all).await.0 == 200).await;
    let created =
        server.create(all, &json!({"apiVersion": "a.example/v1", "kind": "Thing", "metadata": {"name": "a"}})).await;
    let written_back = async || server.merge(&format!("{all}/a"), &json!({})).await.1;
    assert_eq!(written_back().await, created);

    let hash = async || server.get("/apis/a.example/v1").await.1.text("/resources/0/storageVersionHash").to_owned();
    let before = hash().await;
    server.merge(&format!("{definitions}/things.a.example"), &json!({"spec": {"versions": versions("v2")}})).await;
    crate::soon(async || hash().await != before).await;
    let moved = written_back().await;
    assert!(moved["kind"] == "Thing" && moved.resource_version() != created.resource_version(), "{moved}");
    assert_eq!(written_back().await, moved);
}

#[tokio::test]
async fn all_versions_show_the_storage_versions_hash_with_a_conversion_webhook() {
    let server = Server::start(|_| {}).await;
    let versions = |stored: &str| {
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        ["v1", "v2"].map(|name| json!({"name": name, "served": true, "storage": name == stored, "schema": schema}))
    };
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    // Without objects, the webhook is never called.
    let service = json!({"namespace": "default", "name": "converter"});
    let webhook = json!({"clientConfig": {"service": service}, "conversionReviewVersions": ["v1"]});
    let spec = json!({
        "group": "a.example", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
        "versions": versions("v1"), "conversion": {"strategy": "Webhook", "webhook": webhook},
    });
    server.create(definitions, &json!({"metadata": {"name": "things.a.example"}, "spec": spec})).await;
    let hash = async |path: &str| server.get(path).await.1.text("/resources/0/storageVersionHash").to_owned();
    crate::soon(async || !hash("/apis/a.example/v1").await.is_empty()).await;
    let before = hash("/apis/a.example/v1").await;
    assert_eq!(hash("/apis/a.example/v2").await, before);

    server.merge(&format!("{definitions}/things.a.example"), &json!({"spec": {"versions": versions("v2")}})).await;
    crate::soon(async || hash("/apis/a.example/v1").await != before).await;
    assert_eq!(hash("/apis/a.example/v2").await, hash("/apis/a.example/v1").await);
}

#[tokio::test]
async fn events_can_have_a_store_of_their_own() {
    let store = Store::start().await;
    let server = Server::start(|config| config.store_overrides = vec![("/events".into(), vec![store.url()])]).await;
    let watch = server.open("/apis/events.k8s.io/v1/events?watch=1", ("accept", "*/*")).await;
    let event = json!({"metadata": {"name": "a"}, "involvedObject": {"namespace": "default"}});
    server.create("/api/v1/namespaces/default/events", &event).await;
    assert_eq!(crate::first_event(watch).await["object"].name(), "a");
    let stored = client::Client::connect([store.url()]).unwrap().get(client::Get::prefix("/")).await.unwrap().kvs;
    assert!(matches!(&stored[..], [one] if one.key == "/registry/events/default/a" && one.lease != 0), "{stored:?}");
}

#[tokio::test]
async fn startup_adds_a_second_ip_family_and_removes_expired_identity_leases() {
    let store = Store::start().await;
    let start = |ranges: &'static [&str]| {
        Server::start(|config| {
            config.store = vec![store.url()];
            config.service_ranges = ranges.iter().map(|range| range.to_string()).collect();
        })
    };
    let first = start(&["10.0.0.0/24"]).await;
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
    let spec = json!({"leaseDurationSeconds": 3600, "renewTime": "2020-01-01T00:00:00.000000Z"});
    let labels = json!({"apiserver.kubernetes.io/identity": "kube-apiserver"});
    first.create(leases, &json!({"metadata": {"name": "gone", "labels": labels}, "spec": spec})).await;
    first.create(leases, &json!({"metadata": {"name": "other"}, "spec": spec})).await;
    let second = start(&["10.0.0.0/24", "fd00::/112"]).await;
    assert_eq!(second.get(&format!("{leases}/gone")).await.0, 404);
    assert_eq!(second.get(leases).await.1.items("/items").len(), 2, "its own, and the other one");
    let ranges = second.get("/apis/networking.k8s.io/v1/servicecidrs/kubernetes").await.1;
    assert_eq!(ranges["spec"]["cidrs"], json!(["10.0.0.0/24", "fd00::/112"]));
}
