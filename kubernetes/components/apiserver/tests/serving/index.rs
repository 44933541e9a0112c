//! Lists through the index, judged by a second server that reads only the store.

use apiserver::storage::value::encode;
use client::{Client, Delete, Op, Put, Txn};
use http::Method;
use http_body_util::BodyExt;
use rand::{Rng, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use schema::{Encoding, ObjectExt, Strictness, codec};
use serde_json::{Value, json};

use crate::{
    PROTOBUF, Server, first_event,
    restarts::{DEFINITIONS, definition},
    soon,
};

const JSON: &str = "application/json";
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";
const METADATA: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
const NAMESPACES: [&str; 2] = ["default", "default-2"];
const LABELS: [&str; 10] =
    ["", "", "app=a", "app=none", "app!=a", "app+in+(a,b),rank", "!app", "rank%3E7", "app+notin+(b),rank=3", "empty="];

struct Cluster {
    indexed: Server,
    judge: Server,
    store: Client,
    rng: StdRng,
    kind: &'static str,
    plural: &'static str,
}

impl Cluster {
    /// Starts the servers with `count` objects, and waits until a list uses the index.
    async fn start(kind: &'static str, plural: &'static str, count: usize) -> Cluster {
        let mut urls = Vec::new();
        let indexed = Server::start(|config| urls.clone_from(&config.store)).await;
        let store = Client::connect(urls.clone()).unwrap();
        let judge = Server::start(|config| (config.store, config.limits.cache_bytes) = (urls, 0)).await;
        let mut cluster = Cluster { indexed, judge, store, rng: StdRng::seed_from_u64(1), kind, plural };
        for first in (0..count).step_by(20) {
            let puts = (first..first + 20).map(|number| cluster.put(number)).fold(Txn::new(), Txn::then);
            cluster.store.txn(puts).await.unwrap();
        }
        let path = format!("/api/v1/{plural}?labelSelector=app=none");
        soon(async || cluster.indexed.get(&path).await.0 == 200 && indexed_lists(&cluster.indexed, plural).await > 0)
            .await;
        cluster
    }

    fn key(&self, number: usize) -> String {
        format!("/registry/{}/{}/o{number}", self.plural, NAMESPACES[number % 2])
    }

    /// A write as another API server would make it. Some objects are large, and some have labels that the index omits.
    fn put(&mut self, number: usize) -> Op {
        let key = self.key(number);
        let rng = &mut self.rng;
        let mut labels =
            json!({"app": *["a", "b", "c"].choose(rng).unwrap(), "rank": rng.random_range(0..10).to_string()});
        match rng.random_range(0..20) {
            0 => labels = Value::Null,
            1 => labels = json!({"empty": ""}),
            2 => labels["long"] = "x".repeat(5000).into(),
            3 => labels["app"] = "a\0".into(),
            _ => {}
        }
        let mut object = json!({"kind": self.kind, "apiVersion": "v1", "metadata": {
            "name": format!("o{number}"), "namespace": NAMESPACES[number % 2], "creationTimestamp": "2001-01-01T00:00:00Z",
        }});
        if !labels.is_null() {
            object["metadata"]["labels"] = labels;
        }
        if rng.random_bool(0.2) {
            object["metadata"]["annotations"] = json!({"a": "<b>"});
        }
        let text = "AAAA".repeat(if rng.random_bool(0.2) { 2000 } else { 1 });
        if self.kind == "Pod" {
            let node = *["", "n1", "n2", "n3"].choose(rng).unwrap();
            object["spec"] = json!({"nodeName": node, "containers": [{"name": "c", "image": text}]});
            object["status"] = json!({"phase": *["Running", "Failed"].choose(rng).unwrap()});
        } else {
            (object["type"], object["data"]) = ((*["Opaque", "a/b"].choose(rng).unwrap()).into(), json!({"a": text}));
        }
        Op::put(Put::new(key, encode(&object)))
    }

    /// Changes some objects in one transaction, and then another key. Returns the revision of the latter.
    async fn write(&mut self, count: usize) -> i64 {
        let mut txn = Txn::new();
        for number in rand::seq::index::sample(&mut self.rng, count + 10, 4) {
            let is_put = self.rng.random_bool(0.7);
            txn = txn.then(if is_put { self.put(number) } else { Op::delete(Delete::key(self.key(number))) });
        }
        self.store.txn(txn).await.unwrap();
        self.store.put(Put::new("/elsewhere", "")).await.unwrap().header.unwrap().revision
    }

    /// Compares random lists, and their next pages after further writes.
    async fn compare(&mut self, count: usize, fields: &[&str], rounds: usize) {
        let before = indexed_lists(&self.indexed, self.plural).await;
        let mut pages = 0;
        for _ in 0..rounds {
            let written = self.write(count).await;
            let rng = &mut self.rng;
            let scope = *["", "", "namespaces/default/"].choose(rng).unwrap();
            let labels = LABELS.choose(rng).unwrap();
            let fields = fields.choose(rng).unwrap();
            let limit = [0, 0, 1, 7, 70].choose(rng).unwrap();
            let accept = *[JSON, TABLE, METADATA].choose(rng).unwrap();
            let path =
                format!("/api/v1/{scope}{}?labelSelector={labels}&fieldSelector={fields}&limit={limit}", self.plural);
            let mut page = list(&self.indexed, &path, accept).await;
            assert!(page.resource_version().parse::<i64>().unwrap() >= written, "{path}");
            assert_eq!(page, list(&self.judge, &at_revision_of(&page, &path), accept).await, "{path} {accept}");
            pages += 1;
            for _ in 0..2 {
                let token = page.text("/metadata/continue");
                if token.is_empty() {
                    break;
                }
                let next = format!("{path}&continue={token}");
                self.write(count).await;
                page = list(&self.indexed, &next, accept).await;
                assert_eq!(page, list(&self.judge, &next, accept).await, "{next} {accept}");
                pages += 1;
            }
        }
        let indexed = indexed_lists(&self.indexed, self.plural).await - before;
        assert!(indexed > pages / 2, "{indexed} of {pages}");
    }
}

async fn list(server: &Server, path: &str, accept: &str) -> Value {
    let list: Value = serde_json::from_slice(&server.bytes(path, ("accept", accept)).await).unwrap();
    assert_ne!(list["kind"], "Status", "{path}: {list}");
    list
}

fn at_revision_of(list: &Value, path: &str) -> String {
    format!("{path}&resourceVersionMatch=Exact&resourceVersion={}", list.resource_version())
}

/// All servers of the test program share this counter.
async fn indexed_lists(server: &Server, plural: &str) -> u64 {
    let metrics = server.get("/metrics").await.1;
    let series = format!(r#",resource="{plural}"}} "#);
    let mut lines = metrics.text("").lines().filter(|line| line.starts_with("apiserver_cache_list_total"));
    lines.find_map(|line| line.split_once(&series)?.1.parse().ok()).unwrap_or(0)
}

#[tokio::test]
async fn lists_of_pods_match_the_store_through_a_random_history() {
    let mut cluster = Cluster::start("Pod", "pods", 400).await;
    let fields = ["", "", "", "spec.nodeName=n1", "spec.nodeName=", "status.phase!=Running,spec.hostNetwork=false"];
    cluster.compare(400, &fields, 50).await;

    // The later rounds come from the cache. Whole objects are the judge of what is made from summaries.
    let all = "/api/v1/pods?limit=0";
    let of = schema::builtin("meta/v1.PartialObjectMetadataList").unwrap();
    for _ in 0..3 {
        cluster.write(400).await;
        let whole = list(&cluster.indexed, all, JSON).await;
        assert_eq!(whole, list(&cluster.judge, &at_revision_of(&whole, all), JSON).await);
        let metadata = |list: &Value, items: &str, pointer: &str| -> Vec<Value> {
            list.items(items).iter().map(|item| item.pointer(pointer).unwrap().clone()).collect()
        };
        let expected = metadata(&whole, "/items", "/metadata");
        let table = list(&cluster.indexed, all, TABLE).await;
        assert_eq!(metadata(&table, "/rows", "/object/metadata"), expected);
        let decoded = list(&cluster.judge, &format!("{all}&includeObject=Object"), TABLE).await;
        assert_eq!(metadata(&table, "/rows", "/cells"), metadata(&decoded, "/rows", "/cells"));
        assert_eq!(metadata(&list(&cluster.indexed, all, METADATA).await, "/items", "/metadata"), expected);
        let protobuf = cluster.indexed.bytes(all, ("accept", &METADATA.replace(JSON, PROTOBUF))).await;
        let protobuf = codec::decode(&protobuf, &of, Encoding::Protobuf, Strictness::Strict).unwrap().object;
        assert_eq!(metadata(&protobuf, "/items", "/metadata"), expected);
    }
}

#[tokio::test]
async fn lists_watches_and_deletions_of_secrets_match_the_store() {
    let mut cluster = Cluster::start("Secret", "secrets", 120).await;
    cluster.compare(120, &["", "", "type=Opaque", "metadata.name!=o4"], 25).await;
    let Cluster { indexed, judge, store, .. } = &cluster;
    let path = "/api/v1/namespaces/default/secrets?labelSelector=app=a";
    let names = |list: &Value| list.items("/items").iter().map(|item| item.name().to_owned()).collect::<Vec<_>>();
    let expected = names(&list(judge, path, JSON).await);

    let watch = indexed.open(&format!("{path}&watch=1&timeoutSeconds=1"), ("accept", JSON)).await;
    let events = watch.collect().await.unwrap().to_bytes();
    let events = serde_json::Deserializer::from_slice(&events).into_iter::<Value>();
    assert_eq!(events.map(|event| event.unwrap()["object"].name().to_owned()).collect::<Vec<_>>(), expected);

    // The index still has the revision of this page, and summaries of some objects, but must not hide the compaction.
    let first = list(indexed, &format!("{path}&limit=1"), METADATA).await;
    store.compact(store.put(Put::new("/elsewhere", "")).await.unwrap().header.unwrap().revision, true).await.unwrap();
    assert_eq!(indexed.get(&format!("{path}&limit=1&continue={}", first.text("/metadata/continue"))).await.0, 410);

    let others = "/api/v1/namespaces/default/secrets?labelSelector=app!=a";
    let kept = names(&list(judge, others, JSON).await);
    assert_eq!(names(&indexed.ask(Method::DELETE, path, "", "").await.1), expected);
    assert_eq!(names(&list(judge, "/api/v1/namespaces/default/secrets", JSON).await), kept);

    // An object that cannot be read must not look deleted.
    for value in ["noise", "k8s:enc:aescbc:v1:missing:0123"] {
        store.put(Put::new(cluster.key(0), value)).await.unwrap();
        assert_eq!((indexed.get(path).await.0, judge.get(path).await.0), (500, 500), "{value}");
    }
    store.delete(Delete::key(cluster.key(0))).await.unwrap();
    assert!(names(&list(indexed, path, JSON).await).is_empty());
}

#[tokio::test]
async fn the_index_of_a_custom_resource_follows_its_definition() {
    const ALL: &str = "/apis/a.example/v1/indexeds";
    let server = Server::start(|_| {}).await;
    let mut crd = definition("indexeds");
    let spec = json!({"type": "object", "properties": {"color": {"type": "string"}, "text": {"type": "string"}}});
    crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"] = json!({"spec": spec});
    server.create(DEFINITIONS, &crd).await;
    soon(async || server.get(ALL).await.0 == 200).await;
    for number in 10..50 {
        let spec = json!({"color": if number == 17 { "red" } else { "blue" }, "text": "x".repeat(8000)});
        let metadata = json!({"name": format!("t{number}")});
        server
            .create(ALL, &json!({"apiVersion": "a.example/v1", "kind": "Thing", "metadata": metadata, "spec": spec}))
            .await;
    }
    soon(async || {
        list(&server, ALL, TABLE).await.items("/rows").len() == 40 && indexed_lists(&server, "indexeds").await > 0
    })
    .await;

    let mut version = crd["spec"]["versions"][0].take();
    version["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["size"] =
        json!({"type": "integer", "default": 3});
    version["selectableFields"] = json!([{"jsonPath": ".spec.color"}, {"jsonPath": ".spec.size"}]);
    version["additionalPrinterColumns"] = json!([
        {"name": "Color", "type": "string", "jsonPath": ".spec.color"},
        {"name": "Size", "type": "integer", "jsonPath": ".spec.size"},
    ]);
    let changed =
        server.merge(&format!("{DEFINITIONS}/indexeds.a.example"), &json!({"spec": {"versions": [version]}})).await;
    assert_eq!(changed.0, 200, "{}", changed.1);
    let red = format!("{ALL}?fieldSelector=spec.color=red");
    soon(async || server.get(&red).await.0 == 200).await;
    let before = indexed_lists(&server, "indexeds").await;
    soon(async || {
        let table = list(&server, &red, TABLE).await;
        assert_eq!((table.items("/rows").len(), &table["rows"][0]["cells"]), (1, &json!(["t17", "red", 3])));
        indexed_lists(&server, "indexeds").await > before
    })
    .await;

    // No object is stored with its size. The selector with a name is answered without the index.
    for (fields, count) in [("spec.size=3", 40), ("spec.size!=3", 0), ("spec.size=3,metadata.name=t17", 1)] {
        let selected = list(&server, &format!("{ALL}?fieldSelector={fields}"), JSON).await;
        assert_eq!(selected.items("/items").len(), count, "{fields}");
    }
    let revision = list(&server, &red, JSON).await.resource_version().to_owned();
    let watch = format!("{ALL}?fieldSelector=spec.size=3&watch=1&resourceVersion={revision}");
    assert_eq!(server.ask(Method::DELETE, &format!("{ALL}/t17"), "", "").await.0, 200);
    let event = first_event(server.open(&watch, ("accept", JSON)).await).await;
    assert_eq!((event.text("/type"), event["object"].name()), ("DELETED", "t17"));
}
