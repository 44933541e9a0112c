//! A containerd that has outlived the Rudder that started it, as after `kill -9`.

use std::{io, os::fd::OwnedFd};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::{
    io::{Interest, unix::AsyncFd},
    net::UnixStream,
    time::timeout,
};

use super::{NOTIFY_PREFIX, STOP_TIMEOUT, environment::Environment};

/// It is no child of this process, so a pidfd tells when it ends.
pub(super) struct Orphan(AsyncFd<OwnedFd>);

impl Orphan {
    /// Returns `None` if the containerd at the other end of `socket` was not started by Rudder.
    pub(super) fn behind(socket: &UnixStream) -> io::Result<Option<Self>> {
        let notified = Environment::of_peer(socket).and_then(|environment| environment.get("NOTIFY_SOCKET"));
        let is_ours = notified.is_some_and(|name| name.trim_start_matches('@').starts_with(NOTIFY_PREFIX));
        let Some(pid) = socket.peer_cred()?.pid().and_then(Pid::from_raw).filter(|_| is_ours) else { return Ok(None) };
        let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
        // SAFETY: an `OwnedFd` keeps its descriptor open until it is dropped.
        Ok(Some(Self(unsafe { AsyncFd::register_with_interest(pidfd, Interest::READABLE) }?)))
    }

    pub(super) async fn ended(&self) -> io::Result<()> {
        self.0.readable().await.map(drop)
    }

    pub(super) async fn terminate(&self) -> io::Result<()> {
        for signal in [Signal::TERM, Signal::KILL] {
            // This fails only if the process has ended.
            let _ = pidfd_send_signal(self.0.get_ref(), signal);
            if let Ok(ended) = timeout(STOP_TIMEOUT, self.ended()).await {
                return ended;
            }
        }
        Err(io::Error::other("containerd does not stop"))
    }
}
