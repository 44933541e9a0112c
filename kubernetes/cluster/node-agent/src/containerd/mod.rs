//! The container runtime: the system's containerd, started if it does not run.

mod environment;
pub mod hosts;
pub mod oom_scores;
mod orphan;
pub(crate) mod pause_image;
pub(crate) mod proxy;

use std::{
    io,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram as StdDatagram},
    },
    process::Stdio,
    time::Duration,
};

use cluster_config::{options::CONTAINERD_SOCKET, unit};
use host::{backoff::Backoff, failures::Tracker};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    net::{UnixDatagram, UnixStream},
    process::{Child, ChildStderr, Command},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use self::orphan::Orphan;

/// How long containerd may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The start of the name of the socket on which containerd reports to Rudder.
const NOTIFY_PREFIX: &str = "rudder-containerd-";
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Keeps a containerd running until `stop`, unless someone else runs it or systemd can start it. Containers outlive it.
/// `no_proxy` replaces `NO_PROXY` for a containerd that is started here.
pub async fn run(no_proxy: Option<String>, stop: CancellationToken) -> io::Result<()> {
    // A containerd of our own would compete with systemd's for the socket whenever that one restarts.
    if UnixStream::connect(CONTAINERD_SOCKET).await.is_ok() || unit::start_containerd().await? {
        tracing::info!(socket = CONTAINERD_SOCKET, "using the running containerd");
        let Ok(socket) = UnixStream::connect(CONTAINERD_SOCKET).await else { return Ok(()) };
        proxy::warn_if_unused(&socket);
        let Some(orphan) = Orphan::behind(&socket)? else { return Ok(()) };
        drop(socket);
        match stop.run_until_cancelled(orphan.ended()).await {
            Some(ended) => ended?,
            None => return orphan.terminate().await,
        }
        tracing::error!("containerd has exited; restarting it");
    }
    let mut backoff = Backoff::new(2 * BACKOFF_MIN, BACKOFF_MAX);
    let tracker = Tracker::new("container runtime");
    loop {
        let started = tokio::time::Instant::now();
        let (mut child, ready) = start(no_proxy.as_deref())?;
        let last_line = child.stderr.take().map(|stderr| host::task::spawn(log(stderr)));
        let prepare = async {
            // containerd reports its readiness once, through sd_notify.
            if ready.recv(&mut [0; 256]).await.is_ok() {
                tracker.succeeded();
            }
            std::future::pending().await
        };
        let status = tokio::select! {
            status = child.wait() => status?,
            () = prepare => continue,
            () = stop.cancelled() => return terminate(child).await,
        };
        let last_line = match last_line {
            Some(line) => timeout(BACKOFF_MIN, line).await.ok().and_then(Result::ok).unwrap_or_default(),
            None => String::new(),
        };
        tracing::error!(%status, last_line, "containerd has exited; restarting it");
        tracker.failed(format!("containerd has ended with {status}: {last_line}"));
        let delay = if started.elapsed() > BACKOFF_MAX {
            backoff.reset();
            BACKOFF_MIN
        } else {
            backoff.next_delay()
        };
        if timeout(delay, stop.cancelled()).await.is_ok() {
            return Ok(());
        }
    }
}

/// Starts containerd in its own process group, so that Ctrl-C in the terminal does not reach it. Returns the socket on
/// which it reports readiness.
fn start(no_proxy: Option<&str>) -> io::Result<(Child, UnixDatagram)> {
    let name = format!("{NOTIFY_PREFIX}{}", std::process::id());
    let ready = StdDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
    ready.set_nonblocking(true)?;
    let mut containerd = Command::new("containerd");
    if let Some(no_proxy) = no_proxy {
        containerd.envs(proxy::NO_PROXY_VARIABLES.map(|name| (name, no_proxy)));
    }
    // SAFETY: the closure makes only system calls, which are safe between fork and exec.
    unsafe {
        containerd.pre_exec(|| {
            host::process::use_huge_pages(true);
            host::process::restore_priority();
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
async fn log(stderr: ChildStderr) -> String {
    let mut lines = BufReader::new(stderr).lines();
    let mut last = String::new();
    while let Ok(Some(line)) = lines.next_line().await {
        tracing::debug!(target: "containerd", "{line}");
        last = line;
    }
    last
}

async fn terminate(mut child: Child) -> io::Result<()> {
    host::process::terminate(&child);
    if timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
        tracing::warn!("containerd did not stop in time; killing it");
        child.kill().await?;
    }
    Ok(())
}
