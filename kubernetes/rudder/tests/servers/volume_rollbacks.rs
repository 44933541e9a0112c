//! A rollback rewinds the store, but a claim keeps the data that it has got since by a move or a restore.

use schema::ObjectExt as _;
use serde_json::{Value, json};
use testkit::{Lab, Machine, lan::SHARED, until};

use crate::{
    backups::{backed_up, history::assert_has},
    database::{Database, generation_in},
    volume_backups::{VOLUMES, copies_have_ended},
};

pub async fn a_claim_keeps_its_present_data(lab: Lab) {
    let [server, worker] = lab.machines();
    let flags = format!("--backup-dir {SHARED}/backups");
    server.must(&format!("mkdir {SHARED}/backups"));
    server.start(&format!("{flags} --backup-volumes-interval 0")).await;
    let database = Database::create(&server, "db").await;
    worker.join_worker(&server, "").await;
    database.write(&server, "monday").await;
    database.command("backup", "");
    let moment = backed_up(&server, &server.client(), &flags, 1).await;
    server.must(&format!("cp -a {SHARED}/backups /var/lib/snapshot"));
    let to_snapshot = format!("--from /var/lib/snapshot {flags}");

    database.command("move", &format!("--to {}", worker.name()));
    database.write(&worker, "tuesday").await;
    roll_back(&server, &format!("--to {moment} {flags}")).await;
    assert_eq!(database.read_after_restart(&worker).await, "monday tuesday");

    // The snapshot has no backup that shows the move.
    database.write(&worker, "wednesday").await;
    database.command("backup", "");
    roll_back(&server, &to_snapshot).await;
    assert_eq!(database.read_after_restart(&worker).await, "monday tuesday wednesday");

    // The snapshot knows nothing of the cluster that restores the claim here.
    database.write(&worker, "undone").await;
    let printed = database.command("restore", "--yes");
    let undone = generation_in(&printed, ".before-restore-");
    database.write(&worker, "thursday").await;
    roll_back(&server, &to_snapshot).await;
    assert_eq!(database.read_after_restart(&worker).await, "monday tuesday wednesday thursday");

    // The restore can still be undone.
    let printed = database.command("choose", &format!("{undone} --yes"));
    assert_eq!(database.read(&worker).await, "monday tuesday wednesday undone");
    let restored = generation_in(&printed, ".before-restore-");
    assert_has(&server.must("rudder volume list"), &[&restored]);
    server.refused(&format!("rudder volume remove {restored}"), "--yes");
    server.must(&format!("rudder volume remove {restored} --yes"));
    assert!(!server.must("rudder volume list").contains(".before-restore-"));
    worker.must(&format!("test ! -e {VOLUMES}/pvc-*.before-restore-*"));

    an_old_backup_is_restored_beside_the_claim(&server, &worker, &database).await;
    database.command("choose", "--empty --yes");
    assert_eq!(database.read(&worker).await, "");
    worker.must(&format!("grep -q undone {VOLUMES}/pvc-*.before-restore-*/lines"));
    copies_have_ended(&server).await;
    a_successor_that_only_the_target_knows_is_reported(&server, &database).await;
}

/// The target may have been out of reach when the rollback's check ran.
async fn a_successor_that_only_the_target_knows_is_reported(server: &Machine, database: &Database) {
    database.command("backup", "");
    let stored = database.volume().await.unwrap();
    let generations: Value = serde_json::from_str(stored.annotation("rudder.io/generations").unwrap()).unwrap();
    let current = generations["current"]["id"].as_str().unwrap();
    let successor = "0123456789ab";
    let marker = json!({"id": successor, "replaces": [current], "node": "lost"});
    let beside = server.must(&format!("find {SHARED}/backups -name generation-{current}"));
    server.must(&format!("echo '{marker}' >{}", beside.trim().replace(current, successor)));
    database.command("backup", "");
    until("the fork is reported", async || server.must("rudder volume list").contains("has diverged")).await;
    database.command("choose", &format!("{current} --yes"));
    copies_have_ended(server).await;
    assert!(!server.must("rudder volume list").contains("has diverged"));
}

async fn an_old_backup_is_restored_beside_the_claim(server: &Machine, worker: &Machine, database: &Database) {
    let containers = worker.containers();
    let oldest = oldest_backup(database);
    server.refused(&format!("rudder volume restore {0} --into {0}", database.claim), "omit it");
    database.command("restore", &format!("--backup {oldest} --into data-copy-0 --node {}", server.name()));
    assert_eq!(Database::create(server, "copy").await.read(server).await, "monday");
    assert_eq!(database.read(worker).await, "monday tuesday wednesday undone");
    assert_eq!(worker.containers(), containers);
}

/// Its id, from `rudder volume backups`.
pub fn oldest_backup(database: &Database) -> String {
    let table = database.command("backups", "2>/dev/null");
    let id = table.lines().nth(1).and_then(|row| row.split(' ').next());
    id.unwrap_or_else(|| panic!("{table}")).to_owned()
}

pub async fn roll_back(server: &Machine, arguments: &str) {
    copies_have_ended(server).await;
    server.stop().await;
    server.must(&format!("rudder restore --yes {arguments}"));
    server.restart().await;
}
