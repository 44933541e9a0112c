//! The command `rudder`: a whole cluster, or one part of it under its stock name.

mod addons;
mod certificates;
mod cluster;
mod confirm;
mod data_dir;
mod join;
mod kubeconfig;
mod memory;
mod node;
mod open_files;
mod options;
mod pause_image;
mod preflight;
mod replace_authority;
mod reset;
mod runtime;
mod service;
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
use options::CommandLine;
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
    let Some((program, words)) = Program::asked_for(&arguments) else { return own_command() };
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

/// Runs a command that is not one of Kubernetes' own programs.
fn own_command() -> ExitCode {
    // SAFETY: the process has one thread so far.
    unsafe { service::load_settings() };
    let line = CommandLine::parse();
    // Whatever the caller's umask is, nothing that Rudder creates may be writable for other users.
    // SAFETY: umask cannot fail.
    unsafe { libc::umask(libc::umask(0o022) | 0o022) };
    // SAFETY: the process has one thread so far.
    unsafe {
        if let Some(options::Command::Join(options)) = &line.command {
            join::hide_token(options);
        }
        service::take_notify_socket();
    }
    match line.command {
        None => run(&line.options.node.log.clone(), |stop| cluster::run(line.options, stop)),
        Some(options::Command::Join(options)) => run(&options.node.log.clone(), |stop| join::run(options, stop)),
        Some(options::Command::Token(options)) => run("warn", |_| async move { join::print(&options).await }),
        Some(options::Command::Reset(options)) => {
            run(&options.cluster.node.log.clone(), |stop| async move { reset::run(&options, &stop).await })
        }
        Some(options::Command::ReplaceAuthority { data, yes }) => {
            run("warn", |stop| async move { replace_authority::run(&data.data_dir, yes, &stop).await })
        }
        Some(options::Command::Version) => {
            println!("rudder {}", options::version());
            ExitCode::SUCCESS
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
            if error.is::<cluster::Restart>() {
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
    command.args(arguments).env(cluster::ANEW, "1").envs(service::notify_variable()).exec()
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
