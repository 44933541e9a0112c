//! The process `rudder-dns`, which serves cluster DNS and outlives `rudder` as the containers do. It is this program
//! under another name; [`network::dns::detached`] has the protocol.
//!
//! It parses messages from pods and the internet, so it serves without privileges. `rudder` does what needs them later:
//! it keeps the DNS addresses and their redirect in the kernel.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    os::fd::{AsFd as _, OwnedFd},
    path::{Path, PathBuf},
    process::{ExitCode, Stdio},
};

use anyhow::{Context as _, bail};
use api_client::{Client, metrics::Pages};
use host::{families::PerFamily, privileges};
use network::{
    dns::{Options, Resolvers, detached},
    reachability::Machines,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    net::{UnixStream, unix::pipe},
    process::Command,
    signal::unix::{SignalKind, signal},
    sync::{oneshot, watch},
};
use tokio_util::sync::CancellationToken;

use super::dns_metrics;

pub const PROGRAM: &str = "rudder-dns";
const LOCK: &str = "/run/rudder-dns.lock";
/// The user and group of the process. Debian reserves this number. `rudder-ingress` has 65533, and many images 65532.
const ID: u32 = 65531;
/// Begins the line in the log by which the process says that it serves. The addresses that need a redirect follow.
const SERVING: &str = "SERVING";
/// Longer lines of the log are split.
const MAX_LINE_BYTES: u64 = 4096;

/// Starts a DNS process, feeds it until `stop`, and leaves it running. Its end is an error.
///
/// `resolv_conf` is the kubelet's. As CoreDNS does, the process forwards to the servers in that file.
pub async fn run(
    (client, avoided): (Client, watch::Receiver<Machines>),
    addresses: Vec<IpAddr>,
    domain: String,
    resolv_conf: Option<PathBuf>,
    pages: Pages,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let mut host = detached::Host::new(&addresses).await?;
    let mut command = Command::new("/proc/self/exe");
    // The environment may have the credentials for backups.
    command.arg0(PROGRAM).env_clear().args([PerFamily::new(addresses.clone())?.to_string(), domain]);
    command.args(resolv_conf.map(std::path::absolute).transpose()?);
    // The process gets none of our streams, whose readers would otherwise wait for its end.
    let (metrics, its_end) = UnixStream::pair()?;
    let its_end = OwnedFd::from(its_end.into_std()?);
    let mut child = command.stdin(Stdio::piped()).stdout(its_end).stderr(Stdio::piped()).spawn()?;
    // The command holds a copy of that end.
    drop(command);
    let _page = dns_metrics::register(&pages, metrics);
    let (input, log) = child.stdin.take().zip(child.stderr.take()).context("the streams are piped")?;
    let (report, redirected) = oneshot::channel();
    let relay_log = async {
        // The child exits as soon as it has forked.
        child.wait().await?;
        let mut log = BufReader::new(log);
        let mut report = Some(report);
        let mut bytes = Vec::new();
        let mut cause = String::from("it was killed or replaced");
        while (&mut log).take(MAX_LINE_BYTES).read_until(b'\n', &mut bytes).await? > 0 {
            let line = String::from_utf8_lossy(&std::mem::take(&mut bytes)).trim_end_matches('\n').to_owned();
            match line.trim_start().split_once(' ') {
                Some((SERVING, list)) => {
                    let listed = list.split(' ').filter_map(|at| at.parse::<SocketAddr>().ok());
                    if let Some(report) = report.take() {
                        let _ = report.send(listed.filter(|at| addresses.contains(&at.ip())).collect());
                    }
                }
                Some(("INFO", message)) => tracing::info!("{message}"),
                Some(("WARN", message)) => tracing::warn!("{message}"),
                _ => cause = line,
            }
        }
        bail!("{PROGRAM} has ended: {cause}")
    };
    let feed = async {
        // The pipe breaks when the process ends, and its log has the cause.
        let _ = detached::feed(&client, avoided, input).await;
        std::future::pending().await
    };
    let redirected = async {
        match redirected.await {
            Ok(redirected) => redirected,
            // The process has ended, so its predecessor's redirect must stay.
            Err(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        () = host.maintain(redirected) => Ok(()),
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
    // SAFETY: the caller guarantees that there is one thread, and nothing in this process owns a descriptor yet.
    if let Err(error) = unsafe { privileges::detach(c"rudder-dns") } {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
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
    let [addresses, domain, resolv_conf @ ..] = arguments else { bail!("only rudder starts this program") };
    let addresses: PerFamily<IpAddr> = addresses.parse()?;
    let mut options =
        Options { domain: domain.clone(), addresses: addresses.to_vec(), ..Options::new(addresses.primary()) };
    if let [file] = resolv_conf {
        options.resolvers = Resolvers::File(file.into());
    }
    let input = pipe::Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let stop = CancellationToken::new();
    let mut terminate = signal(SignalKind::terminate())?;
    let guard = stop.clone().drop_guard();
    host::task::spawn(async move {
        terminate.recv().await;
        drop(guard);
    });
    let metrics = UnixStream::from_std(io::stdout().as_fd().try_clone_to_owned()?.into())?;
    host::task::spawn(dns_metrics::answer(metrics));
    host::task::spawn(background);
    let confine = |redirected: Vec<SocketAddr>| {
        let list: Vec<String> = redirected.iter().map(SocketAddr::to_string).collect();
        // If `rudder` has gone by now, the next one starts another process.
        let _ = io::Write::write_all(&mut io::stderr(), format!("{SERVING} {}\n", list.join(" ")).as_bytes());
        privileges::drop_to(ID)
    };
    Ok(detached::serve_confined(options, input, Path::new(LOCK), stop, confine).await?)
}
