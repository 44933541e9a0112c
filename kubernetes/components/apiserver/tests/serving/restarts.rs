//! What clients see while a server starts on a store that already has data.

use std::time::Duration;

use api_client::{Client, Token, Trust};
use http::Method;
use http_body_util::BodyExt;
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{MAPS, Server, connections::identity, first_event, named, relay::Relay, soon};

pub const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

pub fn definition(plural: &str) -> Value {
    json!({"metadata": {"name": format!("{plural}.a.example")}, "spec": {
        "group": "a.example", "scope": "Cluster", "names": {"plural": plural, "kind": "Thing"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
    }})
}

#[tokio::test]
async fn existing_resources_never_return_404_during_startup() {
    const THING: &str = "/apis/a.example/v1/things/a";
    const AGGREGATED: &str = "/apis/b.example/v1/things/a";
    let mut urls = Vec::new();
    let first = Server::start(|config| urls.clone_from(&config.store)).await;
    first.create(DEFINITIONS, &definition("things")).await;
    let thing = json!({"apiVersion": "a.example/v1", "kind": "Thing", "metadata": {"name": "a"}});
    soon(async || first.post("/apis/a.example/v1/things", &thing).await.0 == 201).await;
    // A backend that never responds, so that its first check takes long.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    crate::backend::behind_service(&first, urls.clone(), silent.local_addr().unwrap().port()).await;
    let registered = json!({"metadata": {"name": "v1.b.example"}, "spec": {
        "group": "b.example", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1,
        "service": {"namespace": "default", "name": "a"}, "insecureSkipTLSVerify": true,
    }});
    first.create("/apis/apiregistration.k8s.io/v1/apiservices", &registered).await;

    // Bound without listening, this socket keeps the port from others but not from a listener that reuses addresses.
    let reserved = tokio::net::TcpSocket::new_v4().unwrap();
    reserved.set_reuseaddr(true).unwrap();
    reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = reserved.local_addr().unwrap();
    let serving = identity("127.0.0.1");
    let relay = Relay::start(&urls[0], false);
    let trust = Trust { authorities: Some(serving.certificates.clone()), identity: None };
    let client = Client::connect(&format!("https://{address}"), &trust, Some(Token::Fixed("admin".into()))).unwrap();
    let starting = Server::start(|config| {
        config.store = vec![relay.url.clone()];
        (config.listen, config.serving) = (Some(address), Some(serving));
        config.token_file = Some("admin,admin,1,system:masters".to_owned());
    });
    let get = async |path| {
        // The server starts on this thread, and must not be starved.
        tokio::time::sleep(Duration::from_millis(20)).await;
        client.ask(Method::GET, path, None).await
    };
    let polling = async {
        soon(async || get("/version").await.is_ok()).await;
        for path in [THING, AGGREGATED, "/apis", "/apis/a.example", "/apis/a.example/v1"] {
            let error = get(path).await.unwrap_err();
            assert_eq!((error.code(), error.retry_after()), (Some(503), Some(Duration::from_secs(1))), "{path}");
        }
        relay.is_open.send_replace(true);
        soon(async || {
            assert_eq!(get(AGGREGATED).await.unwrap_err().code(), Some(503));
            get(THING).await.map_err(|error| assert_eq!(error.code(), Some(503))).is_ok()
        })
        .await;
    };
    let (second, ()) = tokio::join!(starting, polling);
    assert_eq!(second.get(AGGREGATED).await.0, 503);
    assert!(second.get("/apis").await.1.items("/groups").iter().any(|group| group["name"] == "b.example"));
}

#[tokio::test]
async fn a_change_at_the_compacted_revision_is_neither_lost_nor_mislabelled() {
    let mut urls = Vec::new();
    let first = Server::start(|config| urls.clone_from(&config.store)).await;
    let store = client::Client::connect(urls.clone()).unwrap();
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let changes = [(accounts, Method::PATCH, r#"{"metadata": {"labels": {"a": "b"}}}"#), (MAPS, Method::DELETE, "")];
    for (collection, method, body) in changes {
        let kind = if body.is_empty() { "" } else { "application/merge-patch+json" };
        let before: i64 = first.create(collection, &named("a")).await.resource_version().parse().unwrap();
        let watch = |from: i64| format!("{collection}?watch=1&fieldSelector=metadata.name%3Da&resourceVersion={from}");
        let live = first.open(&watch(before), ("accept", "*/*")).await;
        assert_eq!(first.ask(method, &format!("{collection}/a"), kind, body).await.0, 200);
        let changed: i64 = first_event(live).await["object"].resource_version().parse().unwrap();
        store.compact(changed, true).await.unwrap();
        // Write again, so that a lost event shows up as a wrong event instead of a hang.
        first.post(collection, &named("a")).await;

        let second = Server::start(|config| config.store.clone_from(&urls)).await;
        let event = first_event(second.open(&watch(changed - 1), ("accept", "*/*")).await).await;
        assert_eq!((event.text("/type"), event.int("/object/code")), ("ERROR", Some(410)), "{event}");
        second.handle.stop().await;
    }
}

#[tokio::test]
async fn a_watch_from_before_the_start_gets_each_event_once_and_in_order() {
    let mut urls = Vec::new();
    let first = Server::start(|config| urls.clone_from(&config.store)).await;
    let from = first.get(MAPS).await.1.resource_version().to_owned();
    let mut names: Vec<String> = (0..100).map(|number| format!("m{number}")).collect();
    for name in &names {
        first.create(MAPS, &named(name)).await;
    }
    let second = Server::start(|config| config.store = urls).await;
    // This watch starts the watch hub, so the hub's history begins after the next watch's resource version.
    let newest = format!("{MAPS}?watch=1&resourceVersion={}", second.get(MAPS).await.1.resource_version());
    let _newest = second.open(&newest, ("accept", "*/*")).await;
    let mut watch = second.open(&format!("{MAPS}?watch=1&resourceVersion={from}"), ("accept", "*/*")).await;

    names.push("last".to_owned());
    let mut seen = Vec::new();
    while seen.len() < names.len() {
        if seen.len() == names.len() - 1 {
            first.create(MAPS, &named("last")).await;
        }
        let mut chunk = Vec::<u8>::new();
        while !chunk.ends_with(b"\n") {
            let frame = tokio::time::timeout(Duration::from_secs(60), watch.frame()).await.expect("events are missing");
            chunk.extend_from_slice(&frame.unwrap().unwrap().into_data().unwrap());
        }
        let events = serde_json::Deserializer::from_slice(&chunk).into_iter::<Value>();
        seen.extend(events.map(|event| event.unwrap()["object"].name().to_owned()));
    }
    assert_eq!(seen, names);
}

#[tokio::test]
async fn accepted_crd_names_survive_a_restart() {
    let mut urls = Vec::new();
    let first = Server::start(|config| urls.clone_from(&config.store)).await;
    // The loser is listed first.
    for plural in ["winners", "losers"] {
        first.create(DEFINITIONS, &definition(plural)).await;
    }
    let loser = format!("{DEFINITIONS}/losers.a.example");
    soon(async || first.get(&loser).await.1.condition("NamesAccepted").is_some()).await;
    let refused = first.get(&loser).await.1;
    assert!(!refused.is_condition_true("NamesAccepted"));
    let second = Server::start(|config| config.store = urls).await;
    assert_eq!(second.get(&loser).await.1, refused);
    assert_eq!(second.get("/apis/a.example/v1/winners").await.0, 200);
}
