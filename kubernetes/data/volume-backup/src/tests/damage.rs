//! The daily read-back.

use prometheus::core::Collector as _;

use super::*;
use crate::{metrics::Metrics, read_back, retention::DAY};

/// Returns the metrics afterwards.
async fn read_on(running: &Running, day: i64) -> String {
    running.state().await;
    let failures = read_back::run(&running.server, day * DAY).await;
    assert!(failures.is_empty(), "{failures:?}");
    running.state().await;
    let mut families = Metrics::new(&running.server).unwrap().collect();
    families.retain(|family| !family.get_metric().is_empty());
    api_client::metrics::encode(families)
}

#[tokio::test]
async fn the_read_back_finds_damage_and_the_next_copy_repairs_it() {
    let cluster = Cluster::new().await;
    let one = cluster.start("one", 1, &[cluster.directory("target")]);
    let files = RepositoryFiles::new(&one.server.repositories.target, VOLUME);
    let repository = Repository::new(&worker(), files.storage(), one.task().await.unwrap().repository.unwrap().key);
    let succeeded = |day: i64| {
        format!("rudder_volume_backup_read_back_timestamp_seconds{{claim=\"default/of-pvc-1\"}} {}", day * DAY)
    };
    let cases =
        [(FileKind::Pack, false), (FileKind::Pack, true), (FileKind::Index, false), (FileKind::Snapshot, false)];
    for (day, (kind, is_deleted)) in (1..).step_by(2).zip(cases) {
        let text: String = (0..500).map(|_| token()).collect();
        let before = files.listed(kind).await.unwrap();
        let first = one.back_up(&text).await;
        assert!(read_on(&one, day).await.contains(&succeeded(day)));

        let mut new = files.listed(kind).await.unwrap();
        new.retain(|(id, _)| before.iter().all(|(old, _)| old != id));
        let path = cluster.path("target/volumes").join(&new.iter().max_by_key(|(_, file)| file.bytes).unwrap().1.name);
        let mut bytes = fs::read(&path).unwrap();
        bytes[50] ^= 1;
        if is_deleted { fs::remove_file(path) } else { fs::write(path, bytes) }.unwrap();
        assert!(!read_on(&one, day).await.contains("damaged"), "it is read twice in a day");
        let metrics = read_on(&one, day + 1).await;
        assert!(metrics.contains(&succeeded(day)) && metrics.contains("rudder_volume_backup_damaged{"), "{kind:?}");
        assert!(one.state().await.backups.is_outdated);
        if kind == FileKind::Pack {
            // The blobs of a pack that was set aside are still found.
            assert_eq!(repository.check_snapshot(first).await.is_err(), is_deleted);
        }

        let second = one.back_up(&text).await;
        let directory = TempDir::new().unwrap();
        assert_eq!(one.state().await.backups.read_back.damage, None);
        repository.restore(second, directory.path(), restic::OnDamage::Fail).await.unwrap();
        assert!(fs::read_to_string(directory.path().join("file")).unwrap() == text);
    }
    fs::remove_dir_all(cluster.path("target/volumes").join(VOLUME)).unwrap();
    assert!(read_on(&one, 99).await.contains("rudder_volume_backup_damaged{"));
}

#[tokio::test]
async fn a_requested_read_back_does_not_wait_for_its_turn() {
    let cluster = Cluster::new().await;
    let one = cluster.start("one", 1, &[cluster.directory("target")]);
    one.back_up("text").await;
    assert!(!read_on(&one, 1).await.contains("damaged"));
    let files = RepositoryFiles::new(&one.server.repositories.target, VOLUME);
    let packs = files.listed(FileKind::Pack).await.unwrap();
    let path = cluster.path("target/volumes").join(&packs[0].1.name);
    let mut bytes = fs::read(&path).unwrap();
    bytes[0] ^= 1;

    // A pack above the size limit makes the pass fail, and the request outlasts that.
    fs::File::create(&path).unwrap().set_len(restic::MAX_FILE_BYTES as u64 + 1).unwrap();
    read_back::request(&one.server.client, VOLUME, None).await.unwrap();
    one.state().await;
    assert_eq!(read_back::run(&one.server, DAY).await.len(), 1);
    assert!(one.state().await.backups.read_back.is_requested);

    fs::write(path, bytes).unwrap();
    assert!(read_on(&one, 2).await.contains("rudder_volume_backup_damaged{"));
    let backups = one.state().await.backups;
    assert!(backups.is_outdated && !backups.read_back.is_requested);
}

#[tokio::test]
async fn damage_that_a_restore_finds_is_shown_until_a_copy_follows_the_read_back() {
    let cluster = Cluster::new().await;
    let one = cluster.start("one", 1, &[cluster.directory("target")]);
    one.back_up("text").await;
    for (outcome, is_damage) in [
        (Outcome::Failed { error: "the disk is full".into(), kind: Failure::Other }, false),
        (Outcome::Failed { error: "any text".into(), kind: Failure::Damage }, true),
        (Outcome::Failed { error: "cannot write `the repository is damaged: `".into(), kind: Failure::Other }, false),
        (Outcome::Fetched { lost: Some("table".into()) }, true),
    ] {
        let restore = |volume: &mut Volume| {
            let home = volume.home.clone();
            volume.begin(transfer(volume, &home.node, Some("snapshot")));
            let request = volume.due(&home.node, 0).unwrap().request;
            assert!(volume.report(&home.node, &request, &outcome, 0));
            volume.abandon("refused".into());
        };
        one.change(restore).await;
        one.back_up("text").await;
        assert_eq!(one.state().await.backups.read_back.is_requested, is_damage);
        assert_eq!(read_on(&one, 1).await.contains("rudder_volume_backup_damaged{"), is_damage);
        one.back_up("text").await;
        assert_eq!(one.state().await.backups.read_back.damage, None);
    }
}
