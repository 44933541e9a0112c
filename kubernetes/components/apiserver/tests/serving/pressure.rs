//! Oversized requests and large numbers of watches.

use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::join_all, stream};
use http::Method;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use schema::ObjectExt;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::{MAPS, PODS, PROTOBUF, Server, first_event, named};

#[tokio::test]
async fn oversized_patches_are_rejected_and_change_nothing() {
    let server = Server::start(|_| {}).await;
    let before = server.create(MAPS, &named("a")).await;
    let labels: String = (0..1_000_000).map(|number| format!("\"l{number}\":\"\",")).collect();
    let operations = r#"{"op":"add","path":"/data","value":{}},"#.repeat(10_000);
    for (kind, body, code) in [
        ("merge", format!(r#"{{"data":{{"a":"{}"}}}}"#, "x".repeat(3 << 20)), 413),
        ("merge", format!(r#"{{"data":{{"a":"{}"}}}}"#, "x".repeat(2 << 20)), 422),
        ("merge", format!(r#"{{"metadata":{{"labels":{{{labels}"z":""}}}}}}"#), 413),
        ("merge", format!("{}1{}", r#"{"data":"#.repeat(1000), "}".repeat(1000)), 400),
        ("json", format!(r#"[{operations}{{"op":"remove","path":"/data"}}]"#), 413),
    ] {
        let response =
            server.ask(Method::PATCH, &format!("{MAPS}/a"), &format!("application/{kind}-patch+json"), &body).await;
        assert_eq!(response.0, code, "{body:.40}: {:.200}", response.1.text("/message"));
    }
    assert_eq!(server.get(&format!("{MAPS}/a")).await.1, before);
}

#[tokio::test]
async fn thousands_of_unread_watches_do_not_block_writes() {
    let server = Server::start(|_| {}).await;
    let version = server.create(MAPS, &named("a")).await.resource_version().to_owned();
    let path = format!("{MAPS}?watch=1&resourceVersion={version}&timeoutSeconds={}", i64::MAX);
    let mut watches = Vec::new();
    for _ in 0..5000 {
        watches.push(server.open(&path, ("accept", "*/*")).await);
    }
    assert_eq!(server.merge(&format!("{MAPS}/a"), &json!({"data": {"a": "b"}})).await.0, 200);
    for watch in watches {
        assert_eq!(first_event(watch).await["object"]["data"]["a"], "b");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn bodies_that_would_take_too_much_memory_are_rejected_in_each_encoding() {
    let server = Server::start(|_| {}).await;
    let json = format!(r#"{{"spec":{{"imagePullSecrets":[{}{{}}]}}}}"#, "{},".repeat(100_000));
    let level = |at: usize| format!("l{at}: &l{at} [{}]\n", format!("*l{}, ", at - 1).repeat(10));
    let yaml = format!("l0: &l0 {{a: b}}\n{}", (1..=6).map(level).collect::<String>());
    let pod = serde_json::from_str(&json).unwrap();
    let protobuf = schema::encode_protobuf(&pod, &schema::builtin("core/v1.Pod").unwrap());
    for (method, path, kind, body) in [
        (Method::POST, PODS.to_owned(), "application/json", json.clone().into_bytes()),
        (Method::POST, PODS.to_owned(), PROTOBUF, protobuf),
        (Method::POST, PODS.to_owned(), "application/yaml", yaml.clone().into_bytes()),
        (Method::PATCH, format!("{PODS}/a"), "application/merge-patch+json", json.into_bytes()),
        (Method::PATCH, format!("{PODS}/a?fieldManager=a"), "application/apply-patch+yaml", yaml.into_bytes()),
    ] {
        let request = http::Request::builder().method(method).uri(path).header("content-type", kind);
        let response = server.send(request.body(api_client::body(body)).unwrap()).await;
        let status = response.into_body().collect().await.unwrap().to_bytes();
        let status: serde_json::Value = serde_json::from_slice(&status).unwrap();
        assert!(status["code"] == 413 && status.text("/message").ends_with("64 MiB of memory"), "{kind}: {status}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn large_objects_pass_through_every_verb_and_their_errors_stay_small() {
    let server = Server::start(|_| {}).await;
    let data =
        |prefix: &str| (0..8000).map(|at| (format!("{prefix}{at}"), "x\n".repeat(25))).collect::<serde_json::Value>();
    let (code, status) = server.post(MAPS, &json!({"metadata": {"name": "a"}, "data": data("/")})).await;
    assert_eq!((code, status.items("/details/causes").len() <= 1000), (422, true));
    assert!(status.to_string().len() < 1 << 20);
    for name in ["a", "b", "c"] {
        server.create(MAPS, &json!({"metadata": {"name": name}, "data": data("k")})).await;
    }
    let copy = r#"[{"op":"copy","from":"/data/k0","path":"/data/copy"}]"#;
    let (code, patched) = server.ask(Method::PATCH, &format!("{MAPS}/a"), "application/json-patch+json", copy).await;
    assert_eq!((code, &patched["data"]["copy"]), (200, &patched["data"]["k0"]));
    // This list is converted to YAML in two parts.
    let yaml = server.bytes(MAPS, ("accept", "application/yaml")).await;
    let yaml = schema::codec::decode_untyped(&yaml, schema::Encoding::Yaml, schema::Strictness::Strict).unwrap().object;
    assert!(yaml["kind"] == "ConfigMapList" && yaml["items"] == server.get(MAPS).await.1["items"]);
    assert_eq!(server.ask(Method::DELETE, MAPS, "", "").await.1.items("/items").len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_burst_of_writes_waits_its_turn_beside_the_reads_and_leases_of_its_flow() {
    const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    let server = Server::start(|config| config.limits.flow_bytes = Some(64 << 20)).await;
    let sending = CancellationToken::new();
    let uploads = (0..300).map(|number| {
        let rest = sending.clone().cancelled_owned().map(move |()| named(&format!("m{number}")).to_string());
        let parts = stream::iter([" ".repeat(33_000)]).chain(rest.into_stream());
        let body = api_client::Body::new(StreamBody::new(parts.map(|part| Ok(Frame::data(Bytes::from(part))))));
        server.send(http::Request::post(MAPS).body(body).unwrap())
    });
    let others = async {
        for name in ["a", "b", "c"] {
            server.create(LEASES, &named(name)).await;
            assert_eq!(server.get(MAPS).await.0, 200);
        }
        sending.cancel();
    };
    let (responses, ()) = tokio::join!(join_all(uploads), others);
    assert!(responses.iter().all(|response| response.status() == 201));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_watch_is_aborted_only_if_its_unread_initial_events_are_large() {
    const LIMIT: Duration = Duration::from_secs(1);
    let mut urls = Vec::new();
    let server = Server::start(|config| (urls, config.limits.request) = (config.store.clone(), LIMIT)).await;
    let large = json!({
        "kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "a", "namespace": "default"},
        "data": {"a": "x".repeat(900_000)},
    });
    let put = client::Put::new("/registry/configmaps/default/a", apiserver::storage::value::encode(&large));
    client::Client::connect(urls).unwrap().put(put).await.unwrap();
    let open = async |path: &str| server.open(&format!("{path}?watch=1"), ("accept", "*/*")).await;
    let mut large = open(MAPS).await;
    let mut small = open("/api/v1/namespaces").await;
    // Only a read would show the abort, and it would also prevent it.
    tokio::time::sleep(4 * LIMIT).await;
    assert!(large.frame().await.unwrap().is_err());
    assert!(small.frame().await.unwrap().is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn requests_that_need_more_than_the_whole_account_all_succeed() {
    let server = Server::start(|config| config.limits.flow_bytes = Some(256 << 10)).await;
    let client = async |number: usize| {
        let name = format!("m{number}");
        let text = "x".repeat(200_000);
        let path = format!("{MAPS}/{name}");
        let only = format!("{MAPS}?fieldSelector=metadata.name={name}");
        server.create(MAPS, &json!({"metadata": {"name": name}, "data": {"a": text}})).await;
        assert_eq!(server.merge(&path, &json!({"data": {"b": text}})).await.0, 200);
        assert_eq!((server.get(&path).await.0, server.get(&only).await.0), (200, 200));
        let watch = server.open(&format!("{only}&watch=1"), ("accept", "*/*")).await;
        assert_eq!(first_event(watch).await["object"].name(), name);
        assert!(server.bytes(MAPS, ("accept", PROTOBUF)).await.len() > 400_000);
    };
    join_all((0..8).map(client)).await;
    assert_eq!(server.ask(Method::DELETE, MAPS, "", "").await.0, 200);
    assert!(server.get(MAPS).await.1.items("/items").is_empty());
}
