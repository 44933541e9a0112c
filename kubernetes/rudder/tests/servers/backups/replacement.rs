//! A restore beside an only server that shares its backup directory or bucket.

use api_client::resource::NAMESPACES;
use schema::ObjectExt as _;
use testkit::{Lab, lan::SHARED, until};
use tokio::net::TcpListener;

use super::{backed_up, passphrase, s3_mock};

const GROWS: &str = "the cluster still runs on a server that adds to";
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

    assert!(new.must(&format!("rudder restore {target}")).contains("is a TEST RESTORE"));
    old.start(&flags).await;

    // A rehearsal on a separate network sees the original only by its backups.
    new.must(&format!("ip route add unreachable {}", old.address()));
    new.refused(&format!("rudder restore {target} --replace"), GROWS);
    new.must(&format!("ip route delete unreachable {}; test ! -e {SHARED}/backups/volumes/replaced-*", old.address()));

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
    old.refused(&format!("rudder backup promote {target}"), "not a test restore");
    backed_up(&old, &old.client(), &target, 1).await;
    old.stop().await;
    assert!(new.must(&format!("rudder restore {target} --from-server {}", old.name())).contains("is a TEST RESTORE"));
    new.start(&flags).await;
    new.refused(&format!("rudder backup promote {target}-typo"), "has no backups of this cluster");
    new.must(&format!("test ! -e {SHARED}/backups-typo"));
    old.start(&flags).await;
    new.refused(&format!("rudder backup promote {target}"), GROWS);
    old.stop().await;
    new.must(&format!("rudder backup promote {target}"));
    old.refused(&format!("timeout 100 rudder {target}"), REPLACED);
    assert!(new.is_running());

    // The cure that the former server names stops the promoted trial.
    old.must(&format!("rudder restore {target} --replace --force --from-server {}", old.name()));
    until("the promoted trial stops", async || !new.is_running()).await;
    assert!(new.log().contains(REPLACED), "{}", new.log());
}

pub async fn a_hung_directory_hides_no_replacement_in_the_bucket(lab: Lab) {
    let [old, new] = lab.machines();
    let bucket = s3_mock::serve(TcpListener::bind("10.88.0.254:8333").await.unwrap());
    old.must(&format!("printf 'aws_access_key_id = a\\naws_secret_access_key = b\\n' >{SHARED}/credentials"));
    let endpoint = "--backup-s3-endpoint http://10.88.0.254:8333";
    let s3 = format!("--backup-s3 s3://bucket/site {endpoint} --backup-s3-credentials-file {SHARED}/credentials");
    let flags = format!("{s3} --backup-s3-interval 1s");
    passphrase::a_new_cluster_needs_one(&old, &flags);
    // The later starts do without this flag, as after an upgrade from a release that needed none.
    old.start(&format!("{flags} --backup-without-passphrase")).await;
    backed_up(&new, &old.client(), &s3, 1).await;
    let system = old.client().get(&NAMESPACES, "", "kube-system").await.unwrap();
    old.stop().await;

    // Nothing writes to the FIFO, so opening it hangs.
    old.must(&format!("cd /var/lib/rudder/backups; mkdir -p volumes; mkfifo volumes/replaced-{}", system.uid()));
    old.start(&flags).await;
    backed_up(&new, &old.client(), &s3, 1).await;
    new.must(&format!("ip route add unreachable {}", old.address()));
    new.refused(&format!("rudder restore {flags} --replace"), GROWS);
    new.must(&format!("rudder restore {s3} --replace --force"));
    until("the former server stops", async || !old.is_running()).await;
    assert!(old.log().contains(REPLACED), "{}", old.log());

    // Only a server of the cluster can replace it while the bucket is away.
    new.start(&flags).await;
    backed_up(&new, &new.client(), "--from /var/lib/rudder/backups", 1).await;
    new.stop().await;
    let away = s3.replace(":8333", ":8334");
    let restore = format!("rudder restore {away} --replace --force --from {SHARED}/copy");
    new.must(&format!("cp -r /var/lib/rudder/backups {SHARED}/copy"));
    old.refused(&restore, "the replacement needs s3://bucket/site");
    let printed = new.must(&restore);
    assert!(printed.contains("WARNING: the replacement needs s3://bucket/site"), "{printed}");

    passphrase::an_existing_cluster_is_told_to_add_one(&new, &flags, &bucket).await;

    // Emptied files fail the backups, and do not stop a server that has its store.
    new.must(&format!("cd {SHARED}; : >credentials; : >passphrase"));
    new.start(&format!("{flags} --backup-passphrase-file {SHARED}/passphrase")).await;
    assert!(new.log().contains("backups fail until this is corrected: --backup-passphrase-file"), "{}", new.log());

    // Nor do files that hang, as a pipe without a writer does.
    new.stop().await;
    new.must(&format!("cd {SHARED}; rm credentials passphrase; mkfifo credentials passphrase"));
    new.start(&format!("{flags} --backup-passphrase-file {SHARED}/passphrase")).await;
    assert!(new.log().contains("the file does not answer"), "{}", new.log());
}
