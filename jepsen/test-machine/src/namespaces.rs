//! Namespaces that a thread can enter, for tests whose machines need no processes or files of their own.

use std::{
    fs::File,
    io,
    os::fd::AsRawFd as _,
    panic,
    path::Path,
    process,
    sync::Arc,
    thread::{self, JoinHandle},
};

use crate::shell;

/// A network namespace, and possibly a mount namespace. They exist while a clone of this does, or a thread in them.
#[derive(Clone)]
pub struct Namespaces {
    network: Arc<File>,
    mounts: Option<Arc<File>>,
}

impl Namespaces {
    /// Creates a network that has only a loopback interface.
    pub fn network() -> io::Result<Self> {
        on_new_thread(|| {
            unshare_network()?;
            Self::open_network(Path::new("/proc/thread-self/ns/net"))
        })
    }

    /// Also creates a private copy of the mounts.
    pub fn network_and_mounts() -> io::Result<Self> {
        let network = Self::network()?;
        on_new_thread(|| {
            unshare_mounts()?;
            Ok(Self { mounts: Some(File::open("/proc/thread-self/ns/mnt")?.into()), ..network })
        })
    }

    pub(crate) fn open_network(path: &Path) -> io::Result<Self> {
        Ok(Self { network: File::open(path)?.into(), mounts: None })
    }

    /// The path by which `ip` and `nsenter` can refer to the network.
    pub fn network_path(&self) -> String {
        format!("/proc/{}/fd/{}", process::id(), self.network.as_raw_fd())
    }

    /// Moves the calling thread into the namespaces. It only makes system calls, so it may run between fork and exec.
    pub fn enter(&self) -> io::Result<()> {
        if let Some(mounts) = &self.mounts {
            // Threads that share their root directory cannot be in different mount namespaces.
            unshare(libc::CLONE_FS)?;
            set_namespace(mounts)?;
        }
        set_namespace(&self.network)
    }

    /// Runs `job` on a new thread in the namespaces. Its sockets, threads and child processes stay in them.
    pub fn run<T: Send>(&self, job: impl FnOnce() -> T + Send) -> T {
        on_new_thread(|| {
            self.enter().expect("the namespaces exist");
            job()
        })
    }

    /// Like [`Self::run`], but does not wait.
    pub fn spawn(&self, job: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
        let namespaces = self.clone();
        thread::spawn(move || namespaces.run(job))
    }
}

/// Moves the calling thread into a new network that has only a loopback interface.
pub fn unshare_network() -> io::Result<()> {
    unshare(libc::CLONE_NEWNET)
        .map_err(|error| io::Error::new(error.kind(), format!("a network namespace requires root: {error}")))?;
    shell::execute("ip link set lo up")
}

/// Gives the calling thread a copy of the mounts, whose changes are not seen outside.
pub fn unshare_mounts() -> io::Result<()> {
    unshare(libc::CLONE_NEWNS)?;
    shell::execute("mount --make-rprivate /")
}

pub(crate) fn unshare(flags: libc::c_int) -> io::Result<()> {
    // SAFETY: the call takes no pointer, and no caller unshares the table of file descriptors.
    if unsafe { libc::unshare(flags) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn set_namespace(namespace: &File) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the call changes only this thread.
    if unsafe { libc::setns(namespace.as_raw_fd(), 0) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn on_new_thread<T: Send>(job: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(job).join()).unwrap_or_else(|cause| panic::resume_unwind(cause))
}
