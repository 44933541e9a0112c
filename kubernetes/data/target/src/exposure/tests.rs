use std::{path::PathBuf, sync::Arc};

use parking_lot::Mutex;
use tempfile::TempDir;

use super::*;
use crate::testing::{SHARE, add_series, bucket, s3_mock, server_flags, upload};

/// A server whose settings name a bucket and a share.
struct Server {
    root: TempDir,
    data_dir: DataDir,
    flags: String,
    s3: Arc<Mutex<s3_mock::State>>,
}

impl Server {
    async fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let (bucket, s3) = bucket(root.path()).await;
        let flags = format!("{bucket} --backup-dir={}", root.path().join(SHARE).display());
        fs::create_dir(root.path().join("data")).unwrap();
        Self { data_dir: DataDir::at(&root.path().join("data")), root, flags, s3 }
    }

    fn add_series(&self, cluster: &str, passphrase: Option<&str>) -> PathBuf {
        let series = add_series(&self.root.path().join(SHARE), cluster, passphrase);
        upload(&series, &self.s3);
        series
    }

    /// For the bucket and the share. The error says whether it is a refusal.
    async fn verdicts(&self, more_flags: &str) -> Vec<Result<Verdict, bool>> {
        let policy = Policy::new(&server_flags(&format!("{} {more_flags}", self.flags)), &self.data_dir);
        let mut verdicts = Vec::new();
        for place in policy.places() {
            verdicts.push(policy.check(&place, Some("ours")).await.map_err(|error| error.is::<Refused>()));
        }
        verdicts
    }

    async fn check_settings(&self, is_new: bool) -> Result<Vec<String>, Refused> {
        let flags = server_flags(&self.flags);
        let data_dir = self.data_dir.clone();
        spawn_blocking(move || crate::exposure_check::check(&flags, &data_dir, is_new)).await.unwrap()
    }
}

#[tokio::test]
async fn only_the_clusters_own_unsealed_keys_let_a_place_do_without_a_passphrase() {
    let kinds = [("ours", None), ("ours", Some("sesame")), ("other", None), ("other", Some("sesame"))];
    for subset in 0..1 << kinds.len() {
        let server = Server::new().await;
        for (_, (cluster, passphrase)) in kinds.iter().enumerate().filter(|(bit, _)| subset >> bit & 1 == 1) {
            server.add_series(cluster, *passphrase);
        }
        for flag in ["--backup-passphrase-file=/passphrase", "--backup-without-passphrase"] {
            assert_eq!(server.verdicts(flag).await, [Ok(Verdict::Allowed); 2]);
        }
        assert_eq!(server.s3.lock().requests, 0);
        let expected = if subset & 1 == 1 { Ok(Verdict::AlreadyExposed) } else { Err(true) };
        assert_eq!(server.verdicts("").await, [expected; 2], "{subset:04b}");
    }
}

#[tokio::test]
async fn a_place_that_cannot_be_read_is_neither_new_nor_old() {
    let server = Server::new().await;
    let series = server.add_series("ours", None);
    server.s3.lock().errors = vec![(403, "AccessDenied")];
    fs::write(series.join(INFO_FILE), "{").unwrap();
    assert_eq!(server.verdicts("").await, [Err(false); 2]);
}

#[tokio::test]
async fn the_archived_keys_of_the_servers_own_series_count() {
    let server = Server::new().await;
    let series = server.add_series("ours", None);
    let all = server.s3.lock().objects.keys().cloned().collect();
    server.s3.lock().archived = all;
    assert_eq!(server.verdicts("").await[0], Err(true));
    std::os::unix::fs::symlink(series, server.data_dir.backup_link()).unwrap();
    assert_eq!(server.verdicts("").await[0], Ok(Verdict::AlreadyExposed));
}

#[tokio::test]
async fn settings_are_refused_only_when_the_verdict_is_certain() {
    let server = Server::new().await;
    let refusal = server.check_settings(true).await.unwrap_err().to_string();
    assert!(refusal.starts_with("s3://bucket/prefix needs a passphrase"), "{refusal}");
    // A server that joins does not know its cluster yet.
    assert!(server.check_settings(false).await.unwrap()[0].contains("may need a passphrase"));
    assert_eq!(server.s3.lock().requests, 0);

    let own = add_series(&server.data_dir.backups(), "ours", None);
    std::os::unix::fs::symlink(own, server.data_dir.backup_link()).unwrap();
    server.check_settings(false).await.unwrap_err();
    server.add_series("ours", None);
    server.s3.lock().errors = vec![(403, "AccessDenied")];
    let warnings = server.check_settings(false).await.unwrap();
    assert!(warnings[0].contains("AccessDenied"), "{warnings:?}");
    assert!(warnings[1].starts_with("whoever can read"), "{warnings:?}");
}

#[test]
fn an_ordinary_directory_keeps_modes_and_no_trace_of_the_test() {
    let dir = tempfile::tempdir().unwrap();
    assert!(permissions::keeps_modes(dir.path()).unwrap());
    assert!(permissions::take_effect(&dir.path().join("not/yet"), Path::new("/proc")).unwrap());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}
