//! The command `rudder`: a whole cluster, or one part of it under its stock name.

mod addons;
mod certificates;
mod cluster;
mod join;
mod kubeconfig;
mod memory;
mod node;
mod open_files;
mod options;
mod pause_image;
mod reset;
mod runtime;
mod stock;
#[cfg(feature = "embedded-store")]
mod store;
mod usage;

use std::{
    future::Future,
    io::{IsTerminal as _, Write as _},
    os::unix::process::CommandExt as _,
    process::{Command, ExitCode},
    time::Duration,
};

use clap::Parser as _;
use options::Options;
use stock::Program;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;

/// Most of what a request allocates is small and freed on another thread.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// What tasks get to end in once all is stopped.
const CLOSE_MAX: Duration = Duration::from_secs(5);

fn main() -> ExitCode {
    memory::use_huge_pages(false);
    open_files::raise_limit();
    let arguments: Vec<String> = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()).collect();
    let without_command = || arguments.iter().enumerate().filter(|(at, _)| *at != 1).map(|(_, word)| word);
    match arguments.get(1).map(String::as_str) {
        Some("reset") => {
            let options = Options::parse_from(without_command());
            let log = options.log.clone();
            return run(&log, |_| async move { reset::run(&options).await });
        }
        Some("token") => {
            let options = join::TokenOptions::parse_from(without_command());
            return run("warn", |_| async move { join::print(&options).await });
        }
        Some("join") => {
            let options = join::Options::parse_from(without_command());
            let log = options.log.clone();
            return run(&log, |stop| join::run(options, stop));
        }
        _ => {}
    }
    let Some((program, words)) = Program::asked_for(&arguments) else {
        let options = Options::parse();
        let log = options.log.clone();
        return run(&log, |stop| cluster::run(options, stop));
    };
    if arguments[words..] == ["--version"] {
        println!("Kubernetes {}", apiserver::VERSION);
        return ExitCode::SUCCESS;
    }
    match program.read(arguments.into_iter().skip(words)) {
        Ok(flags) => run("info", |stop| program.run(flags, stop)),
        Err(flags::Error::Help) => {
            print!("{}", program.help());
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("rudder {}: {error}", program.command);
            ExitCode::from(2)
        }
    }
}

fn run<F: Future<Output = anyhow::Result<()>>>(log: &str, work: impl FnOnce(CancellationToken) -> F) -> ExitCode {
    match EnvFilter::try_new(levels(log)) {
        Ok(filter) => tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(std::io::stderr().is_terminal())
            .with_writer(std::io::stderr)
            .init(),
        Err(error) => {
            eprintln!("rudder: --log {log:?}: {error}");
            return ExitCode::from(2);
        }
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("rudder: {error}");
            return ExitCode::FAILURE;
        }
    };
    let ended = runtime.block_on(async {
        let stop = CancellationToken::new();
        follow_signals(stop.clone())?;
        work(stop).await
    });
    runtime.shutdown_timeout(CLOSE_MAX);
    match ended {
        Ok(()) => end(libc::EXIT_SUCCESS),
        Err(error) => {
            eprintln!("rudder: {error:#}");
            if error.is::<cluster::StoreLost>() {
                eprintln!("rudder: {}", again());
            }
            end(libc::EXIT_FAILURE)
        }
    }
}

/// Becomes a new process of the same program, or says why not.
fn again() -> std::io::Error {
    let mut arguments = std::env::args_os();
    let mut command = Command::new("/proc/self/exe");
    if let Some(name) = arguments.next() {
        command.arg0(name);
    }
    command.args(arguments).env(cluster::ANEW, "1").exec()
}

/// A level alone is that of the cluster's parts; what libraries and the store say is for those who ask by name.
fn levels(log: &str) -> String {
    let parts = ["rudder", "apiserver", "controllers", "scheduler", "kubelet", "network"];
    let mut levels = "warn".to_owned();
    for directive in log.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
        if directive.contains('=') {
            levels.push_str(&format!(",{directive}"));
        } else {
            levels.extend(parts.map(|part| format!(",{part}={directive}")));
        }
    }
    levels
}

/// Ctrl-C and SIGTERM stop it in order; the second one at once.
fn follow_signals(stop: CancellationToken) -> std::io::Result<()> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::spawn(async move {
        for is_first in [true, false] {
            tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
            if is_first {
                stop.cancel();
            }
        }
        end(libc::EXIT_FAILURE);
    });
    Ok(())
}

/// Ends the process without destroying what a thread of the store may still work in.
fn end(code: i32) -> ! {
    let _ = std::io::stdout().flush();
    // SAFETY: it may be called at any time.
    unsafe { libc::_exit(code) }
}
