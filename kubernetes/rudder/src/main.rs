//! The `rudder` binary: a whole cluster, a worker node, or one component under upstream's name.
//!
//! | command | module |
//! |---|---|
//! | `rudder` | [`cluster`]: the store, the control plane and a node |
//! | `rudder join`, `rudder token` | [`join`]: a worker node or a further server |
//! | `rudder leave`, `rudder member` | [`membership`]: the servers of a cluster |
//! | `rudder rotate`, `encrypt-secrets`, `certificates`, `kubeconfig` | [`credentials`]: encryption at rest, new keys and users |
//! | `rudder reset`, `rudder replace-authority` | [`reset`], [`replace_authority`] |
//! | `rudder console` | [`console`]: a web page about the cluster |
//! | `rudder check-config` | [`config`], which also reads the configuration file for every command |
//! | `rudder doctor`, `rudder status` | [`doctor`], [`status`]: what is wrong with a machine or a cluster, as [`findings`] |
//! | `rudder backup`, `rudder restore` | [`backup`]: backups of the store and the keys |
//! | `rudder history`, `rudder undelete` | [`history`] |
//! | `rudder why`, `kubectl why` | [`why`]: what is wrong with an object or a connection |
//! | `rudder apiserver`, `controller-manager`, `scheduler`, `kubelet`, `proxy` | [`components`] |
//! | `rudder --help`, `rudder completion`, `rudder man` | [`help`] |
//!
//! The commands are built from the modules below. Imports point down this list.
//!
//! | modules | job |
//! |---|---|
//! | [`node`], [`metrics_api`] | the kubelet and the network of one node; `metrics.k8s.io` |
//! | [`monitoring`] | the metrics of components without a server of their own |
//! | [`balancer`] | a worker's choice of API server |
//! | [`built_ins`], [`wireguard`], [`cloud`], [`manifests`] | `--disable`; `--wireguard`; `--cloud-provider`; the directory of manifests |
//! | [`settings`], [`registries`], [`images`] | the parts' own settings; mirrors and credentials; image archives |
//! | [`addons`], [`cluster_info`] | the objects that Rudder adds to a cluster |
//! | [`preflight`], [`confirm`], [`options`], [`caller`] | checks before a command runs; the command line; the caller's kubeconfig |
//! | [`data_dir`], [`kubeconfig`], [`certificates`], [`ranges`], [`families`] | the state on disk |
//! | [`containerd`], [`pause_image`], [`systemd`], [`host`] | the machine |
//! | [`supervisor`], [`files`], [`limits`], [`allocator`], [`table`], [`progress`], [`version`] | restarts of failed components, atomic writes, kernel settings, memory, output |
//! | [`yaml`], [`directory`] | reading the files that people write, and noticing their changes |
//!
//! Under the names `rudder-dns` and `rudder-ingress` the program is one of the processes that outlive `rudder`.
//! [`process`] wraps every command with logging, the async runtime and signal handling.

mod addons;
mod allocator;
#[cfg(feature = "embedded-store")]
mod backup;
mod balancer;
mod built_ins;
mod caller;
mod certificates;
mod cloud;
mod cluster;
mod cluster_info;
mod components;
mod config;
mod confirm;
mod console;
mod containerd;
mod credentials;
mod data_dir;
mod directory;
mod doctor;
mod families;
mod files;
mod findings;
mod help;
#[cfg(feature = "embedded-store")]
mod history;
mod host;
mod images;
mod join;
mod kubeconfig;
mod limits;
mod manifests;
mod membership;
mod metrics_api;
mod monitoring;
mod node;
mod options;
mod pause_image;
mod preflight;
mod process;
mod progress;
mod ranges;
mod registries;
mod replace_authority;
mod reset;
mod settings;
mod status;
mod supervisor;
mod systemd;
mod table;
mod version;
mod why;
mod wireguard;
mod yaml;

use std::process::ExitCode;

use anyhow::Context as _;
use components::Component;
use membership::commands;
use options::Command;
use process::run;

fn main() -> ExitCode {
    limits::raise_open_files();
    limits::share_malloc_arena();
    let arguments: Vec<String> = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()).collect();
    if let [program, arguments @ ..] = &arguments[..]
        && program == node::dns::PROGRAM
    {
        // SAFETY: the process has one thread so far.
        return unsafe { node::dns::main(arguments) };
    }
    if arguments == [ingress::process::PROGRAM] {
        // SAFETY: the process has one thread so far.
        return unsafe { ingress::process::main(Box::pin(limits::return_freed_memory())) };
    }
    match Component::select(&arguments).filter(|_| !why::is_plugin()) {
        Some((component, arguments)) => run_component(component, arguments),
        None => run_command(),
    }
}

fn run_component(component: &Component, arguments: &[String]) -> ExitCode {
    if arguments == ["--version"] {
        println!("Kubernetes {}", apiserver::VERSION);
        return ExitCode::SUCCESS;
    }
    match component.parse(arguments) {
        Ok(flags) => run("info", |stop| component.run(flags, stop)),
        Err(flags::Error::Help) => {
            print!("{}", component.help());
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("rudder {}: {error}", component.command);
            ExitCode::from(2)
        }
    }
}

/// Runs one of Rudder's own commands.
fn run_command() -> ExitCode {
    // SAFETY: the process has one thread so far.
    unsafe { systemd::load_settings() };
    let line = config::parse();
    if line.needs_root()
        && let Err(error) = preflight::root()
    {
        eprintln!("rudder: {error}");
        return ExitCode::FAILURE;
    }
    // Whatever the caller's umask is, nothing that Rudder creates may be writable for other users.
    // SAFETY: umask cannot fail.
    unsafe { libc::umask(libc::umask(0o022) | 0o022) };
    // SAFETY: the process has one thread so far.
    unsafe {
        if let Some(Command::Join(options) | Command::Doctor(doctor::Options { join: options, .. })) = &line.command {
            join::hide_token(options);
        }
        systemd::take_notify_socket();
    }
    match line.command {
        None => run(&line.options.node.log.clone(), |stop| async {
            config::check::before_start(&line.options.node, Some(&line.options))?;
            cluster::run(line.options, stop).await
        }),
        Some(Command::Join(options)) => run(&options.cluster.node.log.clone(), |stop| async {
            config::check::before_start(&options.cluster.node, options.role.control_plane.then_some(&options.cluster))?;
            join::run(options, stop).await
        }),
        Some(Command::CheckConfig(options)) => run("warn", |_| async move { config::check::run(&options) }),
        Some(Command::Console(options)) => run("warn", |stop| console::run(*options, stop)),
        Some(Command::Status(options)) => {
            run(
                "warn",
                |stop| async move { stop.run_until_cancelled(status::run(&options)).await.context("interrupted")? },
            )
        }
        Some(Command::Doctor(options)) => {
            run(
                "warn",
                |stop| async move { stop.run_until_cancelled(doctor::run(options)).await.context("interrupted")? },
            )
        }
        Some(Command::Credentials(command)) => run("warn", |stop| credentials::commands::run(command, stop)),
        Some(Command::Token(options::TokenOptions { command: Some(command), .. })) => {
            run("warn", |_| credentials::tokens::run(command))
        }
        Some(Command::Token(options)) if options.control_plane => run("warn", |_| async move {
            membership::token::create(&data_dir::DataDir::at(&options.data.data_dir), options.ttl).await
        }),
        Some(Command::Kubeconfig(options)) => run("warn", |_| async move { credentials::users::run(&options) }),
        Some(Command::Completion { shell }) => run("warn", |_| async move { help::generate::completion(shell) }),
        Some(Command::Man { directory }) => run("warn", |_| async move { help::generate::man_pages(&directory) }),
        Some(Command::Leave(options)) => run("warn", |stop| async move { commands::leave(&options, &stop).await }),
        Some(Command::Member(command)) => run("warn", |stop| run_member_command(command, stop)),
        Some(Command::Token(options)) => run("warn", |_| async move { join::create_token(&options).await }),
        Some(Command::Reset(options)) => {
            run(&options.cluster.node.log.clone(), |stop| async move { reset::run(&options, &stop).await })
        }
        Some(Command::ReplaceAuthority { data, yes }) => {
            run("warn", |stop| async move { replace_authority::run(&data.data_dir, yes, &stop).await })
        }
        #[cfg(feature = "embedded-store")]
        Some(Command::Backups(command)) => run("warn", |stop| command.run(stop)),
        Some(Command::Why(options)) => why::run(&options),
        Some(Command::Version) => {
            println!("rudder {}", *version::WITH_KUBERNETES);
            ExitCode::SUCCESS
        }
    }
}

async fn run_member_command(
    command: commands::Command,
    stop: tokio_util::sync::CancellationToken,
) -> anyhow::Result<()> {
    match command {
        commands::Command::List(data) => commands::list(&data_dir::DataDir::at(&data.data_dir)).await,
        commands::Command::Remove { name, options } => commands::remove(&name, &options, &stop).await,
        #[cfg(feature = "embedded-store")]
        commands::Command::Recover(options) => cluster::recover::run(&options, &stop).await,
        #[cfg(not(feature = "embedded-store"))]
        commands::Command::Recover(_) => anyhow::bail!("this program was built without a store"),
    }
}
