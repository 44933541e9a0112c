//! Two API servers that share a store.

use std::collections::HashSet;

use http::Method;
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{
    MAPS, Server, first_event, named,
    relay::Relay,
    restarts::{DEFINITIONS, definition},
    soon,
};

async fn two() -> (Server, Server) {
    let mut urls = Vec::new();
    let one = Server::start(|config| urls.clone_from(&config.store)).await;
    (one, Server::start(|config| config.store = urls).await)
}

#[tokio::test]
async fn a_cached_write_never_hides_another_servers_write() {
    let (one, other) = two().await;
    let path = format!("{MAPS}/a");
    let data = |key: &str, value: &str| json!({"data": {key: value}});
    one.create(MAPS, &named("a")).await;
    one.merge(&path, &data("one", "1")).await;
    other.merge(&path, &data("other", "1")).await;
    assert_eq!(one.merge(&path, &data("one", "2")).await.1["data"], json!({"one": "2", "other": "1"}));

    // Against the first server's cached copy, this patch would be a no-op.
    other.merge(&path, &data("one", "3")).await;
    one.merge(&path, &data("one", "2")).await;
    assert_eq!(other.get(&path).await.1["data"]["one"], "2");

    // Against the first server's cached copy, this update would conflict.
    let mut newest = other.merge(&path, &data("other", "2")).await.1;
    newest["data"]["one"] = "4".into();
    assert_eq!(one.ask(Method::PUT, &path, "", &newest.to_string()).await.0, 200);
    assert_eq!(other.ask(Method::PUT, &path, "", &newest.to_string()).await.0, 409);

    other.ask(Method::DELETE, &path, "", "").await;
    assert_eq!(one.merge(&path, &data("one", "4")).await.0, 404);
}

#[tokio::test]
async fn a_watch_resumes_on_another_server() {
    let (one, other) = two().await;
    let seen = other.create(MAPS, &named("a")).await;
    other.create(MAPS, &named("b")).await;
    other.handle.stop().await;
    let path = format!("{MAPS}?watch=1&resourceVersion={}", seen.resource_version());
    assert_eq!(first_event(one.open(&path, ("accept", "*/*")).await).await["object"]["metadata"]["name"], "b");
}

#[tokio::test]
async fn servers_start_together_on_an_empty_store() {
    let store = crate::common::Store::start().await;
    let start = || Server::start(|config| config.store = vec![store.url()]);
    let (one, ..) = tokio::join!(start(), start(), start());
    let is_available = |service: &Value| service.is_condition_true("Available");
    let services = async || one.get("/apis/apiregistration.k8s.io/v1/apiservices").await.1;
    soon(async || {
        Some(services().await.items("/items")).is_some_and(|all| all.len() > 20 && all.iter().all(is_available))
    })
    .await;
}

#[tokio::test]
async fn a_custom_resource_is_never_missing_on_a_server_that_lags() {
    let mut urls = Vec::new();
    let one = Server::start(|config| urls.clone_from(&config.store)).await;
    let relay = Relay::start(&urls[0], true);
    let lagging = Server::start(|config| config.store = vec![relay.url.clone()]).await;
    relay.is_open.send_replace(false);
    one.create(DEFINITIONS, &definition("things")).await;
    soon(async || one.get("/apis/a.example/v1/things").await.0 == 200).await;
    let catch_up = async {
        // Without the wait for the CRD, the request is refused long before this.
        one.create(MAPS, &named("a")).await;
        relay.is_open.send_replace(true);
    };
    assert_eq!(tokio::join!(lagging.get("/apis/a.example/v1/things"), catch_up).0.0, 200);
    for path in ["/apis/a.example/v2/things", "/apis/a.example/v1/others", "/apis/example/v1/things.a"] {
        assert_eq!(lagging.get(path).await.0, 404, "{path}");
    }
}

#[tokio::test]
async fn a_quota_is_used_up_exactly() {
    let (one, other) = two().await;
    let quotas = "/api/v1/namespaces/default/resourcequotas";
    let hard = json!({"configmaps": "40"});
    one.create(quotas, &json!({"metadata": {"name": "q"}, "spec": {"hard": hard}})).await;
    one.merge(
        &format!("{quotas}/q/status"),
        &json!({"status": {"hard": {"configmaps": "0"}, "used": {"configmaps": "0"}}}),
    )
    .await;
    let dry_run = format!("{MAPS}?dryRun=All");
    let both_respond = async |code| {
        one.post(&dry_run, &named("a")).await.0 == code && other.post(&dry_run, &named("a")).await.0 == code
    };
    soon(async || {
        both_respond(403).await && other.post(&dry_run, &named("a")).await.1.text("/message").contains("exceeded")
    })
    .await;
    one.merge(&format!("{quotas}/q/status"), &json!({"status": {"hard": hard}})).await;
    soon(async || both_respond(201).await).await;

    let fill = async |server: &Server| {
        let mut created = 0;
        loop {
            match server.post(MAPS, &json!({"metadata": {"generateName": "m"}})).await {
                (201, _) => created += 1,
                (403, _) => return created,
                other => panic!("{other:?}"),
            }
        }
    };
    let created = futures::future::join_all([&one, &other, &one, &other].map(fill)).await;
    assert_eq!(created.iter().sum::<u32>(), 40);
}

#[tokio::test]
async fn no_address_or_node_port_is_given_twice() {
    let mut urls = Vec::new();
    let small = |config: &mut apiserver::Config| {
        (config.service_ranges, config.node_ports) = (vec!["10.96.0.0/27".to_owned()], (30000, 30019));
    };
    let one = Server::start(|config| {
        urls.clone_from(&config.store);
        small(config);
    });
    let one = one.await;
    let other = Server::start(|config| {
        config.store = urls;
        small(config);
    });
    let other = other.await;
    let service = json!({"metadata": {"generateName": "s"}, "spec": {"type": "NodePort", "ports": [{"port": 80}]}});
    let creates =
        (0..20).map(|index| [&one, &other][index % 2].create("/api/v1/namespaces/default/services", &service));
    let created = futures::future::join_all(creates).await;
    for field in ["/spec/clusterIP", "/spec/ports/0/nodePort"] {
        let values: HashSet<_> = created.iter().map(|service| service.pointer(field).unwrap().to_string()).collect();
        assert_eq!(values.len(), 20, "{field}");
    }
}
