//! The process `rudder-dns`, which serves cluster DNS and outlives `rudder` as the containers do. It is this program
//! under another name; [`network::dns::detached`] has the protocol.

use std::{
    io,
    net::IpAddr,
    os::fd::{AsFd as _, OwnedFd},
    path::Path,
    process::{ExitCode, Stdio},
};

use anyhow::{Context as _, bail};
use api_client::{Client, metrics::Pages};
use host::families::PerFamily;
use network::dns::{Options, detached};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    net::{UnixStream, unix::pipe},
    process::Command,
    signal::unix::{SignalKind, signal},
};
use tokio_util::sync::CancellationToken;

use super::dns_metrics;

pub const PROGRAM: &str = "rudder-dns";
const LOCK: &str = "/run/rudder-dns.lock";

/// Starts a DNS process, feeds it until `stop`, and leaves it running. Its end is an error.
pub async fn run(
    client: Client,
    addresses: Vec<IpAddr>,
    domain: String,
    pages: Pages,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(PROGRAM).args([PerFamily::new(addresses)?.to_string(), domain]);
    // The process gets none of our streams, whose readers would otherwise wait for its end.
    let (metrics, its_end) = UnixStream::pair()?;
    let its_end = OwnedFd::from(its_end.into_std()?);
    let mut child = command.stdin(Stdio::piped()).stdout(its_end).stderr(Stdio::piped()).spawn()?;
    // The command holds a copy of that end.
    drop(command);
    let _page = dns_metrics::register(&pages, metrics);
    let (input, log) = child.stdin.take().zip(child.stderr.take()).context("the streams are piped")?;
    let relay_log = async {
        // The child exits as soon as it has forked.
        child.wait().await?;
        let (mut lines, mut cause) = (BufReader::new(log).lines(), String::from("it was killed or replaced"));
        while let Some(line) = lines.next_line().await? {
            match line.trim_start().split_once(' ') {
                Some(("INFO", message)) => tracing::info!("{message}"),
                Some(("WARN", message)) => tracing::warn!("{message}"),
                _ => cause = line,
            }
        }
        bail!("{PROGRAM} has ended: {cause}")
    };
    let feed = async {
        // The pipe breaks when the process ends, and its log has the cause.
        let _ = detached::feed(&client, input).await;
        std::future::pending().await
    };
    tokio::select! {
        ended = relay_log => ended,
        ended = feed => ended,
        () = stop.cancelled() => Ok(()),
    }
}

/// Ends the DNS process of this machine.
pub async fn remove() -> Result<(), network::Error> {
    detached::kill(Path::new(LOCK)).await
}

/// The entry point of the DNS process. `background` runs beside the server.
///
/// # Safety
/// It forks, so the process must have one thread.
pub unsafe fn main(arguments: &[String], background: impl Future<Output = ()> + Send + 'static) -> ExitCode {
    // In a session of its own the process gets no Ctrl-C, and as an orphan it never becomes a zombie of `rudder`.
    // SAFETY: the caller guarantees that there is one thread.
    if unsafe { libc::daemon(0, 1) } != 0 {
        eprintln!("{}", io::Error::last_os_error());
        return ExitCode::FAILURE;
    }
    // What `rudder` has inherited, such as the lock of a `flock` around it, must be released when `rudder` ends.
    // SAFETY: nothing in this process owns a further descriptor.
    unsafe { libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) };
    host::process::set_name(c"rudder-dns");
    // Log lines are dropped while `rudder` does not read them.
    let _ = rustix::fs::fcntl_setfl(io::stderr(), rustix::fs::OFlags::NONBLOCK);
    let log = tracing_subscriber::fmt().without_time().with_target(false).with_ansi(false);
    log.log_internal_errors(false).with_writer(io::stderr).init();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.map_err(Into::into).and_then(|runtime| runtime.block_on(serve(arguments, background))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn serve(arguments: &[String], background: impl Future<Output = ()> + Send + 'static) -> anyhow::Result<()> {
    let [addresses, domain] = arguments else { bail!("only rudder starts this program") };
    let addresses: PerFamily<IpAddr> = addresses.parse()?;
    let options =
        Options { domain: domain.clone(), addresses: addresses.to_vec(), ..Options::new(addresses.primary()) };
    let input = pipe::Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let (stop, mut terminate) = (CancellationToken::new(), signal(SignalKind::terminate())?);
    let guard = stop.clone().drop_guard();
    tokio::spawn(async move {
        terminate.recv().await;
        drop(guard);
    });
    let metrics = UnixStream::from_std(io::stdout().as_fd().try_clone_to_owned()?.into())?;
    tokio::spawn(dns_metrics::answer(metrics));
    tokio::spawn(background);
    Ok(detached::serve(options, input, Path::new(LOCK), stop).await?)
}
