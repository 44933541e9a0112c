//! Tests of the storage layer against a real etcd.

mod common;

use apiserver::Config;
use apiserver::storage::{At, Outcome, Storage, encryption::Encryption, next_key, value};
use bytes::Bytes;
use client::Client;
use serde_json::json;

#[tokio::test]
async fn writes_are_conditional_on_the_revision_that_was_read() {
    let store = common::Store::start().await;
    let storage = Storage::new(Client::connect([store.url()]).unwrap(), "/registry");
    let key = storage.key("configmaps/default/a");
    let text =
        |data: &str| value::encode(&json!({"kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"k": data}}));

    let Outcome::Done(created) = storage.create(&key, text("1"), 0).await.unwrap() else {
        panic!("it is not there yet")
    };
    let (first, _) = storage.get(&key, At::Newest).await.unwrap();
    let first = first.unwrap();
    assert_eq!(first.revision, created);
    let mut changes = storage.watch(&storage.key("configmaps/"), created).await.unwrap();
    let Outcome::Done(second) = storage.replace(&first, text("2"), 0).await.unwrap() else {
        panic!("nobody else writes")
    };

    // Each of these writes has a stale precondition, so it fails and returns the current value.
    for outcome in [
        storage.create(&key, text("3"), 0).await.unwrap(),
        storage.replace(&first, text("3"), 0).await.unwrap(),
        storage.remove(&first).await.unwrap(),
    ] {
        let Outcome::Lost(Some(found)) = outcome else { panic!("{outcome:?}") };
        assert_eq!((found.revision, found.value), (second, text("2")));
    }
    let event = &changes.next().await.unwrap().events[0];
    assert_eq!(event.prev_kv.as_ref().map(|kv| kv.value.clone()), Some(text("1")));
    assert_eq!(event.kv.as_ref().map(|kv| kv.mod_revision), Some(second));
}

#[tokio::test]
async fn servers_may_start_together() {
    let store = common::Store::start().await;
    let start = || apiserver::start(Config { store: vec![store.url()], ..Config::default() }, None);
    let servers = futures::future::join_all([start(), start(), start()]).await;
    for server in servers {
        server.expect("each of them finds or writes what every cluster has").stop().await;
    }
}

#[tokio::test]
async fn pages_of_a_list_are_of_one_revision() {
    let store = common::Store::start().await;
    let storage = Storage::new(Client::connect([store.url()]).unwrap(), "registry/");
    let prefix = storage.key("pods/");
    for name in ["a/1", "a/2", "b/1"] {
        storage.create(&storage.key(&format!("pods/{name}")), Bytes::from("{}"), 0).await.unwrap();
    }
    let first = storage.list(&prefix, &[], 2, At::Newest).await.unwrap();
    assert_eq!((first.items.len(), first.remaining), (2, 1));
    storage.create(&storage.key("pods/c/1"), Bytes::from("{}"), 0).await.unwrap();
    let start = next_key(&first.items[1].key);
    let second = storage.list(&prefix, &start, 2, At::Exactly(first.revision)).await.unwrap();
    assert_eq!((second.items.len(), second.remaining, second.revision), (1, 0, first.revision));
    assert_eq!(second.items[0].key, storage.key("pods/b/1"));
    assert_eq!(storage.list(&prefix, &[], 0, At::Newest).await.unwrap().items.len(), 4);

    storage.client().compact(first.revision + 1, true).await.unwrap();
    assert_eq!(storage.list(&prefix, &start, 2, At::Exactly(first.revision)).await.unwrap_err().code, 410);
}

#[tokio::test]
async fn values_are_encrypted_in_the_store_and_nowhere_else() {
    let store = common::Store::start().await;
    let client = Client::connect([store.url()]).unwrap();
    let plain = Storage::new(client.clone(), "/registry");
    let secret = plain.key("secrets/default/a");
    let other = plain.key("configmaps/default/a");
    let value = value::encode(&json!({"kind": "Secret", "apiVersion": "v1", "metadata": {"name": "a"}}));
    plain.create(&secret, value.clone(), 0).await.unwrap();

    let file = store.path().join("encryption.yaml");
    let key = "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=";
    let text = format!(
        "kind: EncryptionConfiguration\napiVersion: apiserver.config.k8s.io/v1\nresources:\n- resources: [secrets]\n  \
         providers: [{{aesgcm: {{keys: [{{name: k, secret: {key}}}]}}}}, {{identity: {{}}}}]\n"
    );
    std::fs::write(&file, text).unwrap();
    let (rules, _) = Encryption::load(&file).await.unwrap();
    let storage = plain.clone().with_encryption(rules);
    let before = storage.get(&secret, At::Newest).await.unwrap().0.unwrap();
    assert!(before.is_stale && before.value == value);
    let mut changes = storage.watch(&storage.key("secrets/"), before.revision).await.unwrap();
    storage.replace(&before, value.clone(), 0).await.unwrap();
    storage.create(&other, value.clone(), 0).await.unwrap();

    let raw = async |key: &str| client.get(client::Get::key(key.to_owned())).await.unwrap().kvs[0].value.clone();
    assert!(raw(&secret).await.starts_with(b"k8s:enc:aesgcm:v1:k:") && raw(&other).await == value);
    let after = storage.get(&secret, At::Newest).await.unwrap().0.unwrap();
    assert!(!after.is_stale && after.value == value);
    assert_eq!(changes.next().await.unwrap().events[0].kv.as_ref().map(|kv| &kv.value), Some(&value));
    let refused = plain.get(&secret, At::Newest).await.unwrap_err();
    assert_eq!(refused.message, "Internal error occurred: identity transformer tried to read encrypted data");
}
