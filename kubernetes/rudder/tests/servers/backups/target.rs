//! The backup target of a server that has joined without backup settings.

use testkit::{Machine, lan::SHARED, until};

use super::{backed_up, metric};
use crate::{cluster::fill_volume, doctor, membership::write};

const INTERVAL: &str = "rudder_volume_backup_interval_seconds";

/// `first` runs with a `--backup-dir` that `second` does not see.
pub async fn follows_the_first_server(first: &Machine, second: &Machine) {
    let is_unmounted = || doctor::run(second, "rudder status").1.contains("mount it here");
    until("the status names the directory that is not shared", async || is_unmounted()).await;

    // The running server takes a new target with its settings, and copies its volumes there.
    let share = format!("{SHARED}/backups");
    let flags = format!("--backup-dir {share} --backup-volumes-interval 10m");
    let client = second.client();
    let restart_first = async |flags: &str, interval: u64| {
        first.stop().await;
        first.start(flags).await;
        until("the second server follows", async || metric(&client, INTERVAL).await == interval).await;
    };
    first.must(&format!("mkdir {share}"));
    restart_first(&flags, 600).await;
    backed_up(second, &client, "", 2).await;
    fill_volume(second, "data").await;
    second.must(&format!("timeout 300 rudder volume backup data; ls {share}/volumes/pvc-*/snapshots/*"));
    until("the status no longer names the directory", async || !is_unmounted()).await;

    // The server that has recorded the target removes it.
    restart_first("", 0).await;
    backed_up(second, &client, "", 1).await;
    second.must("readlink /var/lib/rudder/backup-link | grep ^/var/lib/rudder/backups/");
    restart_first(&flags, 600).await;
    backed_up(second, &client, "", 2).await;
    second.stop().await;
    first.stop().await;

    // A trial has the original's store, and this machine has used the original's target.
    let files = || second.must(&format!("find {share} -type f | sort | xargs cksum"));
    let before = files();
    assert!(second.must("rudder restore --force").contains("is a TEST RESTORE"));
    second.start("").await;
    write(second, "in-the-trial").await;
    backed_up(second, &second.client(), "", 1).await;
    assert_eq!(files(), before);
}
