//! The process around a command: logging, the async runtime, signals, restart and exit.

use std::{
    io::{self, IsTerminal as _, Write as _},
    os::unix::process::CommandExt as _,
    process::{Command, ExitCode},
    time::Duration,
};

use cluster_config::config_file;
use host::systemd;
use terminal::progress;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;

use crate::{memory, metrics, stalls};

/// How long the remaining tasks may take to finish after the command has returned.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// This variable is set in a restarted process, which retries after an error that would end a first start.
const RESTARTED_VARIABLE: &str = "RUDDER_BEGAN_ANEW";

/// How the process goes on after a command that has not failed.
pub enum Ending {
    Exit(i32),
    /// The process prints this message, and replaces itself with a new one.
    Restart(String),
}

impl Ending {
    pub const SUCCESS: Self = Self::Exit(libc::EXIT_SUCCESS);
}

impl From<()> for Ending {
    fn from((): ()) -> Self {
        Self::SUCCESS
    }
}

pub fn was_restarted() -> bool {
    std::env::var_os(RESTARTED_VARIABLE).is_some()
}

/// Replaces the caller's umask, as upstream's kubelet does. A stricter one would reach containerd and the files of pods,
/// which other users must read. Private files have modes of their own.
pub fn use_standard_umask() {
    // SAFETY: `umask` may be called at any time.
    unsafe { libc::umask(0o022) };
}

/// Runs `command` with a token that SIGINT and SIGTERM cancel, then exits. `log` is the value of `--log`.
pub fn run<T: Into<Ending>, F>(log: &str, command: impl FnOnce(CancellationToken) -> F) -> ExitCode
where
    F: Future<Output = anyhow::Result<T>>,
{
    run_with_own_signals(log, async {
        let stop = CancellationToken::new();
        handle_signals(stop.clone())?;
        command(stop).await
    })
}

/// Like [`run`], for a command that handles signals itself. It is polled on the main thread.
pub fn run_with_own_signals<T: Into<Ending>>(log: &str, command: impl Future<Output = anyhow::Result<T>>) -> ExitCode {
    match parse_log(log) {
        Ok(filter) => tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(io::stderr().is_terminal())
            .with_writer(|| progress::Stderr)
            .init(),
        Err(error) => {
            eprintln!("rudder: {}", config_file::describe(&error));
            return ExitCode::from(2);
        }
    }
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = match builder.thread_keep_alive(memory::BLOCKING_THREAD_KEEP_ALIVE).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("rudder: {error}");
            return ExitCode::FAILURE;
        }
    };
    metrics::register(runtime.metrics());
    let result = runtime.block_on(async {
        host::task::spawn(memory::return_freed_memory());
        host::task::spawn(stalls::log());
        command.await
    });
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    match result.map(Into::into) {
        Ok(Ending::Exit(code)) => exit(code),
        Ok(Ending::Restart(message)) => {
            eprintln!("rudder: {message}");
            eprintln!("rudder: {}", exec_self());
        }
        Err(error) => eprintln!("rudder: {}", config_file::describe(&error)),
    }
    exit(libc::EXIT_FAILURE)
}

/// Replaces this process with a new one that has the same arguments. It returns only on failure.
fn exec_self() -> io::Error {
    let mut arguments = std::env::args_os();
    let mut command = Command::new("/proc/self/exe");
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    command.args(arguments).env(RESTARTED_VARIABLE, "1").envs(systemd::notify_variable()).exec()
}

pub fn parse_log(log: &str) -> anyhow::Result<EnvFilter> {
    EnvFilter::try_new(log_filter(log)).map_err(|error| anyhow::anyhow!("--log {log:?}: {error}"))
}

/// A bare level applies to Rudder's components. Libraries and the store log only warnings unless they are named.
fn log_filter(log: &str) -> String {
    // A filter matches the beginning of a target, so `rudder` includes the crates `rudder-*`.
    let components = ["rudder", "host", "apiserver", "controllers", "scheduler", "kubelet", "network", "ingress"];
    // openraft warns several times a second while a member is down. The store says so once. It also logs an error for
    // each call that crosses an orderly stop; after a failure, the process ends with the cause.
    let mut filter = "warn,openraft=error,openraft::raft::stream_append=off,openraft::raft::raft_inner=off".to_owned();
    for directive in log.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
        if let Some(level) = directive.strip_prefix("rudder=") {
            filter.push_str(&format!(",{directive},host={level}"));
        } else if directive.contains('=') {
            filter.push_str(&format!(",{directive}"));
        } else {
            filter.extend(components.map(|component| format!(",{component}={directive}")));
        }
    }
    filter
}

/// The first SIGINT or SIGTERM starts a graceful shutdown, and the second one exits at once.
fn handle_signals(stop: CancellationToken) -> io::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    host::task::spawn(async move {
        for is_first in [true, false] {
            tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
            if is_first {
                stop.cancel();
            }
        }
        exit(libc::EXIT_FAILURE);
    });
    Ok(())
}

/// Exits without running static destructors, because a thread of the store may still use those objects.
fn exit(code: i32) -> ! {
    let _ = io::stdout().flush();
    // SAFETY: `_exit` may be called at any time.
    unsafe { libc::_exit(code) }
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled, subscriber::with_default};

    use super::*;

    #[test]
    fn a_level_for_rudder_applies_to_its_libraries() {
        let shown = |log: &str| {
            with_default(tracing_subscriber::fmt().with_env_filter(parse_log(log).unwrap()).finish(), || {
                [
                    enabled!(target: "rudder_backup::keeper", Level::INFO),
                    enabled!(target: "host::supervisor", Level::INFO),
                    enabled!(target: "kubelet::pod", Level::INFO),
                    enabled!(target: "h2::codec", Level::INFO),
                ]
            })
        };
        assert_eq!(shown("info"), [true, true, true, false]);
        assert_eq!(shown("rudder=info"), [true, true, false, false]);
        assert_eq!(shown("info,rudder=warn"), [false, false, true, false]);
    }

    #[test]
    fn calls_to_a_stopped_raft_are_not_logged_but_its_failure_is() {
        with_default(tracing_subscriber::fmt().with_env_filter(parse_log("info").unwrap()).finish(), || {
            assert!(!enabled!(target: "openraft::raft::raft_inner", Level::ERROR));
            assert!(enabled!(target: "openraft::core::raft_core", Level::ERROR));
        });
    }
}
