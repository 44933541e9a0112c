//! What the tests of this crate and of those above it share. Release builds do not have it.

pub mod s3_mock;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::{Args as _, FromArgMatches as _};
use cluster_config::options::backup::{Options, StorageOptions};
use host::files;
use parking_lot::Mutex;
use tokio::net::TcpListener;

use crate::{
    keys::Keys,
    series::{self, Info},
};

/// In the unit tests, a directory of this name stands for a mount whose permissions do not take effect.
pub const SHARE: &str = "smb-share";

pub(crate) fn is_share(dir: &Path) -> bool {
    dir.iter().any(|name| name == SHARE)
}

/// The options with these flags, whatever variables the test was started with.
pub fn options(flags: &[String]) -> StorageOptions {
    let command = StorageOptions::augment_args(clap::Command::new("").no_binary_name(true));
    StorageOptions::from_arg_matches(&command.mut_args(|flag| flag.env(None)).get_matches_from(flags)).unwrap()
}

/// The same for all backup settings of a server.
pub fn server_flags(text: &str) -> Options {
    let command = Options::augment_args(clap::Command::new("").no_binary_name(true));
    let matches = command.mut_args(|flag| flag.env(None)).get_matches_from(text.split_whitespace());
    Options::from_arg_matches(&matches).unwrap()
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
