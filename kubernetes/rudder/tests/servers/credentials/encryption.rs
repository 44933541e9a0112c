//! Secrets at rest, on one server.

use client::{Delete, Get, Put};
use testkit::{Lab, Machine, until};

use super::{assert_readable, create_secret, key_of, store};
use crate::backups::keys_are_saved;

const KEYS: &str = "/var/lib/rudder/pki/encryption.json";

pub async fn secrets_are_encrypted_and_their_keys_are_never_replaced_silently(lab: Lab) {
    let server = lab.machine();
    server.start("").await;
    create_secret(&server.client(), "first").await.unwrap();
    assert!(key_of(&server, "first").await.is_some());
    assert_eq!(server.must(&format!("stat -c %a {KEYS}")), "600");

    server.stop().await;
    server.must(&format!("mv {KEYS} /run/keys"));
    server.refused("timeout 100 rudder", "encryption.json is missing");
    server.must(&format!("sed 's/rudder-/rudder-other/' /run/keys >{KEYS}"));
    server.refused("timeout 100 rudder", "/registry/secrets/default/first is encrypted with secretbox:v1:rudder-");
    let own = format!("timeout 100 rudder --apiserver-arg encryption-provider-config={KEYS}");
    server.refused(&own, "cannot read the stored Secrets: add the providers");
    server.must(&format!("mv /run/keys {KEYS}; rudder replace-authority --yes"));
    server.restart().await;
    assert_readable(&server.client(), "first").await;

    // The server writes the marker again while it loads the new keys, which may end after it is ready.
    until("the server has acknowledged its keys", async || {
        let records = store(&server).get(Get::prefix("/rudder/keys/servers/")).await.unwrap().kvs;
        let record: serde_json::Value = serde_json::from_slice(&records[0].value).unwrap();
        record["generation"].is_u64()
    })
    .await;
    // This makes it a cluster of a release without encryption.
    for prefix in ["/registry/secrets/", "/rudder/encrypted"] {
        store(&server).delete(Delete::prefix(prefix)).await.unwrap();
    }
    server.stop().await;
    server.must(&format!("rm {KEYS}"));
    server.restart().await;
    create_secret(&server.client(), "plain").await.unwrap();
    assert_eq!(key_of(&server, "plain").await, None);
    assert!(server.must("rudder rotate status").contains("1 in plain text"));
    let printed = server.must("rudder encrypt-secrets");
    assert!(printed.contains("Rewrote 1 Secrets") && printed.contains("backups"), "{printed}");
    let key = key_of(&server, "plain").await;
    assert!(key.is_some());
    assert!(server.must("rudder encrypt-secrets").contains("Rewrote 0 Secrets"));
    assert_eq!(key_of(&server, "plain").await, key);
    assert_readable(&server.client(), "plain").await;

    tokens_and_certificates(&server);
    restore_to_before_rotations(&server).await;
}

async fn restore_to_before_rotations(server: &Machine) {
    let old_admin = server.client();
    let before = store(server).get(Get::key("any")).await.unwrap().header.unwrap().revision;
    server.must("rudder rotate encryption-key; rudder rotate authority");

    // The command was interrupted after it had published the last step.
    let keys = || server.must("cd /var/lib/rudder/pki; cat ca.key encryption.json rotation.json | sha256sum");
    let newest = keys();
    store(server).put(Put::new("/rudder/keys/ending", "\"authority\"")).await.unwrap();
    assert!(server.must("rudder rotate authority").contains("Finishing the last rotation"));
    assert!(server.must("rudder rotate status").contains("none in progress"));

    keys_are_saved(server, None).await;
    server.stop().await;
    server.must(&format!("rudder restore --yes --to {before}"));
    server.restart().await;
    assert_eq!(keys(), newest);
    assert_readable(&server.client(), "plain").await;
    assert_eq!(create_secret(&old_admin, "revoked").await.unwrap_err().code(), Some(401));
    assert!(server.must("rudder rotate encryption-key").contains("Rewrote 1 Secrets"));
}

fn tokens_and_certificates(server: &Machine) {
    let token = |flags: &str| server.must(&format!("rudder token {flags} | sed 's/.*--token //'"));
    let worker = token("--ttl 0");
    let control_plane = token("--control-plane");
    let listed = server.must("rudder token list | tr -s ' '");
    assert!(listed.contains(&format!("{} worker never", &worker[..6])), "{listed}");
    assert!(listed.contains(&format!("{} server 2", &control_plane[7..13])), "{listed}");
    server.must(&format!("rudder token revoke {}; rudder token revoke {control_plane}", &worker[..6]));
    assert_eq!(server.must("rudder token list").lines().count(), 1);
    server.refused(&format!("rudder token revoke {worker}"), "there is no token");
    server.refused("rudder token revoke ../x", "6 letters and digits");

    let listed = server.must("rudder certificates | tr -s ' '");
    assert!(listed.contains("admin.conf kubernetes-admin kubernetes 2") && listed.contains("pki/ca.crt"), "{listed}");
}
