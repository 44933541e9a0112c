//! The requests to the server. Each function returns what it observed, without the parts that differ between runs.

use std::fs;

use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use http::{Method, Request};
use schema::ObjectExt as _;
use serde_json::{Map, Value, json};
use testkit::{peers::jwt::Key, until};
use tokio::net::TcpSocket;

use super::{
    backend::{self, ISSUER, THINGS},
    proxies::CLOSED_PORT,
    server::{AUDIT_LOG, Server},
    signer,
};

const DEFAULT: &str = "/api/v1/namespaces/default";

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

pub async fn port_and_service(server: &Server) -> Value {
    let path = format!("{DEFAULT}/services/kubernetes");
    until("the Service kubernetes exists", async || server.get(&path).await.0 == 200).await;
    let response = server.send(Request::get(path), &Value::Null).await;
    let second_socket = TcpSocket::new_v4().expect("a socket");
    let is_shared = second_socket.set_reuseport(true).and_then(|()| second_socket.bind(([0; 4], 6443).into())).is_ok();
    let spec = &response.body()["spec"];
    let version = format!("{:?}", response.version());
    json!({"version": version, "shared": is_shared, "type": spec["type"], "ports": spec["ports"]})
}

pub async fn cors(server: &Server) -> Value {
    let mut seen = Map::new();
    for origin in ["https://page.example:8443", "https://page.example.other"] {
        for method in [Method::GET, Method::OPTIONS] {
            let request = Request::builder().method(&method).uri(DEFAULT).header("origin", origin);
            let response = server.send(request, &Value::Null).await;
            let headers = response.headers().iter().filter(|(name, _)| name.as_str().starts_with("access-control-"));
            let headers: Map<_, _> =
                headers.map(|(name, value)| (name.to_string(), value.to_str().ok().into())).collect();
            seen.insert(format!("{method} {origin}"), json!([response.status().as_u16(), headers]));
        }
    }
    seen.into()
}

/// Returns the user name and groups, or null if the token is rejected.
async fn user(server: &Server, token: &str) -> Value {
    let review = server.create("/apis/authentication.k8s.io/v1/tokenreviews", json!({"spec": {"token": token}})).await;
    let user = &review["status"]["user"];
    if review.flag("/status/authenticated") { json!([user["username"], user["groups"]]) } else { Value::Null }
}

pub async fn external_signer(server: &Server, keys: &signer::Keys) -> Value {
    server.create(&format!("{DEFAULT}/serviceaccounts"), named("a")).await;
    let path = format!("{DEFAULT}/serviceaccounts/a/token");
    let request = json!({"spec": {"expirationSeconds": 9000}});
    let mut seen = Map::new();
    for next in ["second", signer::HIDDEN, "third"] {
        let signing = keys.lock().last().expect("there is a key").0;
        let (code, response) = server.request_json(Method::POST, &path, &request).await;
        let token = response.text("/status/token");
        let seconds = token.split('.').nth(1).map(|claims| {
            let claims: Value =
                serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(claims).expect("base64")).expect("JSON");
            claims.int("/exp").zip(claims.int("/iat")).map(|(until, from)| until - from)
        });
        let user = if code == 201 { user(server, token).await } else { response["message"].clone() };
        seen.insert(signing.to_owned(), json!([code, seconds, user]));
        keys.lock().push((next, Key::generate()));
    }
    let published = async || {
        let keys = server.get("/openid/v1/jwks").await.1;
        keys.items("/keys").iter().map(|key| key["kid"].clone()).collect::<Vec<Value>>()
    };
    until("the second key is published", async || published().await.len() > 1).await;
    seen.insert("published".to_owned(), published().await.into());
    seen.into()
}

pub async fn distributed_claims(server: &Server, issuer: &Key) -> Value {
    let at = |path: &str, access: &str| {
        let source = json!({"endpoint": format!("{ISSUER}{path}"), "access_token": access});
        json!({"_claim_names": {"groups": "a"}, "_claim_sources": {"a": source}})
    };
    let usual = backend::token(issuer, at("/groups", "access"));
    // Upstream fetches an issuer's keys in the background, and a claim source's after the first token that names it.
    until("groups are fetched", async || !user(server, &usual).await.is_null()).await;
    let mut also_near = at("/groups", "access");
    also_near["groups"] = json!(["near"]);
    let mut seen = Map::new();
    for (name, claims) in [
        ("usual", at("/groups", "access")),
        ("also near", also_near),
        ("no access", at("/groups", "")),
        ("forged", at("/groups/forged", "")),
        ("expired", at("/groups/expired", "")),
        ("for others", at("/groups/for-others", "")),
        ("without groups", at("/groups/none", "")),
        ("no sources", json!({"_claim_names": {"groups": "a"}})),
        ("unknown source", json!({"_claim_names": {"groups": "a"}, "_claim_sources": {}})),
        ("another claim", json!({"_claim_names": {"email": "a"}, "_claim_sources": {}})),
        ("no endpoint", json!({"_claim_names": {"groups": "a"}, "_claim_sources": {"a": {"JWT": "a.b.c"}}})),
        ("names are a list", json!({"_claim_names": ["groups"], "_claim_sources": {}})),
    ] {
        seen.insert(name.to_owned(), user(server, &backend::token(issuer, claims)).await);
    }
    seen.into()
}

/// Returns the last audit event about each object of this resource, once there is one about `last`.
async fn events(resource: &str, last: &str) -> Map<String, Value> {
    let read = || -> Map<String, Value> {
        let log = fs::read_to_string(AUDIT_LOG).unwrap_or_default();
        let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let events =
            events.filter(|event| event["objectRef"]["resource"] == resource && event["stage"] == "ResponseComplete");
        events.map(|event| (event.text("/requestURI").rsplit('=').next().unwrap_or("").to_owned(), event)).collect()
    };
    until("the last event is written", async || read().contains_key(last)).await;
    read()
}

pub async fn images(server: &Server) -> Value {
    let mut seen = Map::new();
    for (name, image) in [("a", "good"), ("b", "good"), ("c", "bad"), ("d", "worse"), ("e", "unanswered")] {
        let pod = json!({
            "metadata": {"name": name, "annotations": {"a.image-policy.k8s.io/ticket": "1", "other": "2"}},
            "spec": {
                "containers": [{"name": "a", "image": image}], "initContainers": [{"name": "b", "image": "first"}],
            },
        });
        let (code, response) =
            server.request_json(Method::POST, &format!("{DEFAULT}/pods?fieldManager={name}"), &pod).await;
        let event = &events("pods", name).await[name];
        let noted = event["annotations"].as_object().into_iter().flatten().filter(|(key, _)| key.starts_with("image"));
        let noted: Map<String, Value> = noted.map(|(key, value)| (key.clone(), value.clone())).collect();
        seen.insert(
            format!("{name} {image}"),
            json!([code, response["message"], response["metadata"]["annotations"], noted]),
        );
    }
    seen.into()
}

pub async fn kubelet(server: &Server) -> Value {
    let status = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.7"}]});
    server.create("/api/v1/nodes", json!({"metadata": {"name": "a"}, "status": status})).await;
    let long = Value::from((0..200_000).collect::<Vec<u32>>());
    let (code, echo) = server.request_json(Method::POST, "/api/v1/nodes/a/proxy/echo", &long).await;
    let (refused, why) = server.get(&format!("/api/v1/nodes/https:a:{CLOSED_PORT}/proxy/")).await;
    json!({"echo": [code, echo == long], "closed": [refused, why.text("/message").ends_with("connection refused")]})
}

pub async fn webhooks(server: &Server, authority: &str) -> Value {
    let port = json!([{"name": "https", "port": 443}]);
    server.create(&format!("{DEFAULT}/services"), json!({"metadata": {"name": "a"}, "spec": {"ports": port}})).await;
    let slice = json!({
        "metadata": {"name": "a", "labels": {"kubernetes.io/service-name": "a"}}, "addressType": "IPv4",
        "endpoints": [{"addresses": ["192.0.2.8"]}], "ports": port,
    });
    server.create("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", slice).await;
    let mut seen = Map::new();
    for (resource, mut client) in [
        ("configmaps", json!({"url": "https://hook.example/refuse"})),
        ("serviceaccounts", json!({"service": {"namespace": "default", "name": "a", "path": "/refuse"}})),
    ] {
        client["caBundle"] = BASE64_STANDARD.encode(authority).into();
        let hook = json!({
            "name": "a.b.example", "clientConfig": client, "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": [resource]}],
        });
        let hooks = json!({"metadata": {"name": resource}, "webhooks": [hook]});
        server.create("/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", hooks).await;
        let create =
            async || server.request_json(Method::POST, &format!("{DEFAULT}/{resource}?dryRun=All"), &named("b")).await;
        until("the webhook is called", async || create().await.0 != 201).await;
        seen.insert(resource.to_owned(), create().await.1["message"].clone());
    }
    seen.into()
}

/// The aggregated server is behind the Service that [`webhooks`] has created.
pub async fn aggregated(server: &Server, authority: &str) -> Value {
    let registered = json!({"metadata": {"name": "v1.a.example"}, "spec": {
        "group": "a.example", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1,
        "service": {"namespace": "default", "name": "a"}, "caBundle": BASE64_STANDARD.encode(authority),
    }});
    server.create("/apis/apiregistration.k8s.io/v1/apiservices", registered).await;
    until("it is available", async || server.get("/apis/a.example/v1").await.0 == 200).await;
    until("its paths are published", async || server.get("/openapi/v2").await.1["paths"][THINGS].is_object()).await;
    let document = server.get("/openapi/v2").await.1;
    json!([document["paths"][THINGS], document["definitions"]["a.Thing"], document["definitions"]["a.Unused"]])
}

pub async fn truncated(server: &Server) -> Value {
    for (name, bytes) in [("large", 9000), ("small", 9)] {
        let secret = json!({"metadata": {"name": name}, "stringData": {"a": "a".repeat(bytes)}});
        server.create(&format!("{DEFAULT}/secrets?fieldManager={name}"), secret).await;
    }
    let events = events("secrets", "small").await.into_iter().map(|(name, event)| {
        let has = ["requestObject", "responseObject"].map(|part| event[part].is_object());
        (name, json!([has, event["annotations"]["audit.k8s.io/truncated"]]))
    });
    Value::Object(events.collect())
}

pub async fn unaudited(server: &Server) -> Value {
    let written = server.request_json(Method::POST, &format!("{DEFAULT}/secrets"), &named("unaudited")).await.0;
    json!([written, server.get(&format!("{DEFAULT}/secrets/unaudited")).await.0])
}
