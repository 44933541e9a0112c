//! A DNS server in a process of its own, which goes on answering while the node's main process is stopped, killed or
//! frozen. The main process starts it, and [`feed`]s it the cluster's objects through a pipe.
//!
//! Each start of the main process starts a new server. That one waits until it has all objects, binds the same ports
//! with `SO_REUSEPORT`, and only then ends its predecessor, which it finds as the holder of a lock file.
//!
//! With [`serve_confined`] the server gives up its privileges after that, and before it reads a query. Its sockets
//! still belong to root, so a successor of any release can share the ports, and no other user can.

use std::{
    fs::File,
    io,
    net::SocketAddr,
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, OpenOptionsExt},
    },
    path::Path,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::AsyncRead,
    sync::oneshot,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{Options, PodNames, cluster::Cluster, mirror::Mirror, new_server, sockets::Sockets};
pub use super::{host::Host, mirror::feed};
use crate::Error;

/// How long queries wait in the sockets for the first objects, if no predecessor answers them. Resolvers wait 5 s.
const FIRST_SYNC: Duration = Duration::from_secs(2);
/// How long a server that was replaced goes on with the queries that it has received.
const DRAIN: Duration = Duration::from_secs(5);
/// How long a server that was told to end waits for a successor to take the lock. Without one it does not drain.
const SUCCESSOR_WAIT: Duration = Duration::from_millis(500);
/// A predecessor that still has the lock after this time is killed.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// A lock that is released wakes nobody who waits asynchronously, so it is polled.
const LOCK_POLL: Duration = Duration::from_millis(100);
/// The same during a handover, while queries wait in the new sockets.
const HANDOVER_POLL: Duration = Duration::from_millis(5);

/// Serves DNS from the objects in `pipe` until `stop`, which SIGTERM must cancel. The address stays in the kernel.
pub async fn serve(
    options: Options,
    pipe: impl AsyncRead + Send + Unpin + 'static,
    path: &Path,
    stop: CancellationToken,
) -> Result<(), Error> {
    let mut host = Host::new(&options.addresses).await?;
    let (sender, redirected) = oneshot::channel();
    let report = |addresses| {
        let _ = sender.send(addresses);
        Ok(())
    };
    let redirected = async {
        match redirected.await {
            Ok(addresses) => addresses,
            Err(_) => std::future::pending().await,
        }
    };
    let maintain = stop.run_until_cancelled(host.maintain(redirected));
    let mut serve = std::pin::pin!(serve_confined(options, pipe, path, stop.clone(), report));
    tokio::select! {
        result = &mut serve => result,
        _ = maintain => serve.await,
    }
}

/// Like [`serve`], but it leaves the kernel's state to a [`Host`] in another process, which must exist first.
///
/// `confine` gets the addresses for [`Host::maintain`]. It is called before the first query is read, and nothing after
/// it needs a privilege.
pub async fn serve_confined(
    options: Options,
    pipe: impl AsyncRead + Send + Unpin + 'static,
    path: &Path,
    stop: CancellationToken,
    confine: impl FnOnce(Vec<SocketAddr>) -> io::Result<()>,
) -> Result<(), Error> {
    if options.pods == PodNames::Verified {
        return Err(Error::Option("a detached DNS server cannot verify the names of pods".into()));
    }
    let failed = |source| Error::File { path: path.to_owned(), source };
    let lock = Lock::open(path).map_err(failed)?;
    let mirror = Mirror::default();
    let server = new_server(&options, mirror.clone())?;
    let configured = server.clone();
    let following = host::task::spawn(mirror.clone().follow(pipe, move |settings| configured.configure(settings)));
    while !mirror.has_synced() && lock.holder().map_err(failed)?.is_some() {
        if following.is_finished() || stop.is_cancelled() {
            return Ok(());
        }
        let _ = timeout(LOCK_POLL, mirror.synced()).await;
    }

    let (sockets, redirected) = Sockets::bind(&options, true)?;
    let _ = timeout(FIRST_SYNC, mirror.synced()).await;
    // The feeder may have left because DNS was disabled, and `kill` does not find a server that has no lock yet.
    if following.is_finished() {
        return Ok(());
    }
    // Only root can signal a predecessor that runs as root.
    lock.take(Signal::TERM).await.map_err(failed)?;
    server.read_resolvers();
    confine(redirected).map_err(|error| Error::Option(format!("cannot give up privileges: {error}")))?;
    let serving = sockets.serve(&server);
    stop.cancelled().await;
    let _draining = serving.drain().await;
    // The file stays open, because only root can open it.
    lock.control(libc::F_SETLK, libc::F_UNLCK).map_err(failed)?;
    // A lock that is taken sends no event.
    sleep(SUCCESSOR_WAIT).await;
    if lock.holder().map_err(failed)?.is_some() {
        sleep(DRAIN).await;
    }
    Ok(())
}

/// Kills the server that holds this lock file, if there is one.
pub async fn kill(lock: &Path) -> Result<(), Error> {
    if !lock.exists() {
        return Ok(());
    }
    let killed = async { Lock::open(lock)?.take(Signal::KILL).await };
    killed.await.map_err(|source| Error::File { path: lock.to_owned(), source })
}

/// A POSIX record lock. Unlike a PID file, it names a process only for as long as that process lives.
struct Lock {
    file: File,
    /// Each network namespace has a server of its own, and locks the byte at its inode number.
    byte: u64,
}

impl Lock {
    fn open(path: &Path) -> io::Result<Self> {
        let mut options = File::options();
        options.write(true).create(true).truncate(false).mode(0o600).custom_flags(libc::O_NOFOLLOW);
        Ok(Self { file: options.open(path)?, byte: std::fs::metadata("/proc/thread-self/ns/net")?.ino() })
    }

    fn control(&self, command: libc::c_int, kind: libc::c_int) -> io::Result<libc::flock> {
        // SAFETY: all zeroes are a valid `flock`.
        let mut lock: libc::flock = unsafe { std::mem::zeroed() };
        (lock.l_type, lock.l_start, lock.l_len) = (kind as _, self.byte as _, 1);
        // SAFETY: the file is open, and the pointer is to a `flock`.
        match unsafe { libc::fcntl(self.file.as_raw_fd(), command, &raw mut lock) } {
            0 => Ok(lock),
            _ => Err(io::Error::last_os_error()),
        }
    }

    fn holder(&self) -> io::Result<Option<libc::pid_t>> {
        let lock = self.control(libc::F_GETLK, libc::F_WRLCK)?;
        Ok((libc::c_int::from(lock.l_type) != libc::F_UNLCK).then_some(lock.l_pid))
    }

    /// Takes the lock, and sends this signal to a process that has it.
    async fn take(&self, signal: Signal) -> io::Result<()> {
        let began = Instant::now();
        loop {
            match self.control(libc::F_SETLK, libc::F_WRLCK) {
                Err(error) if matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::EACCES)) => {}
                result => return result.map(drop),
            }
            if let Some(holder) = self.holder()? {
                let holder = Pid::from_raw(holder.max(0))
                    .ok_or_else(|| io::Error::other("a process of another PID namespace has the lock"))?;
                // It may have ended by now.
                let _ = kill_process(holder, if began.elapsed() < HANDOVER_TIMEOUT { signal } else { Signal::KILL });
            }
            // A lock that is released sends no event.
            sleep(HANDOVER_POLL).await;
        }
    }
}
