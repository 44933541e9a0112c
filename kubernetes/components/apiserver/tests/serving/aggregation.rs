//! Aggregated API servers.

use bytes::Bytes;
use http::{Request, Response};
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{Server, backend, soon};

const DOCUMENT: &str = "/openapi/v3/apis/a.example/v1?hash=AB";
const THINGS: &str = "/apis/a.example/v1/things";
const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

fn handler(request: Request<Bytes>) -> Response<String> {
    let body = match request.uri().path() {
        "/apis/a.example/v1/moved" => {
            return Response::builder().status(302).header("location", "/elsewhere").body(String::new()).unwrap();
        }
        "/openapi/v3" => json!({"paths": {"apis/a.example/v1": {"serverRelativeURL": DOCUMENT}}}),
        "/openapi/v2" => json!({"paths": {THINGS: {"get": {"operationId": "listThing"}}}}),
        _ => json!({"resources": [], "headers": format!("{:?}", request.headers())}),
    };
    Response::new(body.to_string())
}

#[tokio::test]
async fn an_api_service_is_stale_until_available_and_gets_the_user_without_credentials() {
    let mut urls = Vec::new();
    let server = Server::start(|config| urls.clone_from(&config.store)).await;
    let (port, bundle) = backend::start("a.default.svc", handler).await;
    let registered = json!({"metadata": {"name": "v1.a.example"}, "spec": {
        "group": "a.example", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1,
        "service": {"namespace": "default", "name": "a"}, "caBundle": bundle,
    }});
    server.create("/apis/apiregistration.k8s.io/v1/apiservices", &registered).await;
    soon(async || server.get("/apis/a.example").await.0 == 200).await;
    assert_eq!(server.get("/apis/a.example/v1").await.0, 503);
    let all: Value = serde_json::from_slice(&server.bytes("/apis", ("accept", DISCOVERY)).await).unwrap();
    assert_eq!(all.items("/items").last().unwrap()["versions"], json!([{"version": "v1", "freshness": "Stale"}]));
    let is_unavailable = async |value: u8| {
        let series = format!(r#"aggregator_unavailable_apiservice{{name="v1.a.example"}} {value}"#);
        server.get("/metrics").await.1.text("").contains(&series)
    };
    assert!(is_unavailable(1).await);

    backend::behind_service(&server, urls, port).await;
    soon(async || server.get("/apis/a.example/v1").await.0 == 200).await;
    assert!(is_unavailable(0).await);
    for header in [
        ("authorization", "Bearer secret"),
        ("x-remote-group", "secret"),
        ("sec-websocket-protocol", "base64url.bearer.authorization.k8s.io.secret, any"),
    ] {
        let seen = String::from_utf8(server.bytes(THINGS, header).await.into()).unwrap();
        assert!(seen.contains("admin") && !seen.contains("secret"), "{seen}");
    }
    assert_eq!(server.get("/apis/a.example/v1/moved").await.0, 502);
    assert_eq!(server.get("/openapi/v3").await.1["paths"]["apis/a.example/v1"]["serverRelativeURL"], DOCUMENT);
    assert!(server.get(DOCUMENT).await.1["headers"].is_string());
    assert_eq!(server.get("/openapi/v2").await.1["paths"][THINGS]["get"]["operationId"], "listThing");
}

/// Returns a server that has checked the APIService of this group once.
async fn aggregating(group: &str, handler: fn(Request<Bytes>) -> Response<String>) -> Server {
    let mut urls = Vec::new();
    let server = Server::start(|config| urls.clone_from(&config.store)).await;
    let (port, bundle) = backend::start("a.default.svc", handler).await;
    backend::behind_service(&server, urls, port).await;
    let registered = json!({"metadata": {"name": format!("v1.{group}")}, "spec": {
        "group": group, "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1,
        "service": {"namespace": "default", "name": "a"}, "caBundle": bundle,
    }});
    server.create("/apis/apiregistration.k8s.io/v1/apiservices", &registered).await;
    soon(async || server.get(&format!("/apis/{group}")).await.0 == 200).await;
    server
}

#[tokio::test]
async fn one_failed_request_does_not_make_an_api_service_unavailable() {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    fn fail_once(_: Request<Bytes>) -> Response<String> {
        static HAS_FAILED: AtomicBool = AtomicBool::new(false);
        let code: u16 = if HAS_FAILED.swap(true, Relaxed) { 200 } else { 500 };
        Response::builder().status(code).body("{}".to_owned()).unwrap()
    }
    let server = aggregating("b.example", fail_once).await;
    assert_eq!(server.get("/apis/b.example/v1").await.0, 200);
}

#[tokio::test]
async fn discovery_has_subresources_whose_parent_is_not_listed() {
    fn list(_: Request<Bytes>) -> Response<String> {
        let resources = ["pods/rate", "things/status", "things"]
            .map(|name| json!({"name": name, "kind": "Thing", "namespaced": true, "verbs": ["get"]}));
        Response::new(json!({"resources": resources}).to_string())
    }
    let server = aggregating("c.example", list).await;
    let all: Value = serde_json::from_slice(&server.bytes("/apis", ("accept", DISCOVERY)).await).unwrap();
    let resources = all.items("/items").last().unwrap().items("/versions/0/resources");
    let fields = ["/resource", "/responseKind/kind", "/subresources/0/subresource"];
    let found: Vec<_> = resources.iter().map(|resource| fields.map(|field| resource.text(field))).collect();
    assert_eq!(found, [["pods", "", "rate"], ["things", "Thing", "status"]]);
}
