//! Cluster IPs and node ports are never allocated twice or leaked.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use client::{Client, Delete, Get, Op, Put, Txn};
use futures::future::join_all;
use http::{Method, Request, Response};
use schema::ObjectExt;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};

use crate::{
    Server, backend,
    relay::{self, Relay},
    soon,
};

const SERVICES: &str = "/api/v1/namespaces/default/services";
const ADDRESSES: &str = "/apis/networking.k8s.io/v1/ipaddresses";
const BITMAP: &str = "/registry/ranges/servicenodeports";

/// A Service with the cluster IP 10.96.0.`host` and a node port. For 0, the server allocates one.
fn service(name: &str, host: u8, node_port: u16) -> Value {
    let address = if host == 0 { String::new() } else { format!("10.96.0.{host}") };
    let ports = json!([{"port": 80, "nodePort": node_port}]);
    json!({"metadata": {"name": name}, "spec": {"type": "NodePort", "clusterIP": address, "ports": ports}})
}

fn held(mut service: Value) -> Value {
    service["metadata"]["labels"] = json!({"held": "yes"});
    service
}

async fn start() -> (Server, Vec<String>) {
    let mut urls = Vec::new();
    (Server::start(|config| urls.clone_from(&config.store)).await, urls)
}

async fn has_address(server: &Server, host: u8) -> bool {
    server.get(&format!("{ADDRESSES}/10.96.0.{host}")).await.0 == 200
}

fn assert_allocated((code, status): (u16, Value)) {
    assert!(code == 422 && status.text("/message").contains("already allocated"), "{status}");
}

async fn assert_taken(server: &Server, host: u8, node_port: u16) {
    assert_allocated(server.post(SERVICES, &service("other", host, 0)).await);
    assert_allocated(server.post(SERVICES, &service("other", 0, node_port)).await);
}

/// A validating webhook for Services that are [`held`]. Each review waits until the test allows it, or fails when the
/// test drops it.
struct Webhook {
    reviews: TcpListener,
    backend: u16,
}

impl Webhook {
    async fn register(server: &Server) -> Webhook {
        let (backend, bundle) = backend::start("127.0.0.1", allow).await;
        let webhook = Webhook { reviews: TcpListener::bind("127.0.0.1:0").await.unwrap(), backend };
        let hook = json!({
            "name": "a.b.example", "admissionReviewVersions": ["v1"], "sideEffects": "None", "timeoutSeconds": 30,
            "rules": [{"operations": ["CREATE", "UPDATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["services"]}],
            "objectSelector": {"matchLabels": {"held": "yes"}},
            "clientConfig": {"url": format!("https://{}", webhook.reviews.local_addr().unwrap()), "caBundle": bundle},
        });
        let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
        server.create(path, &json!({"metadata": {"name": "a"}, "webhooks": [hook]})).await;
        let path = format!("{SERVICES}?dryRun=All");
        let probe = held(service("probe", 0, 0));
        tokio::join!(soon(async || server.post(&path, &probe).await.0 == 500), async { drop(webhook.next().await) });
        webhook
    }

    async fn next(&self) -> TcpStream {
        tokio::time::timeout(Duration::from_secs(60), self.reviews.accept()).await.unwrap().unwrap().0
    }

    /// Drives `request` until it waits for its review.
    async fn reached_by(&self, request: &mut (impl Future<Output = (u16, Value)> + Unpin)) -> TcpStream {
        tokio::select! {
            review = self.next() => review,
            response = request => panic!("not reviewed: {response:?}"),
        }
    }

    fn allow(&self, mut review: TcpStream) {
        let port = self.backend;
        tokio::spawn(async move {
            tokio::io::copy_bidirectional(&mut review, &mut TcpStream::connect(("127.0.0.1", port)).await?).await
        });
    }
}

fn allow(request: Request<Bytes>) -> Response<String> {
    let mut review: Value = serde_json::from_slice(request.body()).unwrap();
    review["response"] = json!({"allowed": true, "uid": review["request"]["uid"]});
    Response::builder().header("connection", "close").body(review.to_string()).unwrap()
}

#[tokio::test]
async fn a_deleted_ip_address_is_restored() {
    let (server, urls) = start().await;
    server.create(SERVICES, &service("a", 77, 30080)).await;
    assert_eq!(server.ask(Method::DELETE, &format!("{ADDRESSES}/10.96.0.77"), "", "").await.0, 200);
    assert_taken(&server, 77, 30080).await;

    let delete = Op::delete(Delete::key("/registry/ipaddresses/10.96.0.77"));
    Client::connect(urls).unwrap().txn(Txn::new().then(delete)).await.unwrap();
    soon(async || has_address(&server, 77).await).await;

    server.ask(Method::DELETE, &format!("{SERVICES}/a"), "", "").await;
    server.create(SERVICES, &service("b", 77, 30080)).await;
}

#[tokio::test]
async fn a_failed_create_leaves_the_address_to_another_create_of_that_service() {
    let (server, _) = start().await;
    let webhook = Webhook::register(&server).await;

    // The other create is stored first.
    let slow = held(service("a", 77, 0));
    let mut failing = Box::pin(server.post(SERVICES, &slow));
    let review = webhook.reached_by(&mut failing).await;
    server.create(SERVICES, &service("a", 77, 30077)).await;
    webhook.allow(review);
    assert_eq!(failing.await.0, 409);
    assert_taken(&server, 77, 30077).await;

    // The other create is stored after the failed one has released the address.
    let first = held(service("b", 78, 0));
    let second = held(service("b", 78, 30078));
    let mut failing = Box::pin(server.post(SERVICES, &first));
    let mut other = Box::pin(server.post(SERVICES, &second));
    let refused = webhook.reached_by(&mut failing).await;
    let allowed = webhook.reached_by(&mut other).await;
    drop(refused);
    assert_eq!(failing.await.0, 500);
    webhook.allow(allowed);
    webhook.allow(webhook.reached_by(&mut other).await);
    assert_eq!(other.await.0, 201);
    assert_taken(&server, 78, 30078).await;
}

#[tokio::test]
async fn a_cancelled_write_frees_its_address_and_port() {
    let (server, _) = start().await;
    let webhook = Webhook::register(&server).await;
    let slow = held(service("a", 77, 30080));
    let mut cancelled = Box::pin(server.post(SERVICES, &slow));
    let _review = webhook.reached_by(&mut cancelled).await;
    drop(cancelled);
    soon(async || !has_address(&server, 77).await).await;
    server.create(SERVICES, &service("b", 77, 30080)).await;

    let path = format!("{SERVICES}/b");
    let slow = held(service("b", 77, 30081));
    let mut cancelled = Box::pin(server.merge(&path, &slow));
    let _review = webhook.reached_by(&mut cancelled).await;
    drop(cancelled);
    server.create(SERVICES, &service("c", 0, 30081)).await;
    assert_taken(&server, 77, 30080).await;
}

#[tokio::test]
async fn a_write_whose_response_is_lost_keeps_its_address_and_port() {
    let (direct, urls) = start().await;
    let relay = Relay::start(&urls[0], true);
    let server = Server::start(|config| config.store = vec![relay.url.clone()]).await;
    let mut lost = service("a", 77, 30080);
    lost["metadata"]["labels"] = json!({relay::CLOSES: ""});
    let path = format!("{SERVICES}/a");
    tokio::select! {
        response = server.post(SERVICES, &lost) => panic!("{response:?}"),
        () = soon(async || direct.get(&path).await.0 == 200) => {}
    }
    let reserved = direct.get(&format!("{ADDRESSES}/10.96.0.77")).await.1;
    relay.is_open.send_replace(true);
    assert_taken(&server, 77, 30080).await;
    assert_eq!(direct.get(&format!("{ADDRESSES}/10.96.0.77")).await.1, reserved);
}

#[tokio::test]
async fn a_second_server_does_not_duplicate_the_allocations_of_a_slow_create() {
    let (first, urls) = start().await;
    let webhook = Webhook::register(&first).await;
    let kept = held(service("a", 77, 30080));
    let overtaken = held(service("b", 78, 30081));
    let mut kept = Box::pin(first.post(SERVICES, &kept));
    let mut overtaken = Box::pin(first.post(SERVICES, &overtaken));
    let second = Server::start(|config| config.store.clone_from(&urls)).await;
    let reviews = [webhook.reached_by(&mut kept).await, webhook.reached_by(&mut overtaken).await];
    let third = Server::start(|config| config.store = urls).await;
    second.create(SERVICES, &service("c", 0, 30081)).await;
    reviews.into_iter().for_each(|review| webhook.allow(review));
    assert_eq!(kept.await.0, 201);
    assert_allocated(overtaken.await);
    assert_taken(&third, 77, 30080).await;
    assert!(!has_address(&third, 78).await);
}

#[tokio::test]
async fn concurrent_creates_use_each_port_of_the_range_once() {
    let server = Server::start(|config| config.node_ports = (30000, 30015)).await;
    let services: Vec<Value> = (0..18).map(|number| service(&format!("s{number}"), 0, 0)).collect();
    let responses = join_all(services.iter().map(|service| server.post(SERVICES, service))).await;
    let mut ports: Vec<i64> = responses.iter().filter_map(|(_, it)| it.int("/spec/ports/0/nodePort")).collect();
    ports.sort_unstable();
    assert_eq!(ports, (30000..=30015).collect::<Vec<_>>());
    // One address belongs to the Service `kubernetes`.
    assert_eq!(server.get(ADDRESSES).await.1.items("/items").len(), 17);
}

#[tokio::test]
async fn removing_the_last_finalizer_releases_all_allocations() {
    let (server, _) = start().await;
    let path = format!("{SERVICES}/a");
    let mut finalized = service("a", 77, 30080);
    finalized["metadata"]["finalizers"] = json!(["a.example/hold"]);
    server.create(SERVICES, &finalized).await;
    server.ask(Method::DELETE, &path, "", "").await;
    assert_taken(&server, 77, 30080).await;
    let mut last = service("a", 77, 30081);
    last["metadata"]["finalizers"] = Value::Null;
    assert_eq!(server.merge(&path, &last).await.0, 200);
    server.create(SERVICES, &service("b", 77, 30080)).await;
    server.create(SERVICES, &service("c", 0, 30081)).await;
}

#[tokio::test]
async fn repair_restores_what_is_missing_and_frees_what_has_leaked() {
    let (server, urls) = start().await;
    let store = Client::connect(urls.clone()).unwrap();
    let put = async |key: &str, value: Bytes| {
        store.txn(Txn::new().then(Op::put(Put::new(key.to_owned(), value)))).await.unwrap();
    };
    let stored = async |key: &str| store.get(Get::key(key.to_owned())).await.unwrap().kvs.remove(0).value;
    // A Service without allocations, as after a restore of Services alone.
    let key = "/registry/services/specs/default/a";
    server.create(SERVICES, &service("a", 77, 30080)).await;
    let restored = stored(key).await;
    server.ask(Method::DELETE, &format!("{SERVICES}/a"), "", "").await;
    // Allocations without a Service, in a bitmap for another range: its first bit is port 30081.
    let bitmap = json!({"kind": "RangeAllocation", "range": "30081-32767", "data": BASE64_STANDARD.encode([1])});
    put(BITMAP, bitmap.to_string().into()).await;
    put(key, restored).await;
    for (host, manager) in [(78, "a-user"), (79, "ipallocator.k8s.io")] {
        let metadata =
            json!({"name": format!("10.96.0.{host}"), "labels": {"ipaddress.kubernetes.io/managed-by": manager}});
        let parent = json!({"resource": "services", "namespace": "default", "name": "gone"});
        server.create(ADDRESSES, &json!({"metadata": metadata, "spec": {"parentRef": parent}})).await;
    }

    // Startup repairs missing allocations at once, but an apparent leak may belong to an upstream server's request.
    let started = Server::start(|config| config.store.clone_from(&urls)).await;
    assert_taken(&started, 77, 30080).await;
    assert_taken(&started, 79, 30081).await;

    let _impatient =
        Server::start(|config| (config.store, config.limits.request) = (urls, Duration::from_secs(1))).await;
    let reusing = service("b", 79, 30081);
    soon(async || {
        tokio::time::sleep(Duration::from_millis(200)).await;
        server.post(SERVICES, &reusing).await.0 == 201
    })
    .await;
    assert_taken(&server, 77, 30080).await;
    assert!(has_address(&server, 78).await);
}

#[tokio::test]
async fn an_external_name_service_does_not_own_the_node_port_that_it_names() {
    let (server, _) = start().await;
    server.create(SERVICES, &service("owner", 77, 30080)).await;
    let path = format!("{SERVICES}/a");
    let mut external = service("a", 0, 30080);
    external["spec"]["type"] = "ExternalName".into();
    external["spec"]["externalName"] = "a.example".into();
    server.create(SERVICES, &external).await;
    assert_allocated(server.merge(&path, &json!({"spec": {"type": "NodePort"}})).await);
    assert_eq!(server.ask(Method::DELETE, &path, "", "").await.0, 200);
    assert_taken(&server, 77, 30080).await;
}

#[tokio::test]
async fn an_external_name_service_does_not_own_the_cluster_ip_that_it_names() {
    let (server, urls) = start().await;
    server.create(SERVICES, &service("a", 77, 30080)).await;
    let spec =
        json!({"type": "ExternalName", "externalName": "a.example", "clusterIP": "10.96.0.78", "clusterIPs": null});
    let (code, changed) = server.merge(&format!("{SERVICES}/a"), &json!({"spec": spec})).await;
    assert_eq!((code, changed.text("/spec/clusterIP")), (200, "10.96.0.78"), "{changed}");
    // A server repairs allocations when it starts.
    let started = Server::start(|config| config.store = urls).await;
    started.create(SERVICES, &service("b", 78, 30080)).await;
}

#[tokio::test]
async fn servers_with_different_ranges_keep_each_others_node_ports() {
    let (wide, urls) = start().await;
    let narrow = Server::start(|config| (config.store, config.node_ports) = (urls, (31000, 31099))).await;
    wide.create(SERVICES, &service("below", 77, 30080)).await;
    wide.create(SERVICES, &service("above", 78, 32000)).await;
    narrow.create(SERVICES, &service("inside", 79, 31000)).await;
    for (host, node_port) in [(77, 30080), (78, 32000), (79, 31000)] {
        assert_taken(&wide, host, node_port).await;
    }
}
