//! `rudder dev`: a throwaway cluster with the real API server, controllers and scheduler, and simulated nodes.
//!
//! It needs no privileges, writes only below one temporary directory, and reads none of the machine's settings. Its
//! keys are always new, also in a copy of a real cluster.
//!
//! | module | job |
//! |---|---|
//! | `cluster` | starts the store, the API server, the controllers and the scheduler |
//! | `nodes` | the simulated nodes and their pods |
//! | `copy` | fills the store from a backup |
//! | `egress` | the proxy for the API server's outgoing connections |
//! | [`envtest`] | with `--envtest`: the API server and the store as programs that envtest starts |
//! | `command` | the user's command, and signals |
//! | `shell` | refuses a shell whose startup files replace `KUBECONFIG` |
//! | [`directory`] | the temporary directory, and the process that removes it after a kill |

mod cluster;
mod command;
mod copy;
pub mod directory;
mod egress;
pub mod envtest;
mod nodes;
mod shell;

use std::{
    ffi::OsString,
    io::{self, Write as _},
};

use clap::Args;
use control_plane::store::Store;

use self::{cluster::Cluster, command::Signals, directory::Directory};

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    /// How many simulated nodes are created, up to 1000. [default: 1, and 0 with --from-backup]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(..=1000))]
    nodes: Option<u16>,

    /// Starts no cluster, and makes the command's envtest suites start Rudder in place of kube-apiserver and etcd.
    #[arg(long, requires = "command", conflicts_with_all = ["nodes", "from_backup"])]
    envtest: bool,

    /// What the cluster logs to standard error: error, warn, info or debug.
    #[arg(long, value_name = "LEVEL", default_value = "error")]
    pub log: String,

    #[command(flatten)]
    backup: restore::export::Options,

    /// The command to run with KUBECONFIG set. Without one, the cluster runs until Ctrl-C.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl Options {
    /// Whether the user is about to run kubectl: as the command, in its shell, or in another terminal.
    pub fn needs_kubectl(&self) -> bool {
        self.command.first().is_none_or(|program| program == "kubectl") || shell::interactive(&self.command).is_some()
    }
}

/// Runs the cluster until the command ends, or without one until a signal. Returns the exit status.
///
/// It must be polled on the main thread: the kernel kills the command when the thread that started it ends.
pub async fn run(options: &Options) -> anyhow::Result<i32> {
    shell::check_startup_files(&options.command)?;
    let mut signals = Signals::listen()?;
    let directory = Directory::create()?;
    if options.envtest
        && let [program, arguments @ ..] = &options.command[..]
    {
        return envtest::run(program, arguments, &directory, &mut signals).await;
    }
    let mut store = cluster::start_store(&directory).await?;
    let result = serve(options, &directory, &mut store, &mut signals).await;
    store.stop().await;
    result
}

async fn serve(
    options: &Options,
    directory: &Directory,
    store: &mut Store,
    signals: &mut Signals,
) -> anyhow::Result<i32> {
    let interrupted = signals.interrupted();
    let start = async {
        let copied = if options.backup.is_given() {
            Some(copy::load(&options.backup, directory, &cluster::store_endpoint(directory), &interrupted).await?)
        } else {
            None
        };
        let nodes = options.nodes.unwrap_or(u16::from(copied.is_none()));
        Cluster::start(directory, store, nodes, copied).await
    };
    let cluster = tokio::select! {
        biased;
        signal = signals.next() => return Ok(command::status_after(signal)),
        started = start => started?,
    };
    let used = async {
        if let [program, arguments @ ..] = &options.command[..] {
            return command::run(program, arguments, &cluster.kubeconfig, &[], signals).await;
        }
        eprintln!("The cluster is ready. Ctrl-C removes it. In another terminal:");
        let quoted = cluster.kubeconfig.display().to_string().replace('\'', r"'\''");
        writeln!(io::stdout(), "export KUBECONFIG='{quoted}'")?;
        signals.next().await;
        anyhow::Ok(0)
    };
    let result = tokio::select! {
        status = used => status,
        failure = store.failed() => Err(failure.into_error()),
    };
    cluster.stop().await;
    result
}
