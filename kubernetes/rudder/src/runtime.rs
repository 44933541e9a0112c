//! The container runtime: the system's containerd, started if it does not run.

use std::{
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram as StdDatagram},
    },
    process::Stdio,
    time::Duration,
};

use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    net::{UnixDatagram, UnixStream},
    process::{Child, ChildStderr, Command},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::{memory, pause_image, service};

pub const CONTAINERD: &str = "/run/containerd/containerd.sock";

/// What containerd gets to end in.
const STOP_MAX: Duration = Duration::from_secs(10);
const RESTART_MIN: Duration = Duration::from_millis(100);
const RESTART_MAX: Duration = Duration::from_secs(30);

/// Keeps a containerd running until `stop`, unless somebody else does. Containers outlive it.
pub async fn run(stop: CancellationToken) -> io::Result<()> {
    // A containerd of our own would compete with systemd's for the socket whenever that one restarts.
    if UnixStream::connect(CONTAINERD).await.is_ok() || service::start_containerd().await? {
        tracing::info!(socket = CONTAINERD, "using the running containerd");
        keep_pause_image().await;
        return Ok(());
    }
    let mut pause = RESTART_MIN;
    loop {
        let started = tokio::time::Instant::now();
        let (mut child, ready) = start()?;
        let last_line = child.stderr.take().map(|errors| tokio::spawn(log(errors)));
        let prepare = async {
            // It says so once, as to systemd.
            if ready.recv(&mut [0; 256]).await.is_ok() {
                keep_pause_image().await;
            }
            std::future::pending().await
        };
        let end = tokio::select! {
            end = child.wait() => end?,
            () = prepare => continue,
            () = stop.cancelled() => return end(child).await,
        };
        let said = match last_line {
            Some(line) => timeout(RESTART_MIN, line).await.ok().and_then(Result::ok).unwrap_or_default(),
            None => String::new(),
        };
        tracing::error!(%end, said, "containerd has ended; starting it again");
        pause = if started.elapsed() > RESTART_MAX { RESTART_MIN } else { RESTART_MAX.min(pause * 2) };
        if timeout(pause, stop.cancelled()).await.is_ok() {
            return Ok(());
        }
    }
}

/// Without it pods start where a registry is reached.
async fn keep_pause_image() {
    if let Err(error) = pause_image::keep().await {
        tracing::warn!(%error, "the pause image could not be given to containerd");
    }
}

/// In a process group of its own, since Ctrl-C at a terminal is for all of a group.
fn start() -> io::Result<(Child, UnixDatagram)> {
    let name = format!("rudder-containerd-{}", std::process::id());
    let ready = StdDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
    ready.set_nonblocking(true)?;
    let mut containerd = Command::new("containerd");
    // SAFETY: between fork and exec it makes one system call.
    unsafe {
        containerd.pre_exec(|| {
            memory::use_huge_pages(true);
            Ok(())
        });
    }
    let child = containerd
        .args(["--log-level", "warn"])
        .env("NOTIFY_SOCKET", format!("@{name}"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()?;
    Ok((child, UnixDatagram::from_std(ready)?))
}

/// Logs containerd's output and returns its last line, which has the cause of a failure.
async fn log(errors: ChildStderr) -> String {
    let mut lines = BufReader::new(errors).lines();
    let mut last = String::new();
    while let Ok(Some(line)) = lines.next_line().await {
        tracing::debug!(target: "containerd", "{line}");
        last = line;
    }
    last
}

async fn end(mut child: Child) -> io::Result<()> {
    if let Some(id) = child.id().and_then(|id| i32::try_from(id).ok()) {
        // SAFETY: it is our own child and has not been waited for, so the id is still its own.
        unsafe { libc::kill(id, libc::SIGTERM) };
    }
    if timeout(STOP_MAX, child.wait()).await.is_err() {
        tracing::warn!("containerd does not stop; ending it");
        child.kill().await?;
    }
    Ok(())
}
