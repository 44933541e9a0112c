//! Starts etcd as an external store.

use std::path::Path;

use launch::Process;

pub const URL: &str = "http://127.0.0.1:2379";

pub fn start() -> Process {
    let mut command = launch::single(&launch::etcd(), Path::new("/run/etcd"), URL, "http://127.0.0.1:2380");
    command.arg("--unsafe-no-fsync");
    Process::start(command)
}
