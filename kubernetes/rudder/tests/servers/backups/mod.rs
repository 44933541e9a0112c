//! Backups, restores, `rudder history` and `rudder undelete`.

mod after_restore;
pub mod guides;
pub mod history;
mod passphrase;
pub mod replacement;
mod restore;
#[allow(dead_code, reason = "the unit tests of the S3 client use the rest")]
#[path = "../../../../data/target/src/testing/s3_mock.rs"]
pub mod s3_mock;
pub mod target;

use ::target::keys::{self, Keys};
use api_client::{Client, resource::CONFIG_MAPS};
use http::Method;
use schema::{Object, ObjectExt as _};
use serde_json::json;
use testkit::{Lab, Machine, until};

pub use self::after_restore::a_restore_keeps_volumes_and_undelete_follows_it;
pub use self::{history::compact, restore::a_lost_cluster_returns_from_s3_and_its_worker_follows};

/// One server with no flags.
pub async fn one_server_has_history_undelete_and_restore(lab: Lab) {
    let [server] = lab.servers("").await;
    history::versions_outlast_compaction(&server).await;
    history::a_namespace_returns(&server).await;
    history::a_retired_version_is_converted(&server).await;
    restore::beside_the_cluster(&server, &lab.machine()).await;
    restore::in_place(&server).await;
}

fn config_map(name: &str, value: &str) -> Object {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "default"}, "data": {"key": value}})
}

async fn metric(client: &Client, name: &str) -> u64 {
    let text = client.request_bytes(Method::GET, "/metrics", None).await.unwrap();
    String::from_utf8_lossy(&text).lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap_or(0)
}

fn revision(object: &Object) -> i64 {
    object.resource_version().parse().unwrap()
}

/// Makes a write, waits until `count` of the series that `rudder backup list FLAGS` shows cover it, and returns its
/// revision.
pub async fn backed_up(machine: &Machine, client: &Client, flags: &str, count: usize) -> i64 {
    let name = format!("mark-{}", rand::random::<u32>());
    let written = revision(&client.create(&CONFIG_MAPS, &config_map(&name, "")).await.unwrap());
    until("the backups cover the newest write", async || {
        let (_, list) = machine.run(&format!("rudder backup list {flags}"));
        let ends = list.lines().filter_map(|line| line.strip_prefix("  covers revisions ")?.split(' ').nth(2));
        ends.filter(|end| end.parse::<i64>().unwrap() >= written).count() >= count
    })
    .await;
    written
}

/// Waits until the newest keys in the server's series are its whole `pki` directory. The keeper may save any phase of a
/// rotation, and also one that is half installed, so neither a new file nor a current `rotation.json` says that.
pub async fn keys_are_saved(server: &Machine, passphrase: Option<&str>) {
    let series = server.must("echo /var/lib/rudder/backups/$(cat /var/lib/rudder/backup-series)");
    let series = server.path(&series);
    let pki = server.path("/var/lib/rudder/pki");
    until(&format!("the keys of {} are saved", server.name()), async || {
        let Some(newest) = keys::versions(&series).unwrap().pop() else { return false };
        Keys::load(&newest, passphrase).is_ok_and(|saved| Keys::read_pki(&pki).is_ok_and(|current| current == saved))
    })
    .await;
}
