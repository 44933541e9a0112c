//! A server as a child process, with its log.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, PipeReader, Write as _},
    os::unix::process::CommandExt as _,
    process::{Child, Command, ExitStatus, Stdio},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

/// Logged at the level `info`.
const READY: &str = "ready to serve client requests";
const PATIENCE: Duration = Duration::from_secs(60);
/// A process that waits for a disk outlives SIGKILL.
const KILLED_WITHIN: Duration = Duration::from_secs(10);
const TAIL_LINES: usize = 30;

/// It is killed when this is dropped, and when the process that started it dies.
pub struct Process {
    child: Child,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    seen: Mutex<Seen>,
    wakes_threads: Condvar,
    wakes_tasks: Notify,
}

#[derive(Default)]
struct Seen {
    lines: Vec<String>,
    is_ready: bool,
    /// And all that it has logged is taken down.
    has_ended: bool,
}

impl Process {
    /// Starts it without waiting. All that it prints is also appended to `copy`.
    pub fn spawn(mut command: Command, copy: Option<File>) -> io::Result<Process> {
        let (output, writer) = io::pipe()?;
        command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        die_with_parent(&mut command);
        let shared = Arc::<Shared>::default();
        let of_thread = shared.clone();
        let (tell, told) = mpsc::channel();
        // The parent that it dies with is a thread: this one, which stays until it has ended.
        thread::spawn(move || {
            let child = command.spawn();
            // It holds the pipe's writing end.
            drop(command);
            let pid = child.as_ref().ok().map(Child::id);
            if let (Ok(()), Some(pid)) = (tell.send(child), pid) {
                of_thread.follow(pid, output, copy);
            }
        });
        Ok(Process { child: told.recv().map_err(io::Error::other)??, shared })
    }

    /// Returns when it serves clients.
    ///
    /// # Panics
    /// When it ends instead, or takes too long.
    pub fn start(command: Command) -> Process {
        let process = Process::spawn(command, None).expect("the server can be run");
        process.wait_for_log(READY);
        process
    }

    /// The first line of the log that holds `text`; waits for it.
    ///
    /// # Panics
    /// When none comes.
    pub fn wait_for_log(&self, text: &str) -> String {
        let find = |seen: &Seen| seen.lines.iter().find(|line| line.contains(text)).cloned();
        let mut seen = self.shared.seen.lock();
        self.shared.wakes_threads.wait_while_for(&mut seen, |seen| !seen.has_ended && find(seen).is_none(), PATIENCE);
        find(&seen).unwrap_or_else(|| panic!("the log does not say {text:?}, but:\n{}", seen.lines.join("\n")))
    }

    /// Waits until it serves clients, or has ended without (false).
    pub async fn ready(&self) -> bool {
        self.shared.until(|seen| seen.is_ready || seen.has_ended).await;
        self.shared.seen.lock().is_ready
    }

    /// Waits until it has ended and its log is whole.
    pub async fn ended(&self) {
        self.shared.until(|seen| seen.has_ended).await;
    }

    /// How it has ended; blocks until then.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait()
    }

    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.try_wait()
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Does nothing when it has ended: its id may be another's by then.
    pub fn signal(&self, signal: libc::c_int) -> io::Result<()> {
        // SAFETY: kill takes no pointers.
        if self.shared.seen.lock().has_ended || unsafe { libc::kill(self.id() as libc::pid_t, signal) } == 0 {
            return Ok(());
        }
        Err(io::Error::last_os_error())
    }

    pub fn log_tail(&self) -> String {
        let lines = &self.shared.seen.lock().lines;
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Nothing can be done about a failure here.
        let _ = self.child.kill();
        self.shared.wakes_threads.wait_while_for(&mut self.shared.seen.lock(), |seen| !seen.has_ended, KILLED_WITHIN);
        let _ = self.child.try_wait();
    }
}

impl Shared {
    fn follow(&self, pid: u32, output: PipeReader, mut copy: Option<File>) {
        for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).into_owned();
            if let Some(Err(error)) = copy.as_mut().map(|file| file.write_all(format!("{line}\n").as_bytes())) {
                eprintln!("cannot keep a server's log: {error}");
            }
            self.change(|seen| {
                seen.is_ready |= line.contains(READY);
                seen.lines.push(line);
            });
        }
        // SAFETY: zeros are a siginfo_t, and waitid writes only into it. The exit status is left to be asked for.
        unsafe { libc::waitid(libc::P_PID, pid, &mut std::mem::zeroed(), libc::WEXITED | libc::WNOWAIT) };
        self.change(|seen| seen.has_ended = true);
    }

    fn change(&self, change: impl FnOnce(&mut Seen)) {
        change(&mut self.seen.lock());
        self.wakes_threads.notify_all();
        self.wakes_tasks.notify_waiters();
    }

    async fn until(&self, holds: impl Fn(&Seen) -> bool) {
        loop {
            let changed = self.wakes_tasks.notified();
            if holds(&self.seen.lock()) {
                return;
            }
            changed.await;
        }
    }
}

/// The child is killed when the thread that starts it ends.
pub fn die_with_parent(command: &mut Command) {
    // SAFETY: prctl is async-signal-safe and touches only the calling process.
    unsafe {
        command.pre_exec(|| match libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        });
    }
}
