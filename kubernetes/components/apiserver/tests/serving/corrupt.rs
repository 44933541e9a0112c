//! Corrupt objects: the errors that name them, and what an unsafe delete does and does not remove.

use client::{Client, Op, Put, Txn};
use http::Method;
use schema::ObjectExt;
use serde_json::{Value, json};

use crate::{
    MAPS, PODS, Server, first_event, named, pod,
    relay::{CLOSES, Relay},
    soon,
    unreadable::{Store, damages},
};

const OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
const KEY: &str = "configmaps/default/a";
const ONE: &str = "/api/v1/namespaces/default/configmaps/a";
const UNDECRYPTABLE: &str = "k8s:enc:aescbc:v1:missing:0123";

impl Server {
    async fn delete_with(&self, path: &str, options: &Value) -> (u16, Value) {
        self.ask(Method::DELETE, path, "application/json", &options.to_string()).await
    }

    async fn delete_unsafely(&self, path: &str) -> (u16, Value) {
        self.delete_with(path, &json!({OPTION: true})).await
    }
}

#[tokio::test]
async fn a_corrupt_object_is_deleted_only_with_the_option_and_its_verb() {
    let (store, server) = Store::with_server().await;
    server.grant("delete", "configmaps").await;
    for (value, why) in [(UNDECRYPTABLE, "is not transformable"), ("noise", "object not decodable")] {
        store.put(KEY, value.to_owned()).await;
        let (_, status) = server.get(ONE).await;
        assert!(status.text("/message").contains("StorageError: corrupt object"), "{status}");
        assert!(status.text("/message").contains(why), "{status}");
        assert_eq!(server.delete_with(ONE, &json!({OPTION: false})).await.0, 500);
        assert_eq!(server.as_tenant(Method::DELETE, ONE, &json!({OPTION: true})).await, 403);
        assert_eq!(server.delete_with(ONE, &json!({OPTION: true, "dryRun": ["All"]})).await.0, 200);
        assert_eq!(server.delete_with(ONE, &json!({OPTION: true, "gracePeriodSeconds": 0})).await.0, 422);
        assert_eq!(server.delete_with(ONE, &json!({OPTION: true, "preconditions": {}})).await.0, 422);
        assert_eq!(server.delete_unsafely(MAPS).await.0, 422);
        assert_eq!(store.get(KEY).await.as_deref(), Some(value));

        let (_, status) = server.ask(Method::DELETE, &format!("{ONE}?{OPTION}=true"), "", "").await;
        assert_eq!(status["details"], json!({"name": "a", "kind": "ConfigMap"}), "{status}");
        assert_eq!(store.get(KEY).await, None);
        assert_eq!(server.delete_unsafely(ONE).await.0, 404);
    }
    server.grant("unsafe-delete-ignore-read-errors", "configmaps").await;
    store.put(KEY, UNDECRYPTABLE.to_owned()).await;
    assert_eq!(server.as_tenant(Method::DELETE, ONE, &json!({OPTION: true})).await, 200);
}

/// Starts a server on a store that has an undecryptable value at `key`.
async fn start_with_undecryptable(key: &str) -> (crate::common::Store, Server) {
    let process = crate::common::Store::start().await;
    Store(Client::connect([process.url()]).unwrap()).put(key, UNDECRYPTABLE.to_owned()).await;
    let server = Server::start(|config| config.store = vec![process.url()]).await;
    (process, server)
}

#[tokio::test]
async fn a_limit_that_cannot_be_decrypted_at_the_start_blocks_only_its_namespace() {
    for plural in ["resourcequotas", "limitranges"] {
        let key = format!("{plural}/default/a");
        let (_store, server) = start_with_undecryptable(&key).await;
        let (code, status) = server.post(PODS, &pod("a")).await;
        assert!(code == 500 && status.text("/message").contains(&key), "{status}");
        server.create(&PODS.replace("default", "kube-public"), &pod("a")).await;
        soon(async || server.get("/readyz").await.0 == 200).await;
        assert_eq!(server.delete_unsafely(&format!("/api/v1/namespaces/default/{plural}/a")).await.0, 200);
        soon(async || server.post(PODS, &pod("a")).await.0 == 201).await;
    }
}

#[tokio::test]
async fn a_server_is_not_ready_while_it_cannot_fill_a_cache_that_requests_wait_for() {
    let (_store, server) = start_with_undecryptable("validatingwebhookconfigurations/a").await;
    let (code, text) = server.get("/readyz").await;
    assert!(code == 500 && text.text("").contains("[-]informer-sync failed"), "{text}");
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/a";
    assert_eq!(server.delete_unsafely(path).await.0, 200);
    soon(async || server.get("/readyz").await.0 == 200).await;
}

#[tokio::test]
async fn a_readable_object_is_never_deleted_unsafely() {
    let (store, server) = Store::with_server().await;
    let path = format!("{PODS}/a");
    server.create(PODS, &pod("a")).await;
    let good = store.get("pods/default/a").await.unwrap();
    for options in [json!({OPTION: true}), json!({OPTION: true, "dryRun": ["All"]})] {
        let (code, status) = server.delete_with(&path, &options).await;
        assert_eq!(code, 409);
        assert!(status.text("/message").ends_with("the object is decodable from storage"), "{status}");
    }
    let eviction = json!({"metadata": {"name": "a"}, "deleteOptions": {OPTION: true}});
    assert_eq!(server.post(&format!("{path}/eviction"), &eviction).await.0, 422);
    assert_eq!(server.delete_unsafely("/api/v1/namespaces/default").await.0, 500);
    assert_eq!(store.get("pods/default/a").await.as_ref(), Some(&good));
    // Upstream decodes the second, which is only nested deeply.
    for ((from, to), code) in damages().into_iter().zip([200, 409, 200]) {
        store.put("pods/default/a", good.clone()).await;
        store.damage("pods/default/a", from, &to).await;
        assert_eq!(server.delete_unsafely(&path).await.0, code, "{from}");
    }
}

#[tokio::test]
async fn nothing_is_deleted_while_the_store_is_down_or_after_a_repair() {
    let mut urls = Vec::new();
    let mut relay = None;
    let server = Server::start(|config| {
        urls.clone_from(&config.store);
        config.store = vec![relay.insert(Relay::start(&urls[0], true)).url.clone()];
    });
    let server = server.await;
    let relay = relay.unwrap();
    let store = Store(Client::connect(urls).unwrap());
    server.create(MAPS, &named("a")).await;
    let good = store.get(KEY).await.unwrap();

    // The object is repaired while the response to the delete's read is held back.
    let key = format!("configmaps/default/{CLOSES}");
    let path = format!("{MAPS}/{CLOSES}");
    store.put(&key, "noise".to_owned()).await;
    let repair = async {
        let mut is_open = relay.is_open.subscribe();
        is_open.wait_for(|is_open| !is_open).await.unwrap();
        store.put(&key, good.clone()).await;
        while is_open.wait_for(|is_open| !is_open).await.is_ok() {
            relay.is_open.send_replace(true);
        }
    };
    tokio::select! {
        (code, status) = server.delete_unsafely(&path) => assert_eq!(code, 409, "{status}"),
        () = repair => unreachable!(),
    }
    assert_eq!(store.get(&key).await, Some(good));

    relay.is_open.send_replace(true);
    store.put(KEY, UNDECRYPTABLE.to_owned()).await;
    relay.is_cut.send_replace(true);
    soon(async || relay.is_cut.receiver_count() == 1).await;
    let (code, status) = server.delete_unsafely(&format!("{ONE}?timeout=100ms")).await;
    assert!(code >= 500, "{status}");
    assert!(store.get(KEY).await.is_some());
}

/// Upstream does not tell a KMS plugin that is down from a key that is lost.
#[tokio::test]
async fn an_object_whose_kms_plugin_is_down_is_deleted_only_unsafely() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("encryption.json");
    let endpoint = format!("unix://{}/down.sock", directory.path().display());
    let providers = json!([{"kms": {"apiVersion": "v2", "name": "down", "endpoint": endpoint}}]);
    let encryption = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["podtemplates"], "providers": providers}],
    });
    std::fs::write(&file, encryption.to_string()).unwrap();
    let mut urls = Vec::new();
    let server = Server::start(|config| {
        urls.clone_from(&config.store);
        config.encryption = Some((file, false));
    });
    let server = server.await;
    let store = Store(Client::connect(urls).unwrap());
    let all = "/api/v1/namespaces/default/podtemplates";
    let path = format!("{all}/a");
    store.put("podtemplates/default/a", "k8s:enc:kms:v2:down:\n\u{1}a".to_owned()).await;
    let (_, status) = server.get(all).await;
    assert!(status.text("/message").contains("failed to decrypt DEK"), "{status}");
    for path in [all, &path] {
        assert_eq!(server.ask(Method::DELETE, path, "", "").await.0, 500);
    }
    assert!(store.get("podtemplates/default/a").await.is_some());
    assert_eq!(server.delete_unsafely(&path).await.0, 200);
    assert_eq!(store.get("podtemplates/default/a").await, None);
}

#[tokio::test]
async fn a_list_names_its_corrupt_objects_and_works_again_without_them() {
    let (store, server) = Store::with_server().await;
    server.create(MAPS, &named("good")).await;
    store.put(KEY, UNDECRYPTABLE.to_owned()).await;
    store.put("configmaps/default/z", "noise".to_owned()).await;
    store.put("configmaps/other/b", "noise".to_owned()).await;
    let named_by = async |query: &str| {
        let (_, status) = server.get(&format!("{MAPS}?{query}")).await;
        assert_eq!(status["reason"], "StorageReadError", "{status}");
        Vec::from_iter(status.items("/details/causes").iter().map(|cause| cause.text("/field").to_owned()))
    };
    assert_eq!(named_by("limit=1").await, ["/registry/configmaps/default/a", "/registry/configmaps/default/z"]);
    assert_eq!(named_by("fieldSelector=metadata.name%3Dz").await, ["/registry/configmaps/default/z"]);

    let version = server.create(MAPS, &named("last")).await.resource_version().to_owned();
    for name in ["a", "z"] {
        assert_eq!(server.delete_unsafely(&format!("{MAPS}/{name}")).await.0, 200);
    }
    // A client that has cached the object must list again.
    let watch = server.open(&format!("{MAPS}?watch=1&resourceVersion={version}"), ("accept", "*/*")).await;
    assert_eq!(first_event(watch).await["type"], "ERROR");
    assert_eq!(server.get(MAPS).await.1.items("/items").len(), 2);

    let put = |at: u8| Op::put(Put::new(format!("/registry/configmaps/default/{at}"), UNDECRYPTABLE));
    store.0.txn((0..120).map(put).fold(Txn::new(), Txn::then)).await.unwrap();
    // The last cause says that there are more.
    assert_eq!(named_by("").await.len(), 101);
}

#[tokio::test]
async fn without_the_gate_the_option_is_ignored() {
    let mut urls = Vec::new();
    let server = Server::start(|config| {
        urls.clone_from(&config.store);
        config.features = vec![("AllowUnsafeMalformedObjectDeletion".to_owned(), false)];
    });
    let server = server.await;
    let store = Store(Client::connect(urls).unwrap());
    server.create(MAPS, &named("a")).await;
    assert_eq!(server.delete_unsafely(ONE).await.0, 200);
    store.put(KEY, UNDECRYPTABLE.to_owned()).await;
    assert_eq!(server.delete_unsafely(ONE).await.0, 500);
    assert_eq!(server.get(MAPS).await.1["reason"], "InternalError");
    assert!(store.get(KEY).await.is_some());
}
