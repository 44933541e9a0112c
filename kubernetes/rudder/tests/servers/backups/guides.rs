//! The guides that restore a cluster, followed by a slow operator.

use testkit::{Lab, lan::SHARED, until};

use super::backed_up;
use crate::{
    PROGRAM,
    clock::{self, an_hour_passes},
    cluster::fill_volume,
    guide::Guide,
    membership::{has, write},
};

pub async fn a_cluster_is_rolled_back_and_then_lost(lab: Lab) {
    let [first, second, new] = lab.machines();
    first.must(&format!("mkdir {SHARED}/backups"));
    for machine in [&first, &second, &new] {
        clock::install(machine, PROGRAM);
        machine.write("/etc/rudder/config.yaml", format!("backup-dir: {SHARED}/backups\nbackup-s3-interval: 1s"));
    }
    first.start("").await;
    second.join_server(&first, "").await;
    let file = fill_volume(&second, "data").await;
    first.must("timeout 300 rudder volume backup data");
    write(&first, "before").await;
    backed_up(&first, &first.client(), "", 2).await;
    let moment = schema::time::format_micro(time::OffsetDateTime::now_utc());
    backed_up(&first, &first.client(), "", 2).await;
    write(&first, "after").await;
    second.write(&file, "newer than the copy");

    let mut guide = Guide::open("roll-back.md", &[("2026-11-21T18:00:00Z", &moment)]);
    guide.step(1, &first).await;
    guide.step(2, &second).await;
    guide.step(2, &first).await;
    an_hour_passes().await;
    guide.step(3, &first).await;
    guide.step(4, &first).await;
    guide.step(5, &first).await;
    an_hour_passes().await;
    guide.step(6, &second).await;
    guide.step(7, &first).await;
    assert!(has(&second, "before").await && !has(&second, "after").await);
    until("the claim is copied again", async || first.run("timeout 100 rudder volume backup data").0).await;
    assert_eq!(second.must(&format!("cat {file}")), "newer than the copy");
    assert!(!first.path(&file).exists(), "the claim has left its node");

    write(&first, "last").await;
    backed_up(&first, &first.client(), "", 2).await;
    first.power_off();
    second.power_off();
    let mut guide = Guide::open("lost-cluster.md", &[]);
    guide.step(1, &new).await;
    guide.step(2, &new).await;
    an_hour_passes().await;
    guide.step(3, &new).await;
    an_hour_passes().await;
    guide.step(4, &new).await;
    guide.step(5, &new).await;
    assert!(has(&new, "last").await);
    until("the claim has its copy", async || new.run(&format!("cat {file}")).1 == "newer than the copy").await;

    // It has no majority and does not know the new server, so only the backup directory can tell it.
    first.power_on();
    first.refused("timeout 100 rudder", "this cluster was replaced by a restore on");
}
