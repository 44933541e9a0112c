//! Passwords, expiry, metrics, and what the commands read.

use std::{os::unix::fs::PermissionsExt as _, time::SystemTime};

use cluster_config::options::DataOptions;
use prometheus::core::Collector as _;
use target::source::SourceOptions;

use super::*;
use crate::{copies::Copies, expiry, metrics::Metrics};

pub(super) fn copies(flags: &StorageOptions) -> Copies {
    let command = DataOptions::augment_args(clap::Command::new("")).mut_args(|flag| flag.env(None));
    let data = DataOptions::from_arg_matches(&command.get_matches_from([""])).unwrap();
    Copies::open(&SourceOptions { data, from: Vec::new(), from_server: None, storage: flags.clone() }).unwrap()
}

async fn follow_password(running: &Running) -> usize {
    let server = &running.server;
    server.repositories.follow_password(server.cluster().await.unwrap()).await.unwrap().len()
}

#[tokio::test]
async fn repositories_follow_the_passphrase_and_the_plain_password_goes() {
    let cluster = Cluster::new().await;
    let directory = cluster.directory("backups");
    let password = cluster.path("backups/volumes/password");
    let start = |name, passphrase| cluster.start(name, 2, &[directory.clone(), cluster.passphrase(passphrase)]);
    let plain = cluster.start("one", 2, std::slice::from_ref(&directory));
    let snapshot = plain.back_up("text").await.to_string();
    let cached = cluster.path("one/volume-keys/pvc-1.json");
    assert_eq!(cached.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    let unreadable = cluster.start(
        "one",
        2,
        &[directory.clone(), format!("--backup-passphrase-file={}", cluster.path("none").display())],
    );
    assert_eq!(follow_password(&unreadable).await, 1);
    assert!(password.exists());
    let behind = start("two", "sesame");
    assert_eq!(follow_password(&behind).await, 0);
    assert!(!password.exists());
    // The corrected file is used without a restart.
    std::fs::write(cluster.path("none"), "sesame").unwrap();
    assert_eq!(follow_password(&unreadable).await, 0);
    assert!(format!("{:#}", copies(&plain.flags).of(VOLUME).await.unwrap_err()).contains("it is sealed"));

    // The server that has no passphrase yet makes a new password. No repository may be left with that alone.
    assert_eq!(follow_password(&plain).await, 0);
    assert!(password.exists());
    assert_eq!(follow_password(&behind).await, 0);
    assert!(!password.exists());
    assert_eq!(copies(&behind.flags).of(VOLUME).await.unwrap()[0].snapshot, snapshot);

    let changed = start("one", "barley");
    assert_eq!(follow_password(&changed).await, 0);
    // The new passphrase may be a mistake, so the former one fits until no server has it.
    assert_eq!(follow_password(&behind).await, 0);
    for server in [&changed, &behind] {
        assert_eq!(copies(&server.flags).of(VOLUME).await.unwrap()[0].snapshot, snapshot);
    }
    assert_eq!(follow_password(&start("two", "barley")).await, 0);
    assert_eq!(follow_password(&changed).await, 0);
    assert_eq!(fs::read_dir(cluster.path("backups/volumes/pvc-1/keys")).unwrap().count(), 1);
    assert!(start("new", "sesame").repository_id().await.unwrap_err().contains("wrong passphrase"));
    assert!(copies(&changed.flags).of("pvc-2").await.unwrap().is_empty());
}

#[tokio::test]
async fn old_copies_expire_and_so_do_those_of_the_clusters_own_deleted_volumes() {
    let cluster = Cluster::new().await;
    let one = cluster.start("one", 1, &[cluster.directory("backups")]);
    let file = |name: &str| cluster.path("backups/volumes").join(name);
    let age = |name: &str, days: u64| {
        fs::File::open(file(name))
            .unwrap()
            .set_modified(SystemTime::now() - Duration::from_secs(days * 86_400))
            .unwrap();
    };
    let expire = async || {
        expiry::run(&one.server, 1).await.unwrap().iter().map(|error| format!("{error:#}")).collect::<Vec<_>>()
    };
    let mut snapshots = Vec::new();
    for days in [9, 8, 7, 6] {
        snapshots.push(one.back_up(&days.to_string()).await.to_string());
        age(&format!("pvc-1/snapshots/{}", snapshots.last().unwrap()), days);
    }
    age("pvc-1/config", 9);
    fs::create_dir(file("pvc-foreign")).unwrap();
    fs::write(file("pvc-foreign/cluster"), "another").unwrap();
    fs::write(file("pvc-foreign/deleted"), "99").unwrap();
    fs::write(file("pvc-1/deleted"), "99").unwrap();
    let pinned = Some(snapshots[0].clone());
    one.change(|volume| volume.begin(transfer(volume, "a", pinned.as_deref()))).await;
    assert_eq!(expire().await, [""; 0]);
    snapshots.remove(1);
    let left: Vec<String> =
        copies(&one.flags).of(VOLUME).await.unwrap().into_iter().map(|copy| copy.snapshot).collect();
    assert_eq!(left, snapshots);

    cluster.api.delete("persistentvolumes", VOLUME);
    for count in ["0\n", "1\n"] {
        assert_eq!(expire().await, [""; 0]);
        assert_eq!(fs::read_to_string(file("pvc-1/deleted")).unwrap(), count);
        age("pvc-1/deleted", 2);
    }
    cluster.api.set_down(true);
    assert_eq!(expire().await.len(), 1);
    assert!(file("pvc-1/config").exists());
    cluster.api.set_down(false);
    assert_eq!(expire().await, [""; 0]);
    assert!(!file("pvc-1").exists() && !cluster.path("one/volume-keys/pvc-1.json").exists());
    assert!(file("pvc-foreign/cluster").exists());
}

#[tokio::test]
async fn verify_finds_a_damaged_pack_and_an_old_copy_is_overdue() {
    let cluster = Cluster::new().await;
    let (flags, s3) = targets::bucket(&cluster).await;
    let one = cluster.start("one", 1, &flags);
    one.back_up("text").await;
    assert_eq!(copies(&one.flags).inspect(true).await.unwrap().len(), 0);
    for (_, (bytes, _)) in s3.lock().objects.iter_mut().filter(|(name, _)| name.contains("/data/")) {
        *bytes = vec![0; bytes.len()].into();
    }
    assert_eq!(copies(&one.flags).inspect(false).await.unwrap().len(), 0);
    let problems = copies(&one.flags).inspect(true).await.unwrap();
    assert_eq!(problems[0].volume, VOLUME);
    assert!(problems[0].damage.is_some(), "{problems:?}");

    let metrics = || {
        let mut families = Metrics::new(&one.server).unwrap().collect();
        families.retain(|family| !family.get_metric().is_empty());
        api_client::metrics::encode(families)
    };
    one.state().await;
    assert!(metrics().contains("rudder_volume_backup_interval_seconds 3600") && !metrics().contains("overdue"));
    one.change(|volume| volume.backups.last.as_mut().unwrap().time -= 3 * 3600).await;
    assert!(metrics().contains("rudder_volume_backup_overdue{claim=\"default/of-pvc-1\"} 1"));
    one.change(|volume| volume.backups.is_excluded = true).await;
    let metrics = metrics();
    let about_claim: Vec<&str> = metrics.lines().filter(|line| line.contains("of-pvc-1")).collect();
    assert!(matches!(about_claim[..], [line] if line.starts_with("rudder_volume_info{")), "{about_claim:?}");
}

#[tokio::test]
async fn a_separate_copy_is_reported_until_the_next_common_one() {
    let cluster = Cluster::new().await;
    let one = cluster.start("one", 1, &[cluster.directory("target")]);
    for (is_separate, is_too_large) in [(true, false), (false, true), (false, false)] {
        let task = one.task().await.unwrap();
        one.change(|volume| volume.backups.is_set_too_large = is_too_large).await;
        let snapshot = "0".repeat(64);
        let consistency = Consistency::Frozen;
        one.report(
            "a",
            &task,
            Outcome::BackedUp(BackedUp { snapshot, time: 0, bytes: 0, consistency, is_separate, doubt: None }),
        )
        .await;
        one.state().await;
        let mut families = Metrics::new(&one.server).unwrap().collect();
        families.retain(|family| !family.get_metric().is_empty());
        let sample = "rudder_volume_backup_separate{claim=\"default/of-pvc-1\"} 1";
        assert_eq!(api_client::metrics::encode(families).contains(sample), is_separate || is_too_large);
    }
}

#[tokio::test]
async fn after_an_overrun_the_next_backup_is_rehearsed() {
    let cluster = Cluster::new().await;
    let one = cluster.start("one", 1, &[cluster.directory("target")]);
    for (rehearses, doubt) in [(false, Some("too slow".to_owned())), (true, None), (false, None)] {
        let task = one.task().await.unwrap();
        assert_eq!(task.rehearses, rehearses);
        let snapshot = "0".repeat(64);
        let consistency = Consistency::Hooks;
        one.report(
            "a",
            &task,
            Outcome::BackedUp(BackedUp { snapshot, time: 0, bytes: 0, consistency, is_separate: false, doubt }),
        )
        .await;
    }
}

#[tokio::test]
async fn what_a_failed_backup_has_uploaded_is_removed() {
    let cluster = Cluster::new().await;
    let one = cluster.start("one", 1, &[cluster.directory("target")]);
    let files = RepositoryFiles::new(&one.server.repositories.target, VOLUME);
    let path = |kind, id| cluster.path("target/volumes").join(files.name(kind, id));
    let stays = async |content: &[u8], kind: Failure| {
        let task = one.task().await.unwrap();
        assert_eq!(one.put("a", &task, FileKind::Pack, content).await, 200);
        one.report("a", &task, Outcome::Failed { error: "it has failed".into(), kind }).await;
        path(FileKind::Pack, Id::of(content)).exists()
    };
    let full = Failure::TargetFull;
    assert!(stays(b"old", Failure::Other).await);
    assert!(!stays(b"old", full).await);
    one.back_up("text").await;
    assert!(stays(b"old", full).await);

    let packs = files.listed(FileKind::Pack).await.unwrap();
    for file in packs.iter().map(|(id, _)| path(FileKind::Pack, *id)).chain([path(FileKind::Config, Id::default())]) {
        fs::File::open(file).unwrap().set_modified(SystemTime::now() - Duration::from_secs(2 * 86_400)).unwrap();
    }
    assert!(stays(b"new", full).await);
    assert!(expiry::run(&one.server, 7).await.unwrap().is_empty());
    assert_eq!([b"old", b"new"].map(|content| path(FileKind::Pack, Id::of(content)).exists()), [false, true]);
    assert_eq!(copies(&one.flags).inspect(true).await.unwrap().len(), 0);
}
