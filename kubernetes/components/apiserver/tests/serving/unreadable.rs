//! Stored objects that cannot be read, and the depth limit that keeps new ones out.

use client::{Client, Get, Op, Put, Txn};
use http::Method;
use schema::{ObjectExt, codec::MAX_DEPTH};
use serde_json::{Value, json};

use crate::{
    MAPS, PODS, PROTOBUF, Server, first_event, named, pod,
    restarts::{DEFINITIONS, definition},
    soon,
};

const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";
const METADATA: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";

/// The store of a server, for writes that the server would refuse.
pub struct Store(pub Client);

impl Store {
    pub async fn with_server() -> (Store, Server) {
        let mut urls = Vec::new();
        let server = Server::start(|config| urls.clone_from(&config.store)).await;
        (Store(Client::connect(urls).unwrap()), server)
    }

    pub async fn get(&self, path: &str) -> Option<String> {
        let found = self.0.get(Get::key(format!("/registry/{path}"))).await.unwrap().kvs.pop()?;
        Some(String::from_utf8(found.value.into()).unwrap())
    }

    pub async fn put(&self, path: &str, value: String) {
        self.0.txn(Txn::new().then(Op::put(Put::new(format!("/registry/{path}"), value)))).await.unwrap();
    }

    /// Replaces the first `from` in a value.
    pub async fn damage(&self, path: &str, from: &str, to: &str) {
        let value = self.get(path).await.unwrap();
        assert!(value.contains(from), "{value}");
        self.put(path, value.replacen(from, to, 1)).await;
    }
}

fn nested(depth: usize) -> String {
    format!("{}1{}", r#"{"a":"#.repeat(depth), "}".repeat(depth))
}

/// The ways to make any object unreadable, each as a replacement in its stored value.
pub fn damages() -> [(&'static str, String); 3] {
    [
        (r#""creationTimestamp":"#, r#""annotations":5,"creationTimestamp":"#.to_owned()),
        (r#""fieldsV1":{"#, format!(r#""fieldsV1":{{"deep":{},"#, nested(600))),
        (r#""creationTimestamp":"#, "malformed".to_owned()),
    ]
}

#[tokio::test]
async fn an_object_that_is_accepted_can_be_read_and_sent_back_at_any_depth() {
    const THINGS: &str = "/apis/a.example/v1/things";
    let server = Server::start(|_| {}).await;
    let mut things = definition("things");
    things["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["x-kubernetes-preserve-unknown-fields"] = true.into();
    server.create(DEFINITIONS, &things).await;
    let thing = |name: &str| json!({"apiVersion": "a.example/v1", "kind": "Thing", "metadata": {"name": name}});
    soon(async || server.post(THINGS, &thing("a")).await.0 == 201).await;
    let mut codes = Vec::new();
    for depth in [100, MAX_DEPTH - 6, MAX_DEPTH - 2] {
        let mut applied = thing(&format!("applied-{depth}"));
        applied["spec"] = serde_json::from_str(&nested(depth)).unwrap();
        codes.push(server.post(THINGS, &applied).await.0);
    }
    // Each operation is shallow, but the result is not.
    for step in 0..3 {
        let patch =
            format!(r#"[{{"op":"add","path":"/spec{}","value":{}}}]"#, "/a".repeat(step.min(1) * 100), nested(100));
        codes.push(server.ask(Method::PATCH, &format!("{THINGS}/a"), "application/json-patch+json", &patch).await.0);
    }
    assert_eq!(codes, [201, 201, 400, 200, 400, 400]);
    let (_, list) = server.get(THINGS).await;
    assert_eq!(list.items("/items").len(), 3);
    for item in list.items("/items") {
        let path = format!("{THINGS}/{}", item.name());
        assert_eq!(server.ask(Method::PUT, &path, "application/json", &item.to_string()).await, (200, item.clone()));
    }
}

#[tokio::test]
async fn an_unreadable_object_is_listed_and_deleted_alone_or_with_its_collection() {
    let (store, server) = Store::with_server().await;
    for (at, (from, to)) in damages().into_iter().enumerate() {
        for path in [format!("{PODS}/odd"), PODS.to_owned()] {
            server.create(PODS, &pod("odd")).await;
            store.damage("pods/default/odd", from, &to).await;
            for accept in [TABLE, METADATA, PROTOBUF] {
                let list = String::from_utf8_lossy(&server.bytes(PODS, ("accept", accept)).await).into_owned();
                assert!(list.contains("odd") && list.contains("cannot be read") == (at == 2), "{list}");
            }
            let (code, response) = server.ask(Method::DELETE, &path, "", "").await;
            assert!(code == 200 && response.is_object(), "{response}");
            assert_eq!(store.get("pods/default/odd").await, None);
        }
    }
}

#[tokio::test]
async fn a_selector_deletes_no_malformed_object() {
    let (store, server) = Store::with_server().await;
    server.create(PODS, &pod("odd")).await;
    store.damage("pods/default/odd", r#""creationTimestamp":"#, "malformed").await;
    for selector in ["labelSelector=app%3Dother", "fieldSelector=status.phase%3DFailed"] {
        let (code, response) = server.ask(Method::DELETE, &format!("{PODS}?{selector}"), "", "").await;
        assert!(code == 500 && response.text("/message").contains("pods/default/odd"), "{response}");
    }
    assert!(store.get("pods/default/odd").await.is_some());
    assert_eq!(server.ask(Method::DELETE, &format!("{PODS}/odd"), "", "").await.0, 200);
}

#[tokio::test]
async fn a_terminating_object_becomes_readable_and_waits_for_its_finalizers() {
    let (store, server) = Store::with_server().await;
    let path = format!("{PODS}/odd");
    let mut odd = pod("odd");
    (odd["metadata"]["finalizers"], odd["spec"]["nodeName"]) = (json!(["example.com/a"]), "n".into());
    server.create(PODS, &odd).await;
    // The second and third delete find it terminating, as an earlier release may have left it.
    let attributes = (
        r#""containers":"#,
        r#""volumes":[{"name":"v","csi":{"driver":"d","volumeAttributes":5}}],"containers":"#.to_owned(),
    );
    for (from, to) in damages().into_iter().take(2).chain([attributes]) {
        store.damage("pods/default/odd", from, &to).await;
        assert_eq!(server.ask(Method::DELETE, &path, "", "").await.0, 200);
        let stored = store.get("pods/default/odd").await.unwrap();
        let of = schema::builtin("core/v1.Pod").unwrap();
        let read = schema::decode(stored.as_bytes(), &of, schema::Encoding::Json, schema::Strictness::Strict).unwrap();
        assert!(read.object.is_deleted() && read.object["spec"]["containers"][0]["image"] == "i");
    }
    assert_eq!(server.ask(Method::DELETE, &format!("{path}?gracePeriodSeconds=0"), "", "").await.0, 200);
    assert_eq!(server.merge(&path, &json!({"metadata": {"finalizers": null}})).await.0, 200);
    assert_eq!(store.get("pods/default/odd").await, None);
}

#[tokio::test]
async fn an_object_that_is_already_terminating_becomes_readable_with_its_next_update() {
    let (store, server) = Store::with_server().await;
    let path = format!("{PODS}/odd");
    let mut odd = pod("odd");
    odd["metadata"]["finalizers"] = json!(["example.com/a"]);
    server.create(PODS, &odd).await;
    assert_eq!(server.ask(Method::DELETE, &path, "", "").await.0, 200);
    let damaged = r#""volumes":[{"name":"v","csi":{"driver":"d","volumeAttributes":5}}],"containers":"#;
    store.damage("pods/default/odd", r#""containers":"#, damaged).await;
    let (code, patched) = server.merge(&format!("{path}/status"), &json!({"status": {"phase": "Failed"}})).await;
    assert_eq!((code, &patched["spec"]["volumes"][0]["csi"]), (200, &json!({"driver": "d"})), "{patched}");
}

#[tokio::test]
async fn a_value_that_may_be_encrypted_is_never_absent_and_never_deleted() {
    let (store, server) = Store::with_server().await;
    let mut bound = pod("odd");
    bound["spec"]["nodeName"] = "n".into();
    let version = server.create(PODS, &bound).await.resource_version().to_owned();
    let one = format!("{PODS}/odd");
    let of_node = format!("{PODS}?fieldSelector=spec.nodeName%3Dn");
    store.put("pods/default/odd", "noise".to_owned()).await;
    let watch = format!("{of_node}&watch=1&resourceVersion={version}");
    assert_eq!(first_event(server.open(&watch, ("accept", "application/json")).await).await["type"], "ERROR");
    // The first is what a wrong key of the right name can yield.
    for value in ["{\u{1}noise", "k8s\0\u{7}", "k8s:enc:aescbc:v1:missing:0123"] {
        store.put("pods/default/odd", value.to_owned()).await;
        for (method, path) in [(Method::GET, &*one), (Method::DELETE, &one), (Method::DELETE, PODS)] {
            assert_eq!(server.ask(method, path, "", "").await.0, 500, "{value:?} {path}");
        }
        let (code, status) = server.get(PODS).await;
        assert!(code == 500 && status.text("/message").contains("/registry/pods/default/odd"), "{status}");
        if !value.starts_with("k8s:enc") {
            assert_eq!(server.get(&of_node).await.0, 500);
        }
        assert_eq!(store.get("pods/default/odd").await.unwrap(), value);
    }
}

#[tokio::test]
async fn an_unreadable_role_or_binding_grants_nothing() {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let (store, server) = Store::with_server().await;
    let rules = json!([{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]);
    server.create(&format!("{RBAC}/roles"), &json!({"metadata": {"name": "a"}, "rules": rules})).await;
    let binding = json!({
        "metadata": {"name": "a"}, "roleRef": {"kind": "Role", "name": "a"}, "subjects": [{"kind": "User", "name": "u"}],
    });
    server.create(&format!("{RBAC}/rolebindings"), &binding).await;
    let review = json!({"spec": {"user": "u", "resourceAttributes": {"namespace": "default", "verb": "get", "resource": "pods"}}});
    let is_allowed = async || {
        server.create("/apis/authorization.k8s.io/v1/subjectaccessreviews", &review).await.flag("/status/allowed")
    };
    for key in ["roles/default/a", "rolebindings/default/a"] {
        let good = store.get(key).await.unwrap();
        for (from, to) in damages() {
            soon(&is_allowed).await;
            store.damage(key, from, &to).await;
            soon(async || !is_allowed().await).await;
            store.put(key, good.clone()).await;
        }
    }
}

#[tokio::test]
async fn the_token_of_an_unreadable_service_account_is_not_accepted() {
    const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
    let mut urls = Vec::new();
    let server = Server::start(|config| {
        urls.clone_from(&config.store);
        config.service_accounts = Some(apiserver::ServiceAccounts {
            issuers: vec!["https://issuer.example".to_owned()],
            signing_key: rcgen::KeyPair::generate().unwrap().serialize_pem().into_bytes(),
            ..Default::default()
        });
    })
    .await;
    let store = Store(Client::connect(urls).unwrap());
    server.create(ACCOUNTS, &named("a")).await;
    // Each review needs a token of its own, because results are cached.
    let mut tokens = Vec::new();
    for _ in 0..2 {
        tokens
            .push(server.create(&format!("{ACCOUNTS}/a/token"), &json!({"spec": {}})).await["status"]["token"].take());
    }
    let is_valid = async |token: &Value| {
        let review = json!({"spec": {"token": token}});
        server.post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await.1.flag("/status/authenticated")
    };
    assert!(is_valid(&tokens[0]).await);
    store.damage("serviceaccounts/default/a", r#""metadata":"#, r#""secrets":5,"metadata":"#).await;
    soon(async || !is_valid(&tokens[1]).await).await;
}

#[tokio::test]
async fn an_unreadable_restriction_refuses_requests_until_it_is_deleted() {
    const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
    let (store, server) = Store::with_server().await;
    for (base, plural, kind) in [
        ("/api/v1/namespaces/default", "resourcequotas", "ResourceQuota"),
        ("/api/v1/namespaces/default", "limitranges", "LimitRange"),
        (ADMISSION, "validatingwebhookconfigurations", "ValidatingWebhookConfiguration"),
        (ADMISSION, "mutatingwebhookconfigurations", "MutatingWebhookConfiguration"),
        (ADMISSION, "validatingadmissionpolicies", "ValidatingAdmissionPolicy"),
        (ADMISSION, "validatingadmissionpolicybindings", "ValidatingAdmissionPolicyBinding"),
    ] {
        let (namespace, version) = if base == ADMISSION { ("", &ADMISSION[6..]) } else { ("default", "v1") };
        let metadata = json!({"namespace": namespace, "name": "odd", "labels": 5});
        let key = format!("{plural}/{namespace}/odd").replace("//", "/");
        store.put(&key, json!({"kind": kind, "apiVersion": version, "metadata": metadata}).to_string()).await;
        let create = async || server.post(&format!("{PODS}?dryRun=All"), &pod("a")).await;
        soon(async || create().await.1.text("/message").contains(&format!("/registry/{key}"))).await;
        if base != ADMISSION {
            server.create(&format!("{}?dryRun=All", PODS.replace("default", "kube-public")), &pod("a")).await;
        }
        assert_eq!(server.ask(Method::DELETE, &format!("{base}/{plural}/odd"), "", "").await.0, 200);
        soon(async || create().await.0 == 201).await;
    }
}

#[tokio::test]
async fn an_object_with_the_largest_generation_can_be_deleted() {
    let server = Server::start(|_| {}).await;
    let path = format!("{MAPS}/a");
    let metadata = json!({"name": "a", "generation": i64::MAX, "finalizers": ["a.example/stays"]});
    server.create(MAPS, &json!({"metadata": metadata})).await;
    let (code, deleted) = server.ask(Method::DELETE, &path, "", "").await;
    assert_eq!((code, &deleted["metadata"]["generation"]), (200, &json!(i64::MAX)), "{deleted}");
    assert_eq!(server.merge(&path, &json!({"metadata": {"finalizers": null}})).await.0, 200);
    assert_eq!(server.get(&path).await.0, 404);
}
