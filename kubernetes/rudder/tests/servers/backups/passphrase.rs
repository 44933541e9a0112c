//! A bucket without a passphrase. `flags` name it, with the prefix `site`.

use parking_lot::Mutex;
use target::keys;
use testkit::{Machine, until};

use super::s3_mock;
use crate::doctor;

const REFUSAL: &str = "needs a passphrase";

pub fn a_new_cluster_needs_one(server: &Machine, flags: &str) {
    for command in ["timeout 60 rudder", "rudder check-config", "rudder doctor"] {
        let (code, printed) = doctor::run(server, &format!("{command} {flags} 2>&1"));
        assert_ne!(code, 0, "{printed}");
        assert!(printed.contains(REFUSAL), "{printed}");
        assert!(printed.contains("--backup-passphrase-file"), "{printed}");
    }
}

/// The bucket has the unsealed keys of the server's cluster. The server is stopped before and afterwards.
pub async fn an_existing_cluster_is_told_to_add_one(server: &Machine, flags: &str, bucket: &Mutex<s3_mock::State>) {
    server.start(flags).await;
    let status_has = |text: &str| doctor::run(server, "rudder status").1.contains(text);
    let series = server.must("cat /var/lib/rudder/backup-series");
    // For each of the server's key files in the bucket, whether it is unsealed.
    let uploaded_keys = || -> Vec<bool> {
        let prefix = format!("site/{series}/keys-");
        let bucket = bucket.lock();
        let files = bucket.objects.iter().filter(|(name, _)| name.starts_with(&prefix));
        files.map(|(_, (json, _))| keys::is_plain(json)).collect()
    };
    until("the keys are uploaded", async || uploaded_keys().contains(&true)).await;
    assert!(status_has("backups to S3 have no passphrase"));
    server.must(&format!("rudder check-config {flags}"));
    server.stop().await;

    let moved = flags.replace("/site", "/moved");
    server.refused(&format!("rudder check-config {moved}"), REFUSAL);
    server.start(&moved).await;
    until("the status names the cause", async || status_has("backups to S3 fail: they need a passphrase")).await;
    server.stop().await;
    // The other servers would follow a target that has a version.
    server.must(r#"grep '"version": null' /var/lib/rudder/backup-target.json"#);
    assert!(bucket.lock().objects.keys().all(|name| name.starts_with("site/")));

    server.write("/etc/rudder/backup-passphrase", "sesame");
    server.start(&format!("{flags} --backup-passphrase-file /etc/rudder/backup-passphrase")).await;
    until("sealed keys replace the others", async || uploaded_keys() == [false]).await;
    assert!(!status_has("passphrase"));
    server.stop().await;
}
