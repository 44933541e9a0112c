//! StorageVersionMigrations, and the requests by which a migration rewrites objects.

use std::path::Path;

use serde_json::{Value, json};

use crate::{Server, named};

const MIGRATIONS: &str = "/apis/storagemigration.k8s.io/v1/storageversionmigrations";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

fn migration() -> Value {
    json!({"metadata": {"name": "a"}, "spec": {"resource": {"resource": "secrets"}}})
}

fn conditions(types: &[&str]) -> Value {
    let time = "2026-01-01T00:00:00Z";
    let condition = |type_| json!({"type": type_, "status": "True", "reason": "Test", "lastTransitionTime": time});
    json!({"conditions": types.iter().map(condition).collect::<Vec<_>>()})
}

#[tokio::test]
async fn the_checkpoint_and_the_result_of_a_migration_are_final() {
    let server = Server::start(|config| config.versions.push(("storagemigration.k8s.io/v1beta1".into(), true))).await;
    server.create(MIGRATIONS, &migration()).await;
    for (status, error) in [
        (json!({"resourceVersion": "07"}), "resource version is not well formed: 07"),
        (json!({"resourceVersion": "7"}), ""),
        (json!({"resourceVersion": "8"}), r#"Invalid value: "8": field is immutable"#),
        (json!({"resourceVersion": null}), r#"Invalid value: "": field is immutable"#),
        (conditions(&["Succeeded", "Failed"]), "Both success and failed conditions cannot be true at the same time"),
        (conditions(&["Succeeded"]), ""),
        (conditions(&["Running"]), "Success condition cannot be set to false once it is true"),
    ] {
        let (code, response) = server.merge(&format!("{MIGRATIONS}/a/status"), &json!({"status": status})).await;
        assert_eq!(code, if error.is_empty() { 200 } else { 422 }, "{response}");
        assert!(response["message"].as_str().unwrap_or("").ends_with(error), "{response}");
    }
    for path in [MIGRATIONS.to_owned(), MIGRATIONS.replace("/v1/", "/v1beta1/")] {
        let table = server.bytes(&path, ("accept", "application/json;as=Table;g=meta.k8s.io;v=v1")).await;
        let table: Value = serde_json::from_slice(&table).unwrap();
        assert_eq!(table["rows"][0]["cells"], json!(["a", "secrets", "Succeeded"]));
    }
}

#[tokio::test]
async fn migrations_are_not_served_without_their_gate() {
    let server = Server::start(|config| config.features.push(("StorageVersionMigrator".into(), false))).await;
    assert_eq!(server.post(MIGRATIONS, &migration()).await.0, 404);
}

/// Starts a server whose first key encrypts Secrets. `store` is filled in if it is empty.
async fn with_keys(directory: &Path, store: &mut Vec<String>, keys: &[&str]) -> Server {
    let keys: Vec<Value> = keys.iter().map(|name| json!({"name": name, "secret": name.repeat(43) + "="})).collect();
    let configuration = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
        "resources": [{"resources": ["secrets"], "providers": [{"secretbox": {"keys": keys}}]}],
    });
    let path = directory.join("encryption.json");
    std::fs::write(&path, configuration.to_string()).unwrap();
    let configure = |config: &mut apiserver::Config| {
        if store.is_empty() {
            store.clone_from(&config.store);
        }
        config.store.clone_from(store);
        config.encryption = Some((path, false));
    };
    Server::start(configure).await
}

#[tokio::test]
async fn a_list_fails_until_an_empty_patch_has_rewritten_what_needs_an_old_key() {
    let directory = tempfile::tempdir().unwrap();
    let mut store = Vec::new();
    let old = with_keys(directory.path(), &mut store, &["A"]).await;
    let both = with_keys(directory.path(), &mut store, &["E", "A"]).await;
    let new = with_keys(directory.path(), &mut store, &["E"]).await;
    let list = async || {
        let accept = ("accept", "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1");
        new.open("/api/v1/secrets?limit=500", accept).await.status()
    };
    old.create(SECRETS, &named("a")).await;
    assert_eq!(list().await, 500);

    let path = format!("{SECRETS}/a");
    let (_, rewritten) = both.merge(&path, &json!({})).await;
    assert_eq!(list().await, 200);
    assert_eq!(both.merge(&path, &json!({})).await.1, rewritten);
}
