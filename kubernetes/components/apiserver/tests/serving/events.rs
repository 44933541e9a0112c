//! Events through `events.k8s.io`, which are stored with the core group's field names, and the Events' TTL.

use client::{Client, Get, LeaseId, Op, Put, Txn};
use http::Method;
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{
    Server, first_event,
    restarts::{DEFINITIONS, definition},
    soon,
};

const EVENTS: &str = "/apis/events.k8s.io/v1/namespaces/default/events";

#[tokio::test]
async fn an_event_is_selected_patched_and_replaced_by_its_new_field_names() {
    let server = Server::start(|_| {}).await;
    let event = |name: &str| {
        json!({
            "metadata": {"name": name}, "regarding": {"namespace": "default", "name": format!("{name},=")},
            "eventTime": "2017-09-19T13:49:16.000000Z", "note": "n", "action": "Do", "reason": "Test",
            "type": "Normal", "reportingController": format!("{name}-controller"), "reportingInstance": "node",
        })
    };
    server.create(EVENTS, &event("a")).await;
    let mut expected = server.create(EVENTS, &event("b")).await;
    for path in [
        format!("{EVENTS}?fieldSelector=reportingController%3Db-controller"),
        format!("{EVENTS}?fieldSelector=reportingController!%3Da-controller,type%3DNormal"),
        format!("{EVENTS}?fieldSelector=regarding.name%3Db%5C,%5C%3D"),
        "/api/v1/namespaces/default/events?fieldSelector=source%3Db-controller".to_owned(),
    ] {
        let (_, list) = server.get(&path).await;
        assert_eq!(list.items("/items").iter().map(ObjectExt::name).collect::<Vec<_>>(), ["b"], "{path}");
        let watch = server.open(&format!("{path}&watch=1"), ("accept", "application/json")).await;
        assert_eq!(first_event(watch).await["object"].name(), "b", "{path}");
    }
    assert_eq!(server.get(&format!("{EVENTS}?fieldSelector=reportingComponent%3Db")).await.0, 400);

    let path = format!("{EVENTS}/b");
    let bare = |mut event: Value| {
        event["metadata"]
            .as_object_mut()
            .unwrap()
            .retain(|field, _| !["resourceVersion", "managedFields"].contains(&&**field));
        event
    };
    expected["series"] = json!({"count": 2, "lastObservedTime": "2017-09-19T13:49:11.000000Z"});
    let patch = json!({"series": expected["series"]}).to_string();
    assert_eq!(server.ask(Method::PATCH, &path, "application/strategic-merge-patch+json", &patch).await.0, 200);
    let mut expected = bare(expected);
    assert_eq!(bare(server.get(&path).await.1), expected);
    expected["series"] = json!({"count": 100, "lastObservedTime": "2017-09-19T13:49:16.000000Z"});
    assert_eq!(server.ask(Method::PUT, &path, "application/json", &expected.to_string()).await.0, 200);
    assert_eq!(bare(server.get(&path).await.1), expected);
    assert_eq!(server.ask(Method::DELETE, &path, "", "").await.0, 200);
}

#[tokio::test]
async fn only_built_in_events_expire() {
    const CUSTOM: &str = "/apis/a.example/v1/events";
    let mut urls = Vec::new();
    let first = Server::start(|config| urls.clone_from(&config.store)).await;
    let store = Client::connect(urls.clone()).unwrap();
    let stored = async |key: &'static str| store.get(Get::key(key)).await.unwrap().kvs.remove(0);
    let event = json!({"metadata": {"name": "a"}, "involvedObject": {"namespace": "default"}});
    first.create("/api/v1/namespaces/default/events", &event).await;
    let lease = stored("/registry/events/default/a").await.lease;
    assert_ne!(lease, 0);

    first.create(DEFINITIONS, &definition("events")).await;
    let thing = json!({"apiVersion": "a.example/v1", "kind": "Thing", "metadata": {"name": "a"}});
    soon(async || first.post(CUSTOM, &thing).await.0 == 201).await;
    let custom = stored("/registry/a.example/events/a").await;
    assert_eq!(custom.lease, 0);

    // This is how earlier releases stored it.
    let expiring = Put::new(custom.key, custom.value.clone()).lease(LeaseId(lease));
    store.txn(Txn::new().then(Op::put(expiring))).await.unwrap();
    let _second = Server::start(|config| config.store = urls).await;
    soon(async || stored("/registry/a.example/events/a").await.lease == 0).await;
    assert_eq!(stored("/registry/a.example/events/a").await.value, custom.value);
    assert_eq!(stored("/registry/events/default/a").await.lease, lease);
}
