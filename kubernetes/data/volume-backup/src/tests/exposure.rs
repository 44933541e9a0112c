//! Targets that must not get a password file, and one that hides which files are missing.

use target::testing::{SHARE, add_series, bucket, upload};

use super::*;

fn words(flags: &str) -> Vec<String> {
    flags.split(' ').map(str::to_owned).collect()
}

#[tokio::test]
async fn a_bucket_gets_a_password_file_only_if_it_has_the_clusters_unsealed_keys() {
    let cluster = Cluster::new().await;
    let (flags, s3) = bucket(cluster.dir.path()).await;
    let one = cluster.start("one", 1, &words(&flags));
    assert!(one.repository_id().await.unwrap_err().contains("needs a passphrase"));
    assert!(s3.lock().objects.keys().all(|name| name.ends_with("/cluster")));

    upload(&add_series(&cluster.path("series"), one.server.cluster().await.unwrap(), None), &s3);
    one.repository_id().await.unwrap();
    assert!(s3.lock().objects.contains_key("prefix/volumes/password"));
}

#[tokio::test]
async fn repositories_on_a_share_stay_sealed_when_the_passphrase_is_dropped() {
    let cluster = Cluster::new().await;
    let share = cluster.directory(SHARE);
    cluster.start("one", 1, &[share.clone(), cluster.passphrase("sesame")]).repository_id().await.unwrap();
    let server = cluster.start("one", 1, &[share]).server;
    let failures = server.repositories.follow_password(server.cluster().await.unwrap()).await.unwrap();
    assert!(format!("{failures:?}").contains("needs a passphrase"), "{failures:?}");
    assert!(!cluster.path(SHARE).join("volumes/password").exists());
}

#[tokio::test]
async fn a_new_volume_is_backed_up_to_a_bucket_that_denies_missing_keys() {
    let cluster = Cluster::new().await;
    let (flags, s3) = targets::bucket(&cluster).await;
    s3.lock().denies_missing_keys = true;
    cluster.start("one", 1, &flags).back_up("text").await;
}
