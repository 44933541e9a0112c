use std::{path::PathBuf, sync::Arc};

use host::files;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::*;
use crate::{
    keys::Keys,
    s3::tests::{s3_mock, server_flags},
};

/// In the unit tests, a directory of this name stands for a mount whose permissions do not take effect.
pub const SHARE: &str = "smb-share";

pub fn is_share(dir: &Path) -> bool {
    dir.iter().any(|name| name == SHARE)
}

/// Starts an S3 server, and returns the flags that make it the target.
pub async fn bucket(root: &Path) -> (String, Arc<Mutex<s3_mock::State>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let credentials = root.join("credentials");
    fs::write(&credentials, "aws_access_key_id=a\naws_secret_access_key=b").unwrap();
    let flags = format!(
        "--backup-s3=s3://bucket/prefix --backup-s3-endpoint=http://{} --backup-s3-credentials-file={}",
        listener.local_addr().unwrap(),
        credentials.display()
    );
    (flags, s3_mock::serve(listener))
}

/// Writes a series with keys into `dir`, as any release does, and returns it.
pub fn add_series(dir: &Path, cluster: &str, passphrase: Option<&str>) -> PathBuf {
    let pki = tempfile::tempdir().unwrap();
    for name in ["ca.crt", "ca.key", "sa.key"] {
        files::write(&pki.path().join(name), name, 0o600).unwrap();
    }
    let series = dir.join(series::new_name("a"));
    Info::new(cluster.into(), "a".into()).write(&series).unwrap();
    Keys::read_pki(pki.path()).unwrap().save(&series, passphrase).unwrap();
    series
}

pub fn upload(series: &Path, s3: &Mutex<s3_mock::State>) {
    for file in series::entries(series).unwrap() {
        let name = format!("prefix/{}/{}", series::name(series), series::name(&file));
        s3.lock().objects.insert(name, (fs::read(file).unwrap().into(), schema::time::now()));
    }
}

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
