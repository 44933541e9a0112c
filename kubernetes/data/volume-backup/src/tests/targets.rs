//! Targets that are missing, emptied, unmounted or not shared.

use parking_lot::Mutex;
use target::testing::s3_mock;
use tokio::net::TcpListener;

use super::*;
use crate::expiry;

/// Starts an S3 server, and returns the flags that make it the target.
pub(super) async fn bucket(cluster: &Cluster) -> (Vec<String>, Arc<Mutex<s3_mock::State>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    fs::write(cluster.path("credentials"), "aws_access_key_id=a\naws_secret_access_key=b").unwrap();
    let flags = vec![
        "--backup-s3=s3://bucket/prefix".to_owned(),
        "--backup-without-passphrase".to_owned(),
        format!("--backup-s3-endpoint=http://{}", listener.local_addr().unwrap()),
        format!("--backup-s3-credentials-file={}", cluster.path("credentials").display()),
    ];
    (flags, s3_mock::serve(listener))
}

#[tokio::test]
async fn a_failing_bucket_keeps_its_repository_and_an_emptied_one_gets_a_new_one() {
    let cluster = Cluster::new().await;
    let (flags, s3) = bucket(&cluster).await;
    let one = cluster.start("one", 3, &flags);
    let first = one.repository_id().await.unwrap();
    assert!(s3.lock().objects.contains_key("prefix/volumes/pvc-1/config"));
    for error in [(403, "AccessDenied"), (404, "NoSuchBucket")] {
        s3.lock().errors = vec![error];
        assert!(one.repository_id().await.unwrap_err().contains(error.1));
    }
    let task = one.task().await.unwrap();
    assert_eq!(task.repository.as_ref().unwrap().id, first);

    s3.lock().objects.clear();
    assert_eq!(one.put("a", &task, FileKind::Pack, b"orphan").await, 200);
    assert_eq!(one.put("a", &task, FileKind::Snapshot, b"orphan").await, 412);
    one.back_up("text").await;
    assert_ne!(one.state().await.backups.repository.unwrap(), first);

    let config = s3.lock().objects.remove("prefix/volumes/pvc-1/config").unwrap();
    let count = s3.lock().objects.len();
    assert!(one.repository_id().await.unwrap_err().contains("it has lost its file `config`"));
    assert_eq!(s3.lock().objects.len(), count);
    s3.lock().objects.insert("prefix/volumes/pvc-1/config".into(), config);
    one.repository_id().await.unwrap();
}

#[tokio::test]
async fn a_conflict_in_the_bucket_does_not_count_as_stored() {
    let cluster = Cluster::new().await;
    let (flags, s3) = bucket(&cluster).await;
    let one = cluster.start("one", 1, &flags);
    let task = one.task().await.unwrap();
    let name = format!("prefix/volumes/pvc-1/{}", FileKind::Pack.path(Id::of(b"text")));
    s3.lock().errors = vec![(409, "OperationAborted")];
    for expected in [(503, false), (200, true), (200, true)] {
        let code = one.put("a", &task, FileKind::Pack, b"text").await;
        assert_eq!((code, s3.lock().objects.contains_key(&name)), expected);
    }
}

#[tokio::test]
async fn nothing_is_written_below_a_disk_that_is_not_mounted() {
    let cluster = Cluster::new().await;
    let flags = [cluster.directory("backups")];
    let one = cluster.start("one", 1, &flags);
    let task = one.task().await.unwrap();
    fs::rename(cluster.path("backups"), cluster.path("disk")).unwrap();
    cluster.directory("backups");
    assert_eq!(one.put("a", &task, FileKind::Pack, b"text").await, 503);

    let restarted = cluster.start("one", 1, &flags);
    let cure = format!("`mkdir -m 700 {}`", cluster.path("backups/volumes").display());
    assert!(restarted.repository_id().await.unwrap_err().contains(&cure));
    assert!(expiry::run(&restarted.server, 1).await.is_err());
    assert_eq!(fs::read_dir(cluster.path("backups")).unwrap().count(), 0);
    fs::create_dir(cluster.path("backups/volumes")).unwrap();
    restarted.repository_id().await.unwrap();

    fs::remove_dir_all(cluster.path("backups/volumes")).unwrap();
    restarted.repository_id().await.unwrap();
}

#[tokio::test]
async fn a_server_with_another_target_refuses_until_the_cure_is_run() {
    let cluster = Cluster::new().await;
    let one = cluster.start("one", 2, &[cluster.directory("first")]);
    let two = cluster.start("two", 2, &[cluster.directory("second")]);
    let task = one.task().await.unwrap();
    assert_eq!(two.put("a", &task, FileKind::Pack, b"text").await, 412);
    assert!(two.repository_id().await.unwrap_err().contains("`kubectl annotate pv pvc-1 rudder.io/backups-`"));
    assert_eq!(fs::read_dir(cluster.path("second")).unwrap().count(), 0);

    cluster.api.merge("persistentvolumes", VOLUME, json!({"metadata": {"annotations": {"rudder.io/backups": null}}}));
    let second = two.repository_id().await.unwrap();
    assert!(one.repository_id().await.unwrap_err().contains("give all servers the same"));
    assert_eq!(cluster.start("one", 2, &[cluster.directory("second")]).repository_id().await.unwrap(), second);
}

#[tokio::test]
async fn without_a_target_only_a_move_has_a_repository() {
    let cluster = Cluster::new().await;
    let one = cluster.start("one", 1, &[]);
    assert!(one.repository_id().await.unwrap_err().contains("--backup-s3 or --backup-dir"));
    one.change(|volume| volume.begin(transfer(volume, "c", None))).await;
    assert_eq!(one.poll("a", Vec::new()).await.len(), 1);
    expiry::remove_temporary(&one.server).await.unwrap();
    assert!(cluster.path("one/backups/moves/pvc-1/config").exists());
    one.change(|volume| volume.abandon("cancelled".into())).await;
    expiry::remove_temporary(&one.server).await.unwrap();
    assert_eq!(fs::read_dir(cluster.path("one/backups/moves")).unwrap().count(), 0);
    assert_eq!(one.state().await.backups.repository, None);
}

#[tokio::test]
async fn several_servers_without_a_target_refuse_the_first_copy_of_a_move() {
    let cluster = Cluster::new().await;
    let one = cluster.start("one", 2, &[]);
    one.change(|volume| volume.begin(transfer(volume, "c", None))).await;
    let mut changes = one.server.volumes.subscribe();
    assert!(one.poll("a", vec![Default::default()]).await.is_empty());
    let error = loop {
        if let Some(error) = one.server.cached(VOLUME).unwrap().transfer.unwrap().error {
            break error;
        }
        changes.recv().await;
    };
    assert!(error.contains("give all the same --backup-s3"), "{error}");
}

#[tokio::test]
async fn a_volumes_own_directory_never_becomes_its_repository() {
    let cluster = Cluster::new().await;
    let one = cluster.start("one", 1, &[cluster.directory("disk")]);
    let directory = cluster.path("disk/volumes/pvc-1");
    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("ibdata1"), "rows").unwrap();
    assert!(one.repository_id().await.unwrap_err().contains("it is no repository"));

    fs::remove_file(directory.join("ibdata1")).unwrap();
    std::os::unix::fs::symlink(cluster.path("disk"), cluster.path("link")).unwrap();
    let path = cluster.path("link/volumes/pvc-1");
    let metadata = json!({"annotations": {"rudder.io/provisioned-path": path}});
    cluster.api.merge("persistentvolumes", VOLUME, json!({"metadata": metadata, "spec": {"local": {"path": path}}}));
    assert!(one.repository_id().await.unwrap_err().contains("has the volumes themselves"));
    assert_eq!(fs::read_dir(directory).unwrap().count(), 0);
}

#[tokio::test]
async fn a_bucket_without_conditional_writes_gets_a_pack_once_with_a_signed_checksum() {
    let cluster = Cluster::new().await;
    let (flags, s3) = bucket(&cluster).await;
    let one = cluster.start("one", 1, &flags);
    let task = one.task().await.unwrap();
    s3.lock().refuses_conditions = true;
    s3.lock().requests = 0;
    assert_eq!(one.put("a", &task, FileKind::Pack, b"abc").await, 200);
    let s3 = s3.lock();
    assert_eq!(s3.requests, 1);
    assert_eq!(s3.headers["content-md5"], "kAFQmDzST7DWlj99KOF/cg==");
    assert!(s3.headers["authorization"].to_str().unwrap().contains("content-md5"));
}

#[tokio::test]
async fn a_possible_clone_makes_no_copy_on_request() {
    let cluster = Cluster::new().await;
    let (flags, s3) = bucket(&cluster).await;
    let paused = cluster.start_with(&Lineage::default(), "one", 1, Options { is_paused: true, ..options(&flags) });
    assert!(paused.repository_id().await.unwrap_err().contains("rudder adopt"));
    assert!(s3.lock().objects.is_empty());
}
