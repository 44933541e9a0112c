//! The environment with which a running containerd was started.

use std::fs;

use tokio::net::UnixStream;

/// The content of `/proc/PID/environ`.
pub(super) struct Environment(pub(super) String);

impl Environment {
    /// Returns `None` if the process at the other end of `socket` is not visible, as from a container.
    pub(super) fn of_peer(socket: &UnixStream) -> Option<Self> {
        let block = fs::read(format!("/proc/{}/environ", socket.peer_cred().ok()?.pid()?)).ok()?;
        Some(Self(String::from_utf8_lossy(&block).into_owned()))
    }

    pub(super) fn get(&self, name: &str) -> Option<String> {
        self.0.split('\0').find_map(|entry| Some(entry.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
    }
}
