//! The process `rudder-ingress`, which outlives `rudder` as the containers do.
//!
//! It reads its first [`Update`] from standard input, gets the ports, and then closes standard output; on failure it
//! writes the cause there. Later it takes one command line on each connection to its control socket:
//!
//! | command | effect |
//! |---|---|
//! | `feed PROGRAM` | if that is its own program, it answers with one byte and serves a [`Feed`] |
//! | `take-over-all` | it sends its listening sockets, finishes the connections that it has, and exits |
//! | `take-over` | the same for ports 80 and 443 alone, if it has both |
//!
//! So a restart of `rudder` changes nothing, and an upgrade never closes the ports. Releases rely on the last two and
//! on the socket's path to replace each other, so those must not change.

mod feed;
mod handover;
pub(crate) mod log;
mod ports;
#[cfg(test)]
mod tests;

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use futures::future::BoxFuture;
use host::privileges;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{UnixListener, UnixStream},
    time::{sleep, timeout},
};

pub(crate) use self::{
    feed::Feed,
    handover::kill,
    ports::{IN_USE, check_ports},
};
use self::{
    feed::{Command, write_line, write_refusal},
    ports::Listeners,
};
use crate::{
    PORTS,
    config::Update,
    proxy::{Proxy, Workers},
};

/// The name under which the program must call [`main`].
pub const PROGRAM: &str = "rudder-ingress";
/// The user and group of the process. Debian reserves this number and gives it to nobody.
const ID: u32 = 65533;
const MAX_WORKERS: usize = 8;
/// How long a process that was replaced keeps its WebSockets and streams.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3600);

/// Each network namespace has ports of its own, and so a process of its own.
pub(crate) fn socket_path() -> io::Result<PathBuf> {
    Ok(format!("/run/{PROGRAM}.{}.sock", fs::metadata("/proc/self/ns/net")?.ino()).into())
}

/// The command with which this program feeds its process. A file's inode is not reused while a process runs it.
pub(crate) fn feed_command() -> io::Result<String> {
    let program = fs::metadata("/proc/self/exe")?;
    Ok(format!("feed {}:{}\n", program.dev(), program.ino()))
}

/// The entry point of the process. `background` runs beside the proxy.
///
/// # Safety
/// It forks, so the process must have one thread.
pub unsafe fn main(background: BoxFuture<'static, ()>) -> std::process::ExitCode {
    // Outside clients decide how much CPU time the proxy takes, so it must not run before its backends.
    host::process::restore_priority();
    // SAFETY: the caller guarantees that there is one thread, and nothing in this process owns a descriptor yet.
    let served = unsafe { privileges::detach(c"rudder-ingress") }.and_then(|()| {
        // This runtime only accepts connections, also while the main thread loads an update. The workers serve them.
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).thread_name(PROGRAM).enable_all().build()?;
        runtime.spawn(background);
        runtime.block_on(serve())
    });
    let Err(error) = served else { return std::process::ExitCode::SUCCESS };
    let _ = io::Write::write_all(&mut io::stdout(), format!("{error}\n").as_bytes());
    std::process::ExitCode::FAILURE
}

async fn serve() -> io::Result<()> {
    let path = socket_path()?;
    let feed_command = feed_command()?;
    let workers = Workers::start(std::thread::available_parallelism()?.get().min(MAX_WORKERS), PROGRAM)?;
    let proxy = Proxy::new(log::path(), workers)?;
    let mut listeners = Listeners::new(proxy.clone());
    listeners.update(serde_json::from_reader(io::stdin().lock())?).await;
    handover::take(&path).await.into_iter().try_for_each(|listener| listeners.add(listener))?;
    listeners.open_missing()?;
    let control = listen_for_commands(&path)?;
    privileges::drop_to(ID)?;
    // SAFETY: both descriptors are open. Standard error is `/dev/null`.
    if unsafe { libc::dup2(libc::STDERR_FILENO, libc::STDOUT_FILENO) } < 0 {
        return Err(io::Error::last_os_error());
    }

    take_commands(control, &feed_command, &mut listeners).await;
    listeners.close(listeners.ports()).await;

    // `kill` finds only the successor, and then removes the socket.
    let removed = async {
        while path.exists() {
            sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        _ = timeout(DRAIN_TIMEOUT, proxy.drain()) => {}
        () = removed => {}
    }
    Ok(())
}

/// Creates the control socket, which only root may use, in place of the predecessor's.
fn listen_for_commands(path: &Path) -> io::Result<UnixListener> {
    let new = path.with_extension("new");
    let _ = fs::remove_file(&new);
    let listener = UnixListener::bind(&new)?;
    fs::set_permissions(&new, Permissions::from_mode(0o600))?;
    fs::rename(new, path)?;
    Ok(listener)
}

/// Returns when a successor has the listeners. A new connection replaces the last one.
async fn take_commands(control: UnixListener, feed_command: &str, listeners: &mut Listeners) {
    let mut stream = accept(&control).await;
    loop {
        stream = tokio::select! {
            next = accept(&control) => next,
            Ok(true) = take_command(stream, feed_command, listeners) => return,
        };
    }
}

async fn accept(control: &UnixListener) -> UnixStream {
    loop {
        match control.accept().await {
            Ok((stream, _)) if stream.peer_cred().is_ok_and(|peer| peer.uid() == 0) => return stream,
            Ok(_) => {}
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Returns whether the listeners were handed over.
async fn take_command(stream: UnixStream, feed_command: &str, listeners: &mut Listeners) -> io::Result<bool> {
    let mut stream = BufReader::new(stream);
    let mut command = String::new();
    stream.read_line(&mut command).await?;
    if command == handover::COMMAND_FOR_ALL {
        for descriptor in listeners.ports().into_iter().filter_map(|port| listeners.descriptor(port)) {
            handover::send(stream.get_ref(), [descriptor]).await?;
        }
        return Ok(true);
    }
    if command == handover::COMMAND
        && let [Some(http), Some(https)] = PORTS.map(|port| listeners.descriptor(port))
    {
        return handover::send(stream.get_ref(), [http, https]).await.map(|()| true);
    }
    if command == feed_command {
        stream.write_all(b"\n").await?;
        serve_feed(stream, listeners).await?;
    }
    Ok(false)
}

async fn serve_feed(stream: BufReader<UnixStream>, listeners: &mut Listeners) -> io::Result<()> {
    let mut lines = stream.lines();
    loop {
        let line = tokio::select! {
            biased;
            refusal = listeners.proxy.refusals.next() => {
                write_refusal(lines.get_mut().get_mut(), &refusal).await?;
                continue;
            }
            line = lines.next_line() => line?,
        };
        let Some(line) = line else { return Ok(()) };
        let stream = lines.get_mut().get_mut();
        match serde_json::from_str::<Command<Box<Update>>>(&line)? {
            Command::Update(update) => {
                listeners.update(*update).await;
                write_line(stream, &listeners.ports()).await?;
            }
            Command::Listen => {
                write_line(stream, &()).await?;
                handover::receive::<1>(stream).await?.into_iter().try_for_each(|listener| listeners.add(listener))?;
                write_line(stream, &()).await?;
            }
            Command::Metrics => write_line(stream, &listeners.proxy.metrics()).await?,
        }
    }
}
