//! The volumes, the trash and the backups of the previous release, through an upgrade and the way back.

use std::path::Path;

use testkit::{Lab, Machine, eventually, lan::SHARED};

use super::{NEXT_VARIABLE, PREVIOUS_VARIABLE, program};
use crate::{
    backups::{backed_up, history::assert_has},
    database::{Database, generation_in},
    volume_backups::{VOLUMES, copies_have_ended, cordon},
    volume_rollbacks::{oldest_backup, roll_back},
};

/// Each is named after what the previous release does with it. All begin on the worker.
struct Databases {
    running: Database,
    moved: Database,
    restored: Database,
    deleted: Database,
}

pub async fn the_data_of_the_previous_release_is_kept(lab: Lab) {
    let [server, worker] = lab.machines();
    let previous = program(PREVIOUS_VARIABLE);
    let next = program(NEXT_VARIABLE);
    let flags = format!("--backup-dir {SHARED}/backups");
    let (Databases { running, moved, restored, deleted }, before_move) = prepare(&server, &worker, &flags).await;
    let before_upgrade = backed_up(&server, &server.client(), &flags, 1).await;
    let containers = [server.containers(), worker.containers()];

    install(&server, &next).await;
    running.write(&worker, "old-worker").await;
    running.command("backup", "");
    server.refused(&format!("rudder volume restore {} --yes", running.claim), "upgrade it first");
    install(&worker, &next).await;
    assert_eq!([server.containers(), worker.containers()], containers);
    assert_eq!(running.read_after_restart(&worker).await, "first old-worker");
    assert_eq!(moved.read_after_restart(&server).await, "first moved");
    assert_eq!(restored.read_after_restart(&worker).await, "first restored");
    assert_has(&server.must(&format!("rudder undelete pvc/{}", deleted.claim)), &["with its volume"]);
    deleted.deploy().await;
    assert_eq!(deleted.read(&worker).await, "first uncopied");

    // The backups of the old worker and of the old cluster, and the directory that its restore has replaced.
    running.write(&worker, "undone").await;
    running.command("restore", "--yes");
    assert_eq!(running.read(&worker).await, "first old-worker");
    running.command("restore", &format!("--backup {} --yes", oldest_backup(&running)));
    assert_eq!(running.read(&worker).await, "first");
    running.write(&worker, "upgraded").await;
    running.command("move", &format!("--to {}", server.name()));
    let former = worker.must(&format!("dirname $(grep -rl replaced {VOLUMES})"));
    let former = generation_in(&server.must("rudder volume list"), &former);
    restored.command("choose", &format!("{former} --yes"));
    let have_their_data = async |when: &str| {
        let found = tokio::join!(
            running.read_after_restart(&server),
            moved.read_after_restart(&server),
            restored.read_after_restart(&worker),
        );
        assert_eq!(<[String; 3]>::from(found), ["first upgraded", "first moved", "first replaced"], "{when}");
    };

    roll_back(&server, &format!("--to {before_upgrade} {flags}")).await;
    have_their_data("after a rollback to before the upgrade").await;

    for (program, when) in [(&previous, "after the way back"), (&next, "after the second upgrade")] {
        copies_have_ended(&server).await;
        let order = if program == &previous { [&worker, &server] } else { [&server, &worker] };
        for machine in order {
            install(machine, program).await;
        }
        have_their_data(when).await;
        running.command("backup", "");
        running.write(&server, "undone").await;
        running.command("restore", &format!("--yes {flags}"));
        assert_eq!(running.read(&server).await, "first upgraded", "{when}");
    }

    roll_back(&server, &format!("--to {before_move} {flags}")).await;
    a_move_without_a_seal_needs_a_choice(&moved, &server).await;
    have_their_data("after a rollback to before the old release's move").await;
    assert_eq!(deleted.read_after_restart(&worker).await, "first uncopied");
    copies_have_ended(&server).await;
}

/// Runs the previous release. Also returns a revision from before its move, restore and deletion.
async fn prepare(server: &Machine, worker: &Machine, flags: &str) -> (Databases, i64) {
    server.set_program(program(PREVIOUS_VARIABLE));
    worker.set_program(program(PREVIOUS_VARIABLE));
    server.must(&format!("mkdir {SHARED}/backups"));
    server.start(&format!("{flags} --backup-volumes-interval 0")).await;
    worker.join_worker(server, "").await;
    let client = server.client();
    cordon(&client, server, true).await;
    let create = async |name: &str| {
        let database = Database::create(server, name).await;
        database.write(worker, "first").await;
        database.command("backup", "");
        database
    };
    let (running, moved, restored, deleted) =
        tokio::join!(create("running"), create("moved"), create("restored"), create("deleted"));
    cordon(&client, server, false).await;
    let revision = backed_up(server, &client, flags, 1).await;

    moved.command("move", &format!("--to {}", server.name()));
    moved.write(server, "moved").await;
    restored.write(worker, "replaced").await;
    restored.command("restore", &format!("--yes {flags}"));
    restored.write(worker, "restored").await;
    deleted.write(worker, "uncopied").await;
    deleted.delete().await;
    copies_have_ended(server).await;
    (Databases { running, moved, restored, deleted }, revision)
}

/// Nothing on the disks links the two directories of such a move, so the claim must not get either by itself.
async fn a_move_without_a_seal_needs_a_choice(moved: &Database, server: &Machine) {
    let on_server = format!(" on node {} (last write", server.name());
    let id = eventually("the claim waits, and the list names its data", async || {
        Some(moved.row().split_once(&on_server)?.0.rsplit(' ').next()?.to_owned())
    })
    .await;
    moved.command("choose", &format!("{id} --yes"));
}

async fn install(machine: &Machine, program: &Path) {
    machine.set_program(program);
    machine.restart().await;
}
