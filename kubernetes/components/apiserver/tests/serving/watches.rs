//! Watches with selectors, bookmarks, and the seats of lists and watches.

use std::time::Duration;

use api_client::Body;
use apiserver::storage::value;
use http::{Method, Response};
use http_body_util::BodyExt;
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{MAPS, PODS, Server, named, pod, soon};

/// Reads a watch until it has sent `count` events.
async fn events(watch: &mut Response<Body>, count: usize) -> Vec<Value> {
    let mut events = Vec::new();
    while events.len() < count {
        let frame = tokio::time::timeout(Duration::from_secs(60), watch.frame()).await.expect("events are missing");
        let chunk = frame.unwrap().unwrap().into_data().unwrap();
        events.extend(serde_json::Deserializer::from_slice(&chunk).into_iter::<Value>().map(Result::unwrap));
    }
    events
}

#[tokio::test]
async fn indexed_watches_get_their_events_live_and_after_a_restart() {
    let mut urls = Vec::new();
    let first = Server::start(|config| urls.clone_from(&config.store)).await;
    let from = first.get(PODS).await.1.resource_version().to_owned();
    let cases = [
        ("pods?fieldSelector=spec.nodeName=n", "ADDED default/a, MODIFIED default/a, DELETED default/a"),
        (
            "pods?fieldSelector=spec.nodeName=",
            "ADDED kube-public/a, ADDED default/a, DELETED default/a, ADDED default/b",
        ),
        ("pods?fieldSelector=spec.nodeName=n&labelSelector=x", "ADDED default/a, DELETED default/a"),
        (
            "pods?fieldSelector=metadata.name=a&labelSelector=!x",
            "ADDED kube-public/a, ADDED default/a, MODIFIED default/a, DELETED default/a",
        ),
        ("pods?fieldSelector=metadata.namespace=kube-public", "ADDED kube-public/a"),
        ("namespaces/kube-public/pods?", "ADDED kube-public/a"),
        ("namespaces/default/pods?fieldSelector=metadata.name=b", "ADDED default/b"),
    ];
    let open = async |server: &Server, path: &str| {
        server.open(&format!("/api/v1/{path}&watch=1&resourceVersion={from}"), ("accept", "*/*")).await
    };
    let mut watches = Vec::new();
    for (path, expected) in cases {
        watches.push((open(&first, path).await, path, expected));
    }
    first.create("/api/v1/namespaces/kube-public/pods", &pod("a")).await;
    first.create(PODS, &pod("a")).await;
    first.create(&format!("{PODS}/a/binding"), &json!({"metadata": {"name": "a"}, "target": {"name": "n"}})).await;
    assert_eq!(first.merge(&format!("{PODS}/a"), &json!({"metadata": {"labels": {"x": "y"}}})).await.0, 200);
    let newest = first.create(PODS, &pod("b")).await.resource_version().to_owned();
    let store = client::Client::connect(urls.clone()).unwrap();
    store.delete(client::Delete::key("/registry/pods/default/a")).await.unwrap();

    let second = Server::start(|config| config.store = urls).await;
    let _newest = second.open(&format!("{PODS}?watch=1&resourceVersion={newest}"), ("accept", "*/*")).await;
    for (path, expected) in cases {
        watches.push((open(&second, path).await, path, expected));
    }
    for (mut watch, path, expected) in watches {
        let describe = |event: &Value| {
            format!("{} {}/{}", event.text("/type"), event["object"].namespace(), event["object"].name())
        };
        let seen = events(&mut watch, expected.split(", ").count()).await;
        assert_eq!(seen.iter().map(describe).collect::<Vec<_>>().join(", "), expected, "{path}");
    }
}

#[tokio::test]
async fn a_pod_that_is_deleted_at_once_is_seen_terminating_first() {
    let server = Server::start(|_| {}).await;
    let from = server.create(PODS, &pod("a")).await.resource_version().to_owned();
    let mut watch = server.open(&format!("{PODS}?watch=1&resourceVersion={from}"), ("accept", "*/*")).await;
    assert_eq!(server.ask(Method::DELETE, &format!("{PODS}/a"), "", "").await.0, 200);
    assert_eq!(server.get(&format!("{PODS}/a")).await.0, 404);
    for (event, expected) in events(&mut watch, 2).await.iter().zip(["MODIFIED", "DELETED"]) {
        assert_eq!(event["type"], expected);
        assert!(event["object"].is_deleted(), "{event}");
    }
}

#[tokio::test]
async fn the_bookmark_of_an_idle_watch_has_the_revision_of_other_objects() {
    let server = Server::start(|_| {}).await;
    let from = server.create(MAPS, &named("idle")).await.resource_version().to_owned();
    let all = format!("{MAPS}?watch=1&resourceVersion={from}");
    let idle = format!("{all}&fieldSelector=metadata.name=idle&allowWatchBookmarks=true");
    let mut idle = server.open(&idle, ("accept", "*/*")).await;
    let other: i64 = server.create(MAPS, &named("other")).await.resource_version().parse().unwrap();
    events(&mut server.open(&all, ("accept", "*/*")).await, 1).await;
    assert!(tokio::time::timeout(Duration::from_millis(50), idle.frame()).await.is_err());
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(90)).await;
    tokio::time::resume();
    let bookmark = events(&mut idle, 1).await.remove(0);
    assert_eq!(bookmark["type"], "BOOKMARK");
    assert!(bookmark["object"].resource_version().parse::<i64>().unwrap() >= other);
}

#[tokio::test]
async fn a_watch_that_times_out_ends_with_a_bookmark_if_it_allows_them() {
    let server = Server::start(|_| {}).await;
    let from = server.create(MAPS, &named("idle")).await.resource_version().to_owned();
    let all = format!("{MAPS}?watch=1&resourceVersion={from}");
    // This watch keeps the hub running, and shows that the change is in its buffer.
    let mut witness = server.open(&all, ("accept", "*/*")).await;
    let other: i64 = server.create(MAPS, &named("other")).await.resource_version().parse().unwrap();
    events(&mut witness, 1).await;
    // The timeout is too short for the bookmark that precedes it.
    let idle = format!("{all}&fieldSelector=metadata.name=idle&timeoutSeconds=2");
    let mut with = server.open(&format!("{idle}&allowWatchBookmarks=true"), ("accept", "*/*")).await;
    let bookmark = events(&mut with, 1).await.remove(0);
    assert_eq!(bookmark["type"], "BOOKMARK");
    assert!(bookmark["object"].resource_version().parse::<i64>().unwrap() >= other);
    assert!(with.frame().await.is_none());
    assert!(server.open(&idle, ("accept", "*/*")).await.frame().await.is_none());
}

fn thread_cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is valid for the call.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn large_objects_are_converted_on_the_pool_and_keep_their_order() {
    let mut urls = Vec::new();
    let server = Server::start(|config| urls.clone_from(&config.store)).await;
    let store = client::Client::connect(urls).unwrap();
    let put = async |number: usize| {
        let keys = if number.is_multiple_of(2) { 60_000 } else { 1 };
        let value = value::encode(&json!({
            "kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": number.to_string(), "namespace": "default"},
            "data": (0..keys).map(|key| (key.to_string(), "")).collect::<Value>(),
        }));
        store.put(client::Put::new(format!("/registry/configmaps/default/{number}"), value.clone())).await.unwrap();
        value
    };
    let large = put(0).await;
    let _ = put(1).await;
    let _ = put(2).await;
    let form = ("accept", "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io");
    let mut watch = server.open(&format!("{MAPS}?watch=1"), form).await;
    for number in 3..8 {
        put(number).await;
    }
    let began = thread_cpu_time();
    let seen = events(&mut watch, 8).await;
    let watched = thread_cpu_time();
    value::decode(&large, 1).unwrap();
    let watching = watched - began;
    let decoding = thread_cpu_time() - watched;
    assert_eq!(seen.iter().map(|event| event["object"].name()).collect::<String>(), "01234567");
    assert!(watching < decoding, "the watch took {watching:?} on this thread, and one object takes {decoding:?}");
}

#[tokio::test]
async fn lists_and_initial_events_hold_a_seat_until_they_are_sent() {
    let (server, _) = crate::lists::filled().await;
    let flow = "/apis/flowcontrol.apiserver.k8s.io/v1";
    let name = json!({"name": "one"});
    // The level lends nothing and borrows nothing, so it has only its own few seats.
    let limited =
        json!({"nominalConcurrencyShares": 1, "borrowingLimitPercent": 0, "limitResponse": {"type": "Reject"}});
    let level = json!({"metadata": name, "spec": {"type": "Limited", "limited": limited}});
    let level = server.create(&format!("{flow}/prioritylevelconfigurations"), &level).await;
    let everything = json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]});
    let subject = json!({"kind": "User", "user": {"name": "one"}});
    let rules = json!([{"subjects": [subject], "resourceRules": [everything]}]);
    let spec = json!({"priorityLevelConfiguration": name, "matchingPrecedence": 2, "rules": rules});
    server.create(&format!("{flow}/flowschemas"), &json!({"metadata": name, "spec": spec})).await;
    let role = json!({"kind": "ClusterRole", "name": "cluster-admin"});
    let binding = json!({"metadata": name, "roleRef": role, "subjects": [{"kind": "User", "name": "one"}]});
    server.create("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await;
    let open = async |path: &str| server.open(path, ("impersonate-user", "one")).await;
    let is_in_level = |response: Response<Body>| {
        response.headers().get("x-kubernetes-pf-prioritylevel-uid").is_some_and(|uid| uid == level.uid())
    };
    soon(async || is_in_level(open(PODS).await)).await;

    let from = server.ask(Method::GET, PODS, "", "").await.1.resource_version().to_owned();
    for path in [MAPS.to_owned(), format!("{MAPS}?watch=1")] {
        let mut unread = Vec::new();
        while let response = open(&path).await
            && response.status() == 200
        {
            unread.push(response);
            assert!(unread.len() < 20, "{path} holds no seat");
        }
        assert_eq!(open(PODS).await.status(), 429);
        assert_eq!(open(&format!("{MAPS}?watch=1&resourceVersion={from}")).await.status(), 200);
        let mut read = unread.pop().unwrap();
        if path == MAPS {
            read.collect().await.unwrap();
        } else {
            events(&mut read, 600).await;
            unread.push(read);
        }
        soon(async || open(PODS).await.status() == 200).await;
    }
}

#[tokio::test]
async fn only_the_first_table_of_a_watch_list_has_the_columns() {
    let server = Server::start(|_| {}).await;
    server.create(MAPS, &named("a")).await;
    server.create(MAPS, &named("b")).await;
    let path = format!("{MAPS}?watch=1&allowWatchBookmarks=1&sendInitialEvents=1&resourceVersionMatch=NotOlderThan");
    let mut watch = server.open(&path, ("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")).await;
    let mut has_columns = Vec::new();
    while has_columns.len() < 3 {
        let chunk = watch.frame().await.unwrap().unwrap().into_data().unwrap();
        let events = serde_json::Deserializer::from_slice(&chunk).into_iter::<Value>();
        has_columns.extend(events.map(|event| event.unwrap()["object"]["columnDefinitions"].is_array()));
    }
    assert_eq!(has_columns, [true, false, false]);
}

#[tokio::test]
async fn only_a_watch_list_is_compressed_and_each_chunk_can_be_read_at_once() {
    const GZIP: (&str, &str) = ("accept-encoding", "gzip");
    let mut urls = Vec::new();
    let server = Server::start(|config| urls.clone_from(&config.store)).await;
    let large = server.create(MAPS, &json!({"metadata": {"name": "a"}, "data": {"a": "a".repeat(100_000)}})).await;
    let watch_list =
        format!("{MAPS}?watch=1&allowWatchBookmarks=1&sendInitialEvents=1&resourceVersionMatch=NotOlderThan");
    let mut watch = server.open(&watch_list, GZIP).await;
    assert_eq!(watch.headers()["content-encoding"], "gzip");
    server.create(MAPS, &named("b")).await;
    let mut types = Vec::new();
    while types.len() < 3 {
        let member = watch.frame().await.unwrap().unwrap().into_data().unwrap();
        assert!(member.len() < 10_000, "{}", member.len());
        let events = serde_json::Deserializer::from_reader(flate2::read::GzDecoder::new(&member[..])).into_iter();
        types.extend(events.map(|event: Result<Value, _>| event.unwrap()["type"].take()));
    }
    assert_eq!(types, ["ADDED", "BOOKMARK", "ADDED"]);

    let without_gate = Server::start(|config| {
        config.store = urls;
        config.features = vec![("WatchListCompression".to_owned(), false)];
    });
    let without_gate = without_gate.await;
    let resumed = format!("{MAPS}?watch=1&allowWatchBookmarks=1&resourceVersion={}", large.resource_version());
    for mut plain in [
        server.open(&resumed, GZIP).await,
        server.open(&format!("{MAPS}?watch=1"), GZIP).await,
        server.open(&watch_list, ("accept", "*/*")).await,
        without_gate.open(&watch_list, GZIP).await,
    ] {
        assert_eq!(events(&mut plain, 1).await[0]["type"], "ADDED");
    }
}
