//! A restore beside an only server that shares its backup directory.

use testkit::{Lab, lan::SHARED, until};

use super::backed_up;

const REPLACED: &str = "this cluster was replaced by a restore on";

pub async fn only_a_replacement_stops_the_former_server(lab: Lab) {
    let [old, new] = lab.machines();
    old.must(&format!("mkdir {SHARED}/backups"));
    let target = format!("--backup-dir {SHARED}/backups");
    let flags = format!("{target} --backup-s3-interval 1s");
    old.start(&flags).await;
    backed_up(&old, &old.client(), &target, 1).await;
    old.stop().await;
    let printed = old.must(&format!("rudder restore {target} --dry-run"));
    assert!(printed.contains("REPLACES the cluster of this machine"), "{printed}");

    assert!(new.must(&format!("rudder restore {target}")).contains("is a TRIAL"));
    old.start(&flags).await;

    // A running server stops, and stays out without the target.
    assert!(new.must(&format!("rudder restore {target} --replace --force")).contains("REPLACES the original"));
    until("the former server stops", async || !old.is_running()).await;
    assert!(old.log().contains(REPLACED), "{}", old.log());
    old.refused("timeout 100 rudder", REPLACED);
    new.start(&flags).await;
    new.stop().await;

    // A damaged statement is named.
    old.must(&format!("for file in {SHARED}/backups/volumes/replaced-*; do : >$file; done"));
    old.refused(&format!("rudder restore {target} --replace --from-server {}", old.name()), "is damaged; delete it");
    old.must(&format!("rm {SHARED}/backups/volumes/replaced-*"));

    // The cure for a replacement that is given up. The other server learns of it at its start.
    old.must(&format!("rudder restore {target} --replace --from-server {}", old.name()));
    new.refused(&format!("timeout 100 rudder {target}"), REPLACED);
    old.start(&flags).await;

    // A trial becomes the replacement while it runs.
    old.refused(&format!("rudder backup promote {target}"), "no trial");
    backed_up(&old, &old.client(), &target, 1).await;
    old.stop().await;
    assert!(new.must(&format!("rudder restore {target} --from-server {}", old.name())).contains("is a TRIAL"));
    new.start(&flags).await;
    new.must(&format!("rudder backup promote {target}"));
    old.refused(&format!("timeout 100 rudder {target}"), REPLACED);
    assert!(new.is_running());
}
