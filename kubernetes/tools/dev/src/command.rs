//! Runs the user's command, and passes signals on to it.

use std::{
    env,
    ffi::{OsStr, OsString},
    fs::File,
    io,
    os::{fd::AsRawFd as _, unix::process::ExitStatusExt as _},
    path::{Path, PathBuf},
};

use libc::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use tokio::{
    process::Command,
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};
use tokio_util::sync::CancellationToken;

/// The exit statuses that a shell gives.
const CANNOT_EXECUTE: i32 = 126;
const NOT_FOUND: i32 = 127;

/// The beginnings of the variables that lead a client to another cluster in spite of `KUBECONFIG`: Helm's overrides,
/// and the addresses that client-go finds in a pod.
const OTHER_CLUSTER: [&str; 3] = ["HELM_KUBE", "KUBERNETES_SERVICE_", "KUBERNETES_MASTER"];

/// The exit status that a shell reports for a process which a signal has ended.
pub fn status_after(signal: i32) -> i32 {
    128 + signal
}

/// The signals that would otherwise end the process.
pub struct Signals {
    received: mpsc::Receiver<i32>,
    interrupted: CancellationToken,
}

impl Signals {
    pub fn listen() -> io::Result<Self> {
        // While the channel is full, repetitions of a signal merge, as they do in the kernel.
        let (sender, received) = mpsc::channel(1);
        let interrupted = CancellationToken::new();
        for number in [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2] {
            // What the caller ignores, as `nohup` does, stays ignored for the command too.
            if is_ignored(number) {
                continue;
            }
            let mut stream = signal(SignalKind::from_raw(number))?;
            let sender = sender.clone();
            let interrupted = interrupted.clone();
            host::task::spawn(async move {
                while stream.recv().await.is_some() && sender.send(number).await.is_ok() {
                    interrupted.cancel();
                }
            });
        }
        Ok(Self { received, interrupted })
    }

    /// A token that the first signal cancels, for work that blocks its thread.
    pub fn interrupted(&self) -> CancellationToken {
        self.interrupted.clone()
    }

    pub async fn next(&mut self) -> i32 {
        match self.received.recv().await {
            Some(number) => number,
            None => std::future::pending().await,
        }
    }
}

fn is_ignored(number: i32) -> bool {
    // SAFETY: all zeros are a valid `sigaction`, and without a new action the call only reads the current one.
    unsafe {
        let mut current: libc::sigaction = std::mem::zeroed();
        libc::sigaction(number, std::ptr::null(), &mut current) == 0 && current.sa_sigaction == libc::SIG_IGN
    }
}

/// Whether the terminal's keys send their signals to this process group, which the command is in.
fn is_in_foreground() -> bool {
    // SAFETY: the descriptor is open, and neither call has an effect.
    File::open("/dev/tty").is_ok_and(|terminal| unsafe { libc::tcgetpgrp(terminal.as_raw_fd()) == libc::getpgrp() })
}

/// Returns the command's exit status. The command is killed if this future is dropped, or if the process dies.
pub async fn run(
    program: &OsStr,
    arguments: &[OsString],
    kubeconfig: &Path,
    variables: &[(&str, PathBuf)],
    signals: &mut Signals,
) -> anyhow::Result<i32> {
    let mut command = Command::new(program);
    command.args(arguments).env("KUBECONFIG", kubeconfig).kill_on_drop(true);
    command.envs(variables.iter().cloned());
    // kubectl and Helm would leave a cache for each port in the home directory.
    command.env("KUBECACHEDIR", kubeconfig.with_file_name("cache"));
    for (name, _) in env::vars_os() {
        if OTHER_CLUSTER.iter().any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes())) {
            command.env_remove(name);
        }
    }
    let parent = std::process::id();
    let prepare = move || {
        host::process::use_huge_pages(true);
        // SAFETY: the call takes no pointer.
        if unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong) } != 0 {
            return Err(io::Error::last_os_error());
        }
        if std::os::unix::process::parent_id() == parent { Ok(()) } else { Err(io::ErrorKind::Interrupted.into()) }
    };
    // SAFETY: the closure only makes system calls, which is safe between fork and exec.
    unsafe { command.pre_exec(prepare) };
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => {
            eprintln!("rudder: {}: {error}", program.display());
            return Ok(if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { CANNOT_EXECUTE });
        }
    };
    loop {
        let number = tokio::select! {
            status = child.wait() => {
                let status = status?;
                return Ok(status.code().unwrap_or_else(|| status_after(status.signal().unwrap_or_default())));
            }
            number = signals.next() => number,
        };
        // Many programs take a second Ctrl-C as the order to skip their cleanup.
        let has_it_already = matches!(number, SIGINT | SIGQUIT) && is_in_foreground();
        if !has_it_already && let Some(id) = child.id() {
            // SAFETY: the call takes no pointer. The child has not been waited for, so the id is still its own.
            unsafe { libc::kill(id.cast_signed(), number) };
        }
    }
}
