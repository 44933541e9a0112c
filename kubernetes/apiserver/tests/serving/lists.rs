//! Lists that are longer than a page of the store.

use client::{Client, Op, Put, Txn};
use http::Method;
use http_body_util::BodyExt;
use schema::{Encoding, ObjectExt, Strictness, codec};
use serde_json::{Value, json};

use crate::{MAPS, PROTOBUF, Server, named};

const COUNT: usize = 600;

async fn filled() -> (Server, Client) {
    let mut urls = Vec::new();
    let server = Server::start(|config| urls.clone_from(&config.store)).await;
    let store = Client::connect(urls).unwrap();
    for first in (0..COUNT).step_by(100) {
        let puts = (first..first + 100).map(|number| {
            let (name, labels) = (format!("m{number:03}"), json!({"hundred": (number / 100).to_string()}));
            let object = json!({
                "kind": "ConfigMap", "apiVersion": "v1", "data": {"items": "x".repeat(300)},
                "metadata": {"name": name, "namespace": "default", "labels": labels},
            });
            Op::put(Put::new(
                format!("/registry/configmaps/default/{name}"),
                apiserver::storage::value::encode(&object),
            ))
        });
        store.txn(puts.fold(Txn::new(), Txn::then)).await.unwrap();
    }
    (server, store)
}

#[tokio::test]
async fn all_forms_have_the_same_items() {
    let (server, _) = filled().await;
    let list = server.get(MAPS).await.1;
    assert_eq!(list.items("/items").len(), COUNT);
    let path = format!("{MAPS}?resourceVersionMatch=Exact&resourceVersion={}", list.resource_version());
    let of = schema::builtin("core/v1.ConfigMapList").unwrap();
    assert_eq!(server.bytes(&path, ("accept", PROTOBUF)).await, codec::encode_protobuf(&list, &of));
    let yaml = server.bytes(&path, ("accept", "application/yaml")).await;
    assert_eq!(codec::decode_untyped(&yaml, Encoding::Yaml, Strictness::Strict).unwrap().object, list);
    let packed = server.bytes(&path, ("accept-encoding", "gzip")).await;
    assert_eq!(serde_json::from_reader::<_, Value>(flate2::read::GzDecoder::new(&*packed)).unwrap(), list);
    let pretty = server.bytes(&path, ("user-agent", "curl/8")).await;
    assert_eq!(serde_json::from_slice::<Value>(&pretty).unwrap(), list);
    assert!(pretty.ends_with(b"\n    }\n  ]\n}"));
    for (form, last) in [("Table", "/rows/599/cells/0"), ("PartialObjectMetadataList", "/items/599/metadata/name")] {
        let shown = server.bytes(&path, ("accept", &format!("application/json;as={form};v=v1;g=meta.k8s.io"))).await;
        assert_eq!(serde_json::from_slice::<Value>(&shown).unwrap().text(last), "m599");
    }
}

#[tokio::test]
async fn selectors_and_limits_reach_over_pages() {
    let (server, _) = filled().await;
    for (query, pages) in [
        ("limit=550", vec![550, 50]),
        ("limit=600", vec![600]),
        ("labelSelector=hundred=5", vec![100]),
        ("labelSelector=hundred=6", vec![0]),
        ("labelSelector=hundred+in+(0,5)&limit=150", vec![150, 50]),
        ("fieldSelector=metadata.name=m599&limit=1", vec![1]),
    ] {
        let (mut found, mut token) = (Vec::new(), String::new());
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
async fn a_slow_reader_gets_the_state_of_its_start_or_a_broken_answer() {
    let (server, store) = filled().await;
    let (slow, slower) = (server.open(MAPS, ("accept", "*/*")).await, server.open(MAPS, ("accept", "*/*")).await);
    let later = server.create(MAPS, &named("z")).await;
    let list: Value = serde_json::from_slice(&slow.collect().await.unwrap().to_bytes()).unwrap();
    assert_eq!(list.items("/items").len(), COUNT);
    store.compact(later.resource_version().parse().unwrap(), true).await.unwrap();
    assert!(slower.collect().await.is_err(), "the rest was not kept in memory, and is not left out silently");
}
