//! How tests and benchmarks start a store, and [`wait`] for a condition. etcd and Pintle are run alike.

mod port;
mod process;
pub mod wait;

use std::{
    path::{Path, PathBuf},
    process::Command,
};

pub use port::{Port, free_port};
pub use process::{Process, die_with_parent};

/// The etcd that `script/setup --test` brings, unless `PINTLE_TEST_ETCD` names another. Its tools are beside it.
///
/// # Panics
/// When it is not there.
pub fn etcd() -> PathBuf {
    let installed = || std::env::home_dir().unwrap_or_default().join(".cache/pintle/etcd/etcd");
    let path = std::env::var_os("PINTLE_TEST_ETCD").map_or_else(installed, PathBuf::from);
    assert!(path.is_file(), "{} is missing: script/setup --test brings it", path.display());
    path
}

pub fn local_url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// The command line of a member, but for its name and its cluster. The last of several equal flags counts.
pub fn member(binary: &Path, data_dir: &Path, client_url: &str, peer_url: &str) -> Command {
    let mut command = Command::new(binary);
    command.args([
        format!("--data-dir={}", data_dir.display()),
        format!("--listen-client-urls={client_url}"),
        format!("--advertise-client-urls={client_url}"),
        format!("--listen-peer-urls={peer_url}"),
        format!("--initial-advertise-peer-urls={peer_url}"),
    ]);
    command
}

/// The command line of a cluster's only member.
pub fn single(binary: &Path, data_dir: &Path, client_url: &str, peer_url: &str) -> Command {
    let mut command = member(binary, data_dir, client_url, peer_url);
    command.arg(format!("--initial-cluster=default={peer_url}"));
    command
}
