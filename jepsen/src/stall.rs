//! Slow and hung disks, for a process tree and a part of its files.
//!
//! A seccomp filter hands the tree's writes, syncs, positioned reads and directory listings to a thread of the harness,
//! which lets each continue at once, late, or when the fault ends. Unlike a frozen file system, this needs no mount for
//! each directory, and a process that hangs can still be killed. Calls that take a path, `read` and `mmap` are not held.

use std::{
    fmt, fs, io, mem,
    os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd},
    path::{Path, PathBuf},
    str::FromStr,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use parking_lot::Mutex;

use crate::system::check;

/// The tables are not written until their write buffers are full, and stop a member only when all of those are.
pub const BALLAST_MIB: usize = 64;

const SYNCS: [libc::c_long; 2] = [libc::SYS_fsync, libc::SYS_fdatasync];
/// The first argument of each is a descriptor.
const OTHER_CALLS: [libc::c_long; 8] = [
    libc::SYS_write,
    libc::SYS_pwrite64,
    libc::SYS_pwritev,
    libc::SYS_pwritev2,
    libc::SYS_pread64,
    libc::SYS_fallocate,
    libc::SYS_ftruncate,
    libc::SYS_getdents64,
];
const NOTIF_RECV: libc::Ioctl = 0xC050_2100;
const NOTIF_SEND: libc::Ioctl = 0xC018_2101;
/// How often held calls are checked for release.
const POLL_MS: libc::c_int = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Log,
    Tables,
    /// Any directory named `backups`.
    Backups,
    /// The whole data directory.
    Disk,
}

impl Part {
    fn has(self, data_dir: &Path, file: &Path) -> bool {
        let is_in = |name: &str| file.ancestors().any(|dir| dir.ends_with(name));
        match self {
            Self::Log => is_in("member/wal"),
            // The second is etcd's.
            Self::Tables => is_in("member/store") || is_in("member/snap"),
            Self::Backups => is_in("backups"),
            Self::Disk => file.starts_with(data_dir),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    Leader,
    Follower,
    All,
}

/// A cell of the fault matrix, named like `hung-log-leader` or `slow-disk-all`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Case {
    pub hangs: bool,
    pub part: Part,
    pub victim: Victim,
}

impl Case {
    pub fn all() -> Vec<Self> {
        let mut all = vec![Self { hangs: false, part: Part::Disk, victim: Victim::All }];
        for hangs in [true, false] {
            for part in [Part::Log, Part::Tables, Part::Backups, Part::Disk] {
                all.extend([Victim::Leader, Victim::Follower].map(|victim| Self { hangs, part, victim }));
            }
        }
        all
    }

    /// Whether the victim cannot serve. Only then may its health check fail.
    pub fn stops_victim(self) -> bool {
        self.hangs && self.part != Part::Backups
    }

    pub fn allows_election(self) -> bool {
        self.stops_victim() && self.victim == Victim::Leader
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.hangs { "hung" } else { "slow" };
        f.write_str(&format!("{kind}-{:?}-{:?}", self.part, self.victim).to_lowercase())
    }
}

impl FromStr for Case {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> Result<Self> {
        let found = Self::all().into_iter().find(|case| case.to_string() == name);
        found.context("the cases are slow-disk-all and {hung,slow}-{log,tables,backups,disk}-{leader,follower}")
    }
}

/// Stands between one member's processes and their files. Clones share it.
#[derive(Clone)]
pub struct Gate {
    data_dir: PathBuf,
    fault: Arc<Mutex<Option<Fault>>>,
}

struct Fault {
    part: Part,
    sync_delay: Option<Duration>,
    calls_held: u64,
}

struct Held {
    id: u64,
    until: Option<Instant>,
}

impl Gate {
    /// `data_dir` is the path as the member sees it.
    pub fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.into(), fault: Arc::default() }
    }

    /// Runs `spawn` on a thread whose child processes are all behind the gate. Needs root.
    pub fn enclose<T: Send>(&self, spawn: impl FnOnce() -> T + Send) -> Result<T> {
        let gate = self.clone();
        let (sender, listener) = mpsc::channel();
        // Started from here, so that it does not inherit the filter.
        thread::spawn(move || listener.recv().map(|listener| gate.serve(&listener)));
        let filtered = move || {
            sender.send(filter_this_thread().context("no seccomp notifications: they need root and Linux 5.8")?)?;
            Ok(spawn())
        };
        thread::scope(|scope| scope.spawn(filtered).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Delays each sync in `part`. Without a delay, all calls there hang.
    pub fn strike(&self, part: Part, sync_delay: Option<Duration>) {
        *self.fault.lock() = Some(Fault { part, sync_delay, calls_held: 0 });
    }

    /// Returns how many calls the fault has held.
    pub fn heal(&self) -> u64 {
        self.fault.lock().take().map_or(0, |fault| fault.calls_held)
    }

    /// Ends with the last process behind the filter.
    fn serve(&self, listener: &OwnedFd) {
        let mut held: Vec<Held> = Vec::new();
        loop {
            let mut ready = libc::pollfd { fd: listener.as_raw_fd(), events: libc::POLLIN, revents: 0 };
            // SAFETY: the pointer is to one `pollfd`. An interrupted call reports no event.
            unsafe { libc::poll(&raw mut ready, 1, if held.is_empty() { -1 } else { POLL_MS }) };
            if ready.revents & libc::POLLHUP != 0 {
                return;
            }
            // Receiving fails if the caller was interrupted meanwhile.
            if ready.revents & libc::POLLIN != 0
                && let Ok(call) = receive(listener)
            {
                match self.hold(&call) {
                    Some(call) => held.push(call),
                    None => release(listener, call.id),
                }
            }
            let is_healed = self.fault.lock().is_none();
            let now = Instant::now();
            for call in held.extract_if(.., |call| is_healed || call.until.is_some_and(|until| until <= now)) {
                release(listener, call.id);
            }
        }
    }

    fn hold(&self, call: &libc::seccomp_notif) -> Option<Held> {
        let mut fault = self.fault.lock();
        let fault =
            fault.as_mut().filter(|fault| fault.sync_delay.is_none() || SYNCS.contains(&call.data.nr.into()))?;
        let file = fs::read_link(format!("/proc/{}/fd/{}", call.pid, call.data.args[0])).ok()?;
        fault.part.has(&self.data_dir, &file).then(|| {
            fault.calls_held += 1;
            Held { id: call.id, until: fault.sync_delay.map(|delay| Instant::now() + delay) }
        })
    }
}

/// Returns the descriptor on which the filtered calls arrive.
fn filter_this_thread() -> io::Result<OwnedFd> {
    let instruction = |code: u32, k: u32, jf: u8| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    // The call's number is at offset 0 of `seccomp_data`.
    let mut filter = vec![instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0)];
    for call in SYNCS.into_iter().chain(OTHER_CALLS) {
        filter.push(instruction(libc::BPF_JMP | libc::BPF_JEQ, call as u32, 1));
        filter.push(instruction(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0));
    }
    filter.push(instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0));
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let mode = libc::SECCOMP_SET_MODE_FILTER;
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
    // SAFETY: the program outlives the call, which returns a new descriptor.
    unsafe {
        let listener = check(libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program) as libc::c_int)?;
        Ok(OwnedFd::from_raw_fd(listener))
    }
}

fn receive(listener: &OwnedFd) -> io::Result<libc::seccomp_notif> {
    // SAFETY: the kernel requires a zeroed `seccomp_notif`, and fills it.
    unsafe {
        let mut call: libc::seccomp_notif = mem::zeroed();
        check(libc::ioctl(listener.as_raw_fd(), NOTIF_RECV, &raw mut call))?;
        Ok(call)
    }
}

fn release(listener: &OwnedFd, id: u64) {
    let response =
        libc::seccomp_notif_resp { id, val: 0, error: 0, flags: libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32 };
    // SAFETY: the call reads the response.
    let send = || check(unsafe { libc::ioctl(listener.as_raw_fd(), NOTIF_SEND, &raw const response) });
    // Any other error means that the caller no longer waits.
    while send().is_err_and(|error| error.kind() == io::ErrorKind::Interrupted) {}
}
