//! `rudder restore`. With `RUDDER_TEST_WEED` set to SeaweedFS's `weed`, the S3 server is that instead of a mock.

use std::{any::Any, path::Path};

use api_client::{Client, Patch, Selection, resource::*};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::Method;
use offline::backup::{
    base::{MANIFEST, base_name},
    manifest::{BaseManifest, read_json, write_json},
};
use schema::{Object, ObjectExt as _};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use testkit::{Lab, Machine, lan::SHARED, until};
use tokio::net::TcpListener;

use super::{backed_up, config_map, keys_are_saved, metric, revision, s3_mock};

const SECRET_KEY: &str = "a-secret-key";

async fn value(client: &Client, name: &str) -> Option<String> {
    Some(client.get(&CONFIG_MAPS, "default", name).await.ok()?.text("/data/key").to_owned())
}

/// Returns an intact file of saved keys that lacks one of them.
fn without_key(saved: &str, name: &str) -> String {
    let mut saved: Object = serde_json::from_str(saved).unwrap();
    let mut keys: Object = serde_json::from_slice(&BASE64_STANDARD.decode(saved.text("/data")).unwrap()).unwrap();
    keys.as_object_mut().unwrap().remove(name).unwrap();
    let data = BASE64_STANDARD.encode(keys.to_string());
    saved["sha256"] = hex::encode(Sha256::digest(&data)).into();
    saved["data"] = data.into();
    saved.to_string()
}

/// A drill: a copy of the cluster runs on another machine, whose store has a disk of its own.
pub async fn beside_the_cluster(server: &Machine, drill: &Machine) {
    let client = server.client();
    server.must(&format!("cp -r /var/lib/rudder/backups {SHARED}/drill"));
    drill.must("S=/var/lib/rudder/store; mkdir -p $S; mount -t tmpfs none $S; mkdir $S/member");
    drill.refused(&format!("rudder restore --from {SHARED}/drill"), "the cluster still runs");
    drill.must(&format!("rudder restore --from {SHARED}/drill --force; ls -d /var/lib/rudder/store/before-*/member"));
    drill.start("").await;
    backed_up(drill, &drill.client(), "", 1).await;
    backed_up(server, &client, "", 1).await;
    drill.stop().await;

    drill.must(&format!("rm -r {SHARED}/drill; cp -r /var/lib/rudder/backups {SHARED}/drill"));
    let restore = format!("rudder restore --dry-run --from /var/lib/rudder/backups --from {SHARED}/drill");
    assert!(server.must(&restore).contains("The backups of a test restore are left out"));

    // The trial of an earlier release is not marked, and neither the later write nor the higher revision tells it.
    server.must(&format!(r#"sed -i 's/,"isTrial":true//' {SHARED}/drill/*/series.json"#));
    server.refused(&restore, "ran at the same time");
    server.must(&format!("{restore} --from-server {}", server.name()));

    // With a new disk for the backups a new series begins, so that S3 keeps the former one.
    let former = drill.must("ls /var/lib/rudder/backups; rm -r /var/lib/rudder/backups");
    drill.start("").await;
    assert_ne!(drill.must("cat /var/lib/rudder/backup-series"), former);
    drill.power_off();
}

pub async fn in_place(server: &Machine) {
    let client = server.client();
    let before = revision(&client.create(&CONFIG_MAPS, &config_map("before", "1")).await.unwrap());
    client.create(&CONFIG_MAPS, &config_map("after", "2")).await.unwrap();
    assert!(metric(&client, "rudder_backup_last_success_timestamp_seconds{target=\"directory\"}").await > 0);
    assert_eq!(server.must("stat -c %a /var/lib/rudder/backups"), "700");
    server.write("/var/lib/rudder/pki/later.key", "key");
    keys_are_saved(server, None).await;
    let progress = server.must("rudder backup verify 2>&1 >/dev/null; rudder restore --dry-run 2>&1 >/dev/null");
    assert!(
        ["Verifying ", "Rebuilding the store", "Checking the"].iter().all(|step| progress.contains(step)),
        "{progress}"
    );
    server.refused("rudder restore", "stop it first");
    server.stop().await;

    let fingerprint = "cd /var/lib/rudder; find . -path ./volumes -prune -o -type f -print | sort | xargs cat | cksum";
    let untouched = server.must(fingerprint);
    let flip = "for f in $F; do printf XXXX | dd of=$f bs=1 seek=100 conv=notrunc 2>/dev/null; done";
    for (damage, cause) in [
        ("rm */keys-*", "the keys are missing"),
        (&format!("F=$(ls */keys-*); {flip}"), "damaged"),
        ("rm */*/*/chain-*/log-*.log", "a part of the log is missing"),
        ("truncate -s -1000 */*/*/chain-*/log-*.log", "damaged"),
        (&format!("F=$(ls */*/*/chain-*/base-*/*.sst); {flip}"), "checksum"),
        ("rm -r */*/*/chain-*/base-*", "no whole full backup"),
    ] {
        server.must(&format!(
            "rm -rf /var/lib/copy; cp -r /var/lib/rudder/backups /var/lib/copy; cd /var/lib/copy; {damage}"
        ));
        server.refused("rudder backup verify --from /var/lib/copy", "PROBLEM");
        server.refused("rudder restore --from /var/lib/copy", cause);
    }
    // Of equal series the last is read. Its damage shows in the manifests, or only in the replay.
    let intact = "20000101T000000Z-peer-00000000";
    for damage in ["rm", "truncate -s -1000"] {
        server.must("rm -r /var/lib/copy; cp -r /var/lib/rudder/backups /var/lib/copy");
        server
            .must(&format!("cd /var/lib/copy; S=$(ls -d *Z-*); cp -r $S {intact}; {damage} $S/*/*/chain-*/log-*.log"));
        server.refused("rudder restore --from /var/lib/copy", &format!("add --from-server {intact}"));
    }
    // A later full backup whose files are missing, and then its manifest too.
    server.must("rm -r /var/lib/copy; cp -r /var/lib/rudder/backups /var/lib/copy");
    let first = server.path(&server.must("ls -d /var/lib/copy/*/*/*/chain-*/base-* | tail -1"));
    let mut manifest: BaseManifest = read_json(&first.join(MANIFEST)).unwrap().unwrap();
    manifest.applied_index += 1;
    let later = first.with_file_name(base_name(manifest.applied_index));
    std::fs::create_dir(&later).unwrap();
    write_json(&later.join(MANIFEST), &manifest).unwrap();
    let dry_run = || server.must("rudder restore --dry-run --from /var/lib/copy 2>&1");
    assert!(dry_run().contains("a full backup is damaged, so that of revision"));
    std::fs::remove_file(later.join(MANIFEST)).unwrap();
    assert!(dry_run().contains("a full backup is damaged, so the other full backups"));
    // A manifest that is intact, but names a file outside of the store.
    server.must("rm -r /var/lib/copy; cp -r /var/lib/rudder/backups /var/lib/copy");
    let path = server.path(&server.must("ls /var/lib/copy/*/*/*/chain-*/base-*/manifest.json | tail -1"));
    let mut manifest: BaseManifest = read_json(&path).unwrap().unwrap();
    manifest.files[0].name = "/var/lib/rudder/planted".into();
    write_json(&path, &manifest).unwrap();
    server.refused("rudder restore --from /var/lib/copy", "is not a file name");
    server.refused("rudder restore --to '2 days ago'", "is not covered");
    server.write(
        "/var/lib/keys.json",
        without_key(&server.must("cat $(ls /var/lib/rudder/backups/*/keys-* | tail -1)"), "encryption.json"),
    );
    server.refused("rudder restore --keys /var/lib/keys.json", "the keys in the backup are incomplete");
    server.must("mount --bind /var/lib/rudder/pki /var/lib/rudder/pki");
    server.refused("rudder restore", "is a mount point: unmount it");
    server.must("umount /var/lib/rudder/pki; test ! -e /var/lib/rudder/restoring");
    assert_eq!(server.must(fingerprint), untouched);

    // A restore that was interrupted while it replaced the files.
    server.must("cd /var/lib/rudder; touch restoring; mv pki /var/lib/pki");
    server.refused("timeout 60 rudder", "`rudder restore` was interrupted");
    server.must(&format!("rudder restore --to {before}; test -d /var/lib/rudder/before-restore-*/store/member"));
    server.must("cmp /var/lib/pki/ca.key /var/lib/rudder/pki/ca.key; test -s /var/lib/rudder/pki/later.key");
    // Backups that are older than --backup-keep outlast the restore from them, which may have to be repeated.
    let former = server.must("cd /var/lib/rudder/backups; find . -exec touch -t 202001010000 {} +; ls");
    server.restart().await;
    assert_eq!((value(&client, "before").await, value(&client, "after").await), (Some("1".into()), None));
    server.must("rudder undelete cm/after");
    assert_eq!(value(&client, "after").await.unwrap(), "2");
    backed_up(server, &client, "", 1).await;
    // Ended series are looked for at a start, and then only once a minute.
    server.restart().await;
    server.stop().await;
    server.must(&format!("test -d /var/lib/rudder/backups/{former}"));
    server.must("rm /var/lib/rudder/pki/later.key");

    // A series that began while the passphrase file was missing has no keys.
    let current = server.must("echo /var/lib/rudder/backups/$(cat /var/lib/rudder/backup-series)");
    server.must(&format!("mkdir /var/lib/unsaved; mv {current}/keys-* /var/lib/unsaved"));
    let (_, printed) = server.run("rudder restore --dry-run 2>&1");
    let flag = printed.lines().find_map(|line| line.strip_prefix("To try the keys of another series, add "));
    server.must(&format!("rudder restore --dry-run {} && mv /var/lib/unsaved/* {current}", flag.expect(&printed)));

    // A new cluster after a reset leaves the old one's backups alone.
    assert!(server.must("rudder reset").contains("kept /var/lib/rudder/backups"));
    server.start("").await;
    server.must("cd /var/lib/rudder/backups/$(cat /var/lib/rudder/backup-series); ls series.json keys-*.json");
    server.stop().await;
    server.refused("rudder restore", "choose with --cluster");
    let list = server.must("rudder backup list");
    let cluster = &list.split_once("of cluster ").unwrap().1[..8];
    server.refused("rudder history cm/after", "choose with --cluster");
    assert!(server.must(&format!("rudder history cm/after --cluster {cluster}")).contains("created"));
    server.must(&format!("rudder restore --cluster {cluster}"));
    server.start("--backup=false").await;
    assert_eq!(value(&server.client(), "after").await.unwrap(), "2");
    assert_eq!(server.must("ls /var/lib/rudder/backups | wc -l"), "3");
    server.stop().await;
    server.refused(
        "rudder check-config --etcd-servers unix:///run/none --backup-dir /var/lib/b",
        "only its embedded store",
    );
    server.must("rm /var/lib/rudder/pki/later.key; rudder reset; rudder reset --backups --volumes --yes");
    assert_eq!(server.must("ls -A /var/lib/rudder 2>/dev/null || true"), "");
}

/// Starts the S3 server on `host`, or the mock in this process. The result keeps it running.
async fn start_s3(weed: Option<&Path>, host: &Machine) -> Box<dyn Any> {
    let Some(weed) = weed else {
        return Box::new(s3_mock::serve(TcpListener::bind("10.88.0.254:8333").await.unwrap()));
    };
    host.install("weed", weed);
    let credentials = json!([{"accessKey": "rudder", "secretKey": SECRET_KEY}]);
    let users = json!({"identities": [{"name": "rudder", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]}]});
    host.write("/etc/s3.json", users.to_string());
    let flags = "-dir=/var/lib/weed -master.volumeSizeLimitMB=64 -volume.max=100 -s3 -s3.config=/etc/s3.json";
    let server =
        host.background("weed", &format!("mkdir /var/lib/weed; exec weed server -ip={} {flags}", host.address()));
    let create = format!("echo s3.bucket.create -name bucket | timeout 20 weed shell -master={}:9333", host.address());
    until("the bucket is created", async || host.run(&create).1.contains("created bucket")).await;
    Box::new(server)
}

pub async fn a_lost_cluster_returns_from_s3_and_its_worker_follows(lab: Lab) {
    let [first, second, worker, new] = lab.machines();
    let weed = std::env::var_os("RUDDER_TEST_WEED");
    let endpoint = if weed.is_some() { new.address().to_string() } else { "10.88.0.254".into() };
    first.must(&format!(
        "cd {SHARED}; echo open sesame >passphrase; echo open barley >wrong; \
         printf 'aws_access_key_id = rudder\\naws_secret_access_key = {SECRET_KEY}\\n' >credentials"
    ));
    let s3 = format!(
        "--backup-s3 s3://bucket/site --backup-s3-endpoint http://{endpoint}:8333 --backup-s3-credentials-file {SHARED}/credentials"
    );
    let sealed = format!("{s3} --backup-passphrase-file {SHARED}/passphrase");
    let flags = format!("{sealed} --backup-s3-interval 1s");

    // The cluster starts while S3 is down, and says so.
    first.start(&flags).await;
    let client = first.client();
    until("the failure is counted", async || metric(&client, "rudder_backup_failures_total{target=\"s3\"}").await > 0)
        .await;
    until("the failure is logged", async || first.log().contains("backups fail: s3://bucket/site")).await;
    let _s3 = start_s3(weed.as_ref().map(Path::new), &new).await;
    // The second server gets the bucket, its credentials and the passphrase from the first.
    tokio::join!(second.join_server(&first, ""), worker.join_worker(&first, ""));
    backed_up(&new, &client, &s3, 2).await;

    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "login", "namespace": "default"}, "data": {"password": "c2VzYW1l"}});
    client.create(&SECRETS, &secret).await.unwrap();
    client.create(&CONFIG_MAPS, &config_map("settings", "good")).await.unwrap();
    let old_token = first.join_arguments("--control-plane");
    worker.run_pod(&client, "older", "exec sleep 1000").await;
    let containers = worker.containers();
    let moment = schema::time::format_micro(time::OffsetDateTime::now_utc());
    worker.run_pod(&client, "newer", "exec sleep 1000").await;
    client.patch(&CONFIG_MAPS, "default", "settings", &Patch::Merge(json!({"data": {"key": "bad"}}))).await.unwrap();
    // A restore does not undo a rotation: the worker trusts only the new authority.
    first.must("rudder rotate encryption-key; rudder rotate authority");
    let authority = first.must("cat /var/lib/rudder/pki/ca.crt");
    // An upload that has a later write also has the keys that were saved before it.
    for server in [&first, &second] {
        keys_are_saved(server, Some("open sesame")).await;
    }
    let seen = backed_up(&new, &first.client(), &s3, 2).await;
    new.refused(&format!("rudder restore {sealed}"), "the cluster still runs");
    for secret in [SECRET_KEY, "open sesame"] {
        assert!(!first.log().contains(secret));
        assert!(!second.log().contains(secret));
        second.must(&format!("! grep -rF '{secret}' /var/lib/rudder/store /var/lib/rudder/backups"));
    }
    first.wipe();
    // The second server goes on running without a majority, and must not keep the worker or disturb the new server.
    until("the second server is not ready", async || {
        second.client().request_bytes(Method::GET, "/readyz", None).await.is_err()
    })
    .await;

    assert!(new.must(&format!("rudder backup verify {s3} 2>&1")).contains("Verifying s3://bucket/site/"));
    let list = new.must(&format!("rudder backup list {s3} --from-server {}", second.name()));
    let url = list.lines().next().unwrap();
    assert_eq!(new.must(&format!("rudder backup list {s3} --from {url}")).matches("s3://").count(), 1);
    new.refused(&format!("rudder restore {s3}"), "the keys are sealed");
    new.refused(&format!("rudder restore {s3} --backup-passphrase-file {SHARED}/wrong"), "wrong passphrase");
    new.must(&format!(
        "test ! -e /var/lib/rudder/pki; rudder restore {sealed} --to {moment} --from-server {}",
        second.name()
    ));
    let rule = format!("type filter hook input priority 0; ip saddr {} tcp dport 10250 counter", new.address());
    worker.must(&format!("nft 'table ip calls {{ chain input {{ {rule}; }}; }}'"));
    new.start(&flags).await;
    let client = new.client();
    assert_eq!(new.must("cat /var/lib/rudder/pki/ca.crt"), authority);
    assert_eq!(value(&client, "settings").await.unwrap(), "good");
    assert_eq!(client.get(&SECRETS, "default", "login").await.unwrap()["data"], secret["data"]);
    let watch = async { client.watch(&CONFIG_MAPS, &Selection::all(), &seen.to_string()).await?.next().await.unwrap() };
    assert!(watch.await.is_err_and(|error| error.is_gone()));

    // The worker has no server, but a trial does not call it. The pod takes longer than a round of announcements.
    new.run_pod(&client, "in-the-trial", "exec sleep 1000").await;
    let calls = worker.must("nft list table ip calls");
    assert!(calls.contains("counter packets 0 "), "the trial has called the worker: {calls}");
    new.must(&format!("rudder backup promote --force --yes {sealed}"));
    until("the worker has only the older pod, in the same container", async || worker.containers() == containers).await;
    worker.run_pod(&client, "newest", "exec sleep 1000").await;

    // Tokens from before are revoked.
    first.refused(&format!("timeout 60 rudder {}", old_token.replace(&first.url(), &new.url())), "token");
}
