//! The command `pintle`: flags, logging, and a member that runs until it is told to stop.

mod memory;

use std::{
    io::{self, Write as _},
    process::ExitCode,
    time::Duration,
};

use server::{
    ETCD_VERSION,
    config::{self, Config},
    config_file,
    flags::{self, FlagError, Flags},
    logging,
    member::Mode,
    start, workers,
};

/// Most of what a request allocates is small and freed on another thread.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// What tasks get to end in once all is stopped.
const CLOSE_MAX: Duration = Duration::from_secs(5);

fn main() -> ExitCode {
    #[cfg(feature = "planted")]
    storage::planted::announce();
    if std::env::args().nth(1).is_some_and(|first| first == "import") {
        return offline::import::run_command(std::env::args().skip(2));
    }
    let environment =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let flags = match Flags::read(std::env::args().skip(1), environment) {
        Ok(flags) => flags,
        Err(FlagError::Help) => return print(&flags::help()),
        Err(error) => {
            eprintln!("pintle: {error}");
            return ExitCode::from(2);
        }
    };
    if flags.is_true("version") {
        return print(&version());
    }
    let (flags, file) = match flags.get("config-file") {
        "" => (flags, None),
        path => match config_file::read(path, &flags) {
            Ok(read) => (read, Some(path.to_string())),
            Err(error) => return refuse(&error),
        },
    };
    let logging = match config::logging(&flags) {
        Ok(logging) => logging,
        Err(error) => return refuse(&error),
    };
    if let Err(error) = logging.start() {
        return refuse(&error);
    }
    if let Some(path) = file {
        tracing::info!(
            path,
            "loaded server configuration, other configuration command line flags and environment variables will be \
             ignored if provided"
        );
    }
    for warning in &flags.warnings {
        tracing::warn!("{warning}");
    }
    let config = match Config::from_flags(&flags) {
        Ok(config) => config,
        Err(error) => {
            tracing::error!(target: logging::FATAL, "{error}");
            return ExitCode::FAILURE;
        }
    };
    match run(config) {
        Ok(()) => start::end(libc::EXIT_SUCCESS),
        Err(error) => {
            tracing::error!(target: logging::FATAL, "{error:#}");
            start::end(libc::EXIT_FAILURE)
        }
    }
}

fn run(config: Config) -> anyhow::Result<()> {
    memory::use_huge_pages(false);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    workers::rest_when_idle(&runtime);
    runtime.spawn(memory::use_huge_pages_when_large());
    let ended = runtime.block_on(start::run(config, Mode::Standalone, |_| memory::release(), None));
    // So that the store is closed before the process ends; a read that still blocks then has nobody to answer.
    runtime.shutdown_timeout(CLOSE_MAX);
    ended
}

fn refuse(error: &dyn std::error::Error) -> ExitCode {
    eprintln!("pintle: {error}");
    ExitCode::FAILURE
}

/// Unlike `print!`, it does not panic when the reader has gone, as in `etcd --version | head -1`.
fn print(text: &str) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => refuse(&error),
        _ => ExitCode::SUCCESS,
    }
}

fn version() -> String {
    format!(
        "etcd Version: {ETCD_VERSION}\nPintle Version: {}\nGit SHA: {}\nOS/Arch: {}/{}\n",
        env!("CARGO_PKG_VERSION"),
        option_env!("PINTLE_COMMIT").unwrap_or("unknown"),
        std::env::consts::OS,
        std::env::consts::ARCH,
    )
}
