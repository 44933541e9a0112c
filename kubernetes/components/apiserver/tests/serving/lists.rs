//! Lists that span several storage pages.

use client::{Client, Delete, Op, Put, Txn};
use http::Method;
use http_body_util::BodyExt;
use rand::distr::{Alphanumeric, SampleString as _};
use schema::{Encoding, ObjectExt, Strictness, codec};
use serde_json::{Value, json};

use crate::{MAPS, PODS, PROTOBUF, Server, first_event, named, pod, relay::Relay};

const COUNT: usize = 600;

pub async fn filled() -> (Server, Client) {
    filled_with(300).await
}

async fn filled_with(bytes: usize) -> (Server, Client) {
    filled_by(|| "x".repeat(bytes)).await
}

async fn filled_by(text: impl Fn() -> String) -> (Server, Client) {
    let mut urls = Vec::new();
    let server = Server::start(|config| urls.clone_from(&config.store)).await;
    (server, fill(urls, text).await)
}

async fn fill(urls: Vec<String>, text: impl Fn() -> String) -> Client {
    let store = Client::connect(urls).unwrap();
    for first in (0..COUNT).step_by(25) {
        let puts = (first..first + 25).map(|number| {
            let name = format!("m{number:03}");
            let labels = json!({"hundred": (number / 100).to_string()});
            let object = json!({
                "kind": "ConfigMap", "apiVersion": "v1", "data": {"items": text()},
                "metadata": {"name": name, "namespace": "default", "labels": labels},
            });
            Op::put(Put::new(
                format!("/registry/configmaps/default/{name}"),
                apiserver::storage::value::encode(&object),
            ))
        });
        store.txn(puts.fold(Txn::new(), Txn::then)).await.unwrap();
    }
    store
}

#[tokio::test]
async fn all_list_formats_have_the_same_items() {
    let (server, _) = filled().await;
    let list = server.get(MAPS).await.1;
    assert_eq!(list.items("/items").len(), COUNT);
    let path = format!("{MAPS}?resourceVersionMatch=Exact&resourceVersion={}", list.resource_version());
    let of = schema::builtin("core/v1.ConfigMapList").unwrap();
    let protobuf = server.bytes(&path, ("accept", PROTOBUF)).await;
    assert_eq!(codec::decode(&protobuf, &of, Encoding::Protobuf, Strictness::Strict).unwrap().object, list);
    let yaml = server.bytes(&path, ("accept", "application/yaml")).await;
    assert_eq!(codec::decode_untyped(&yaml, Encoding::Yaml, Strictness::Strict).unwrap().object, list);
    let compressed = server.bytes(&path, ("accept-encoding", "gzip")).await;
    assert_eq!(serde_json::from_reader::<_, Value>(flate2::read::GzDecoder::new(&*compressed)).unwrap(), list);
    let pretty = server.bytes(&path, ("user-agent", "curl/8")).await;
    assert_eq!(serde_json::from_slice::<Value>(&pretty).unwrap(), list);
    assert!(pretty.ends_with(b"\n    }\n  ]\n}"));
    for (form, last) in [("Table", "/rows/599/cells/0"), ("PartialObjectMetadataList", "/items/599/metadata/name")] {
        let shown = server.bytes(&path, ("accept", &format!("application/json;as={form};v=v1;g=meta.k8s.io"))).await;
        assert_eq!(serde_json::from_slice::<Value>(&shown).unwrap().text(last), "m599");
    }
}

#[tokio::test]
async fn selectors_and_limits_span_storage_pages() {
    let (server, _) = filled().await;
    for (query, pages) in [
        ("limit=550", vec![550, 50]),
        ("limit=600", vec![600]),
        ("labelSelector=hundred=5", vec![100]),
        ("labelSelector=hundred=6", vec![0]),
        ("labelSelector=hundred+in+(0,5)&limit=150", vec![150, 50]),
        ("fieldSelector=metadata.name=m599&limit=1", vec![1]),
    ] {
        let mut found = Vec::new();
        let mut token = String::new();
        while found.is_empty() || !token.is_empty() {
            let list = server.get(&format!("{MAPS}?{query}&continue={token}")).await.1;
            found.push(list["items"].as_array().unwrap().len());
            token = list.text("/metadata/continue").to_owned();
        }
        assert_eq!(found, pages, "{query}");
    }
    assert_eq!(server.get(&format!("{MAPS}?resourceVersion=999999&limit=1")).await.0, 504);
    let deleted = server.ask(Method::DELETE, &format!("{MAPS}?labelSelector=hundred=5"), "", "").await.1;
    assert_eq!((deleted.items("/items").len(), server.get(MAPS).await.1.items("/items").len()), (100, 500));
}

#[tokio::test]
async fn a_large_deletecollection_deletes_all_and_returns_a_status() {
    let (server, _) = filled_with(30_000).await;
    let (code, status) = server.ask(Method::DELETE, MAPS, "", "").await;
    assert_eq!((code, status.text("/kind"), status.text("/status")), (200, "Status", "Success"));
    assert!(server.get(MAPS).await.1.items("/items").is_empty());
}

#[tokio::test]
async fn a_slow_reader_gets_a_consistent_snapshot_or_an_aborted_response() {
    let (server, store) = filled().await;
    let slow = server.open(MAPS, ("accept", "*/*")).await;
    let slower = server.open(MAPS, ("accept", "*/*")).await;
    let later = server.create(MAPS, &named("z")).await;
    let list: Value = serde_json::from_slice(&slow.collect().await.unwrap().to_bytes()).unwrap();
    assert_eq!(list.items("/items").len(), COUNT);
    store.compact(later.resource_version().parse().unwrap(), true).await.unwrap();
    assert!(slower.collect().await.is_err(), "the rest was not kept in memory, and is not left out silently");
}

#[tokio::test]
async fn a_long_protobuf_list_that_compresses_well_is_read_only_once() {
    let (server, store) = filled_with(48_000).await;
    let slow = server.open(MAPS, ("accept", PROTOBUF)).await;
    let later = server.create(MAPS, &named("z")).await;
    store.compact(later.resource_version().parse().unwrap(), true).await.unwrap();
    let body = slow.collect().await.unwrap().to_bytes();
    let of = schema::builtin("core/v1.ConfigMapList").unwrap();
    let list = codec::decode(&body, &of, Encoding::Protobuf, Strictness::Strict).unwrap().object;
    assert_eq!((list.items("/items").len(), list.text("/items/599/data/items").len()), (COUNT, 48_000));
}

#[tokio::test]
async fn a_long_protobuf_list_is_streamed() {
    let (server, store) = filled_by(|| Alphanumeric.sample_string(&mut rand::rng(), 48_000)).await;
    let slow = server.open(MAPS, ("accept", PROTOBUF)).await;
    let slower = server.open(MAPS, ("accept", PROTOBUF)).await;
    let later = server.create(MAPS, &named("z")).await;
    let body = slow.collect().await.unwrap().to_bytes();
    let of = schema::builtin("core/v1.ConfigMapList").unwrap();
    let list = codec::decode(&body, &of, Encoding::Protobuf, Strictness::Strict).unwrap().object;
    assert_eq!((list.items("/items").len(), list.text("/items/599/metadata/name")), (COUNT, "m599"));
    store.compact(later.resource_version().parse().unwrap(), true).await.unwrap();
    assert!(slower.collect().await.is_err());
}

/// Collects all names page by page, and checks `remainingItemCount` wherever it is set.
async fn names(server: &Server, path: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut totals = Vec::new();
    let mut token = String::new();
    loop {
        let (code, list) = server.get(&format!("{path}&continue={token}")).await;
        assert_eq!(code, 200, "{list}");
        names.extend(list.items("/items").iter().map(|item| item.name().to_owned()));
        totals.extend(list.int("/metadata/remainingItemCount").map(|left| left as usize + names.len()));
        token = list.text("/metadata/continue").to_owned();
        if token.is_empty() {
            assert!(totals.iter().all(|total| *total == names.len()), "{totals:?}");
            return names;
        }
    }
}

#[tokio::test]
async fn page_boundaries_of_earlier_lists_do_not_affect_results() {
    let mut urls = Vec::new();
    let server = Server::start(|config| urls.clone_from(&config.store)).await;
    let store = Client::connect(urls).unwrap();
    let key = |name: &str| format!("/registry/configmaps/default/{name}");
    let mut all: Vec<String> = Vec::new();
    for (added, removed) in [("abbbbbccdd", "z"), ("", "b"), ("cc", "d")] {
        for letter in added.chars().flat_map(|letter| [letter; 7]) {
            let new: Vec<String> =
                (0..100).map(|number| format!("{letter}{}{number}x{}", removed, all.len())).collect();
            let puts = new.iter().map(|name| Op::put(Put::new(key(name), named(name).to_string())));
            store.txn(puts.fold(Txn::new(), Txn::then)).await.unwrap();
            all.extend(new);
        }
        store.delete(Delete::prefix(key(removed))).await.unwrap();
        all.retain(|name| !name.starts_with(removed));
        all.sort();
        for limit in [333, 0, 500] {
            assert!(names(&server, &format!("{MAPS}?limit={limit}")).await == all, "without {removed}, by {limit}");
        }
    }
}

#[tokio::test]
async fn the_pods_of_a_node_are_listed_as_they_are_now() {
    let server = Server::start(|_| {}).await;
    let of_node = "/api/v1/pods?fieldSelector=spec.nodeName=n1";
    let mut expected = Vec::new();
    for number in 100..240 {
        let name = format!("p{number}");
        server.create(PODS, &pod(&name)).await;
        let binding = json!({"metadata": {"name": name}, "target": {"name": format!("n{}", number % 2)}});
        server.create(&format!("{PODS}/{name}/binding"), &binding).await;
        expected.extend((number % 2 == 1).then_some(name));
        if number % 21 == 0 {
            assert_eq!(names(&server, of_node).await, expected);
        }
    }
    server.ask(Method::DELETE, &format!("{PODS}/{}?gracePeriodSeconds=0", expected.remove(0)), "", "").await;
    let newest: i64 = server.create(MAPS, &named("other")).await.resource_version().parse().unwrap();
    for query in ["", "&limit=30", "&limit=500&resourceVersion=0", &format!("&resourceVersion={newest}")] {
        assert_eq!(names(&server, &format!("{of_node}{query}")).await, expected, "{query}");
    }
    assert!(names(&server, &format!("{of_node},metadata.namespace=other")).await.is_empty());
    let watch = server.open(&format!("{of_node}&watch=1"), ("accept", "*/*")).await;
    assert_eq!(first_event(watch).await["object"].name(), expected[0]);
}

#[tokio::test]
async fn a_scale_has_a_table_of_its_own() {
    let server = Server::start(|_| {}).await;
    let all = "/api/v1/namespaces/default/replicationcontrollers";
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod("")["spec"]});
    server.create(all, &json!({"metadata": {"name": "a"}, "spec": {"replicas": 3, "template": template}})).await;
    let table =
        server.bytes(&format!("{all}/a/scale"), ("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")).await;
    let table: Value = serde_json::from_slice(&table).unwrap();
    assert_eq!((table.int("/rows/0/cells/1"), table.text("/columnDefinitions/2/name")), (Some(3), "Available"));
}

/// How many pod lists were served through the index. All tests share the counter.
async fn cached(server: &Server) -> u64 {
    let metrics = server.get("/metrics").await.1;
    let series = r#"apiserver_cache_list_total{group="",resource="pods"} "#;
    metrics.text("").lines().find_map(|line| line.strip_prefix(series)?.parse().ok()).unwrap_or(0)
}

#[tokio::test]
async fn a_cached_list_matches_the_store() {
    let mut urls = Vec::new();
    let server = Server::start(|config| urls.clone_from(&config.store)).await;
    let store = Client::connect(urls).unwrap();
    // Write to the store directly, as another API server would.
    let put = |namespace: &str, number: usize, turn: usize| {
        let mut object = pod(&format!("p{number}"));
        (object["kind"], object["apiVersion"]) = ("Pod".into(), "v1".into());
        object["metadata"]["namespace"] = namespace.into();
        object["metadata"]["labels"] = json!({"turn": turn.to_string()});
        object["spec"]["nodeName"] = format!("n{}", number % 7).into();
        Put::new(format!("/registry/pods/{namespace}/p{number}"), apiserver::storage::value::encode(&object))
    };
    for first in (0..COUNT).step_by(25) {
        let puts = (first..first + 25).map(|number| Op::put(put(["default", "default-2"][number % 2], number, 0)));
        store.txn(puts.fold(Txn::new(), Txn::then)).await.unwrap();
    }
    crate::soon(async || server.get("/api/v1/pods").await.0 == 200 && cached(&server).await > 0).await;
    let of = schema::builtin("core/v1.PodList").unwrap();
    let before = cached(&server).await;
    let paths = [
        "/api/v1/pods?",
        &format!("{PODS}?"),
        "/api/v1/pods?fieldSelector=spec.nodeName=n3",
        "/api/v1/pods?labelSelector=turn!=0&limit=500",
    ];
    for (turn, path) in (1..=20).zip(paths.iter().cycle()) {
        store.put(put("default", 14 * turn + 10, turn)).await.unwrap();
        store.put(put("default", COUNT + turn, turn)).await.unwrap();
        store.delete(Delete::key(format!("/registry/pods/default/p{}", 2 * turn))).await.unwrap();
        let written = store.put(Put::new("/elsewhere", "")).await.unwrap().header.unwrap().revision;
        let read = async |path: &str| match turn % 3 {
            0 => server.get(path).await.1,
            _ => {
                let body = server.bytes(path, ("accept", PROTOBUF)).await;
                codec::decode(&body, &of, Encoding::Protobuf, Strictness::Strict).unwrap().object
            }
        };
        let list = read(path).await;
        assert!(list.resource_version().parse::<i64>().unwrap() >= written);
        let exact = format!("{path}&resourceVersionMatch=Exact&resourceVersion={}", list.resource_version());
        assert!(!list.items("/items").is_empty() && list == read(&exact).await, "{path}");
    }
    assert!(cached(&server).await > before);
    let mut all = names(&server, "/api/v1/pods?labelSelector=turn&limit=70").await;
    assert_eq!(all, names(&server, "/api/v1/pods?").await);
    let watch = server.open("/api/v1/pods?watch=1", ("accept", "*/*")).await;
    assert_eq!(first_event(watch).await["object"].name(), all.remove(0));
}

#[tokio::test]
async fn an_eviction_finds_its_budget_on_a_later_page() {
    let mut urls = Vec::new();
    let server = Server::start(|config| urls.clone_from(&config.store)).await;
    let store = Client::connect(urls).unwrap();
    for first in (0..COUNT).step_by(25) {
        let puts = (first..first + 25).map(|number| {
            let name = format!("b{number:03}");
            let object = json!({
                "kind": "PodDisruptionBudget", "apiVersion": "policy/v1",
                "metadata": {"name": name, "namespace": "default"},
                "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": name}}},
            });
            let key = format!("/registry/poddisruptionbudgets/default/{name}");
            Op::put(Put::new(key, apiserver::storage::value::encode(&object)))
        });
        store.txn(puts.fold(Txn::new(), Txn::then)).await.unwrap();
    }
    let mut guarded = pod("a");
    guarded["metadata"]["labels"] = json!({"app": "b599"});
    server.create(PODS, &guarded).await;
    assert_eq!(server.merge(&format!("{PODS}/a/status"), &json!({"status": {"phase": "Running"}})).await.0, 200);
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "a"}});
    let (code, status) = server.post(&format!("{PODS}/a/eviction"), &eviction).await;
    assert!(code == 429 && status.text("/details/causes/0/message").contains("b599"), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn pages_of_large_objects_end_early_and_unread_ones_hold_up_nothing() {
    let mut urls = Vec::new();
    let server = Server::start(|config| {
        urls.clone_from(&config.store);
        config.limits.flow_bytes = Some(64 << 20);
    });
    let server = server.await;
    fill(urls, || "x".repeat(30_000)).await;
    let path = format!("{MAPS}?limit=500");
    // The index tells the size of the objects, and the first list starts it.
    crate::soon(async || server.bytes(&path, ("accept", "*/*")).await.len() < 12 << 20).await;
    let mut unread = Vec::new();
    for _ in 0..8 {
        unread.push(server.open(&path, ("accept", "*/*")).await);
    }
    assert_eq!(names(&server, &path).await.len(), COUNT);
    server.create(MAPS, &json!({"metadata": {"name": "release"}, "data": {"a": "x".repeat(600_000)}})).await;
    for response in unread {
        assert!(response.status() == 200 && response.collect().await.is_ok());
    }
}

#[tokio::test]
async fn the_pods_of_a_node_are_listed_while_an_idle_store_reports_no_progress() {
    let mut relay = None;
    let server =
        Server::start(|config| config.store = vec![relay.insert(Relay::start(&config.store[0], true)).url.clone()])
            .await;
    let relay = relay.unwrap();
    let mut watch = server.open(&format!("{MAPS}?watch=1"), ("accept", "*/*")).await;
    let mut large = pod("a");
    (large["metadata"]["annotations"], large["spec"]["nodeName"]) = (json!({"a": "x".repeat(140_000)}), "n".into());
    server.create(PODS, &large).await;
    let of_node = "/api/v1/pods?fieldSelector=spec.nodeName=n";
    assert_eq!(names(&server, of_node).await, ["a"]);
    // The watch of ConfigMaps resumes after the newest revision. etcd then reports no progress to any on its stream.
    // Whether that of pods resumes on the same stream is up to chance.
    for name in ["a", "b", "c", "d", "e"] {
        server.create(MAPS, &named(name)).await;
        watch.frame().await.unwrap().unwrap();
        relay.cut_once().await;
        crate::soon(async || server.get(&format!("{MAPS}/a")).await.0 == 200).await;
        assert_eq!(names(&server, of_node).await, ["a"]);
    }
}
