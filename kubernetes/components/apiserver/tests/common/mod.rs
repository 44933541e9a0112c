//! Starts one etcd per test, on a Unix socket so that nothing listens on the network.

use std::path::Path;

use launch::Process;
use tempfile::TempDir;

pub struct Store {
    _process: Process,
    directory: TempDir,
}

impl Store {
    /// Starts etcd and waits until it is ready.
    pub async fn start() -> Store {
        let directory = tempfile::tempdir().expect("a directory for the store");
        let mut command = launch::single(&launch::etcd(), Path::new("data"), "unix://client:1", "unix://peer:1");
        command.current_dir(directory.path()).arg("--unsafe-no-fsync");
        let process = tokio::task::spawn_blocking(|| Process::start(command)).await.expect("etcd starts");
        Store { _process: process, directory }
    }

    pub fn url(&self) -> String {
        format!("unix://{}", self.directory.path().join("client:1").display())
    }

    /// A directory for the test's files.
    #[allow(dead_code, reason = "not every test has files")]
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}
