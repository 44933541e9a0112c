//! Rudder's own commands, with a module for each. The flags of single components are in the crate `components`.
//!
//! [`parse`] adds the configuration file to the command line, and [`help`] lays out `--help`, completions and man pages.
//! [`caller`] and [`output`] have flags that several commands share.

#[cfg(feature = "embedded-store")]
mod backup;
mod caller;
mod certificates;
mod console;
mod credential_plugin;
#[cfg(feature = "embedded-store")]
mod dev;
mod doctor;
mod help;
mod image;
mod ingress_migration;
mod join;
mod kubeconfig;
mod maintenance;
mod member;
mod output;
mod parse;
mod reset;
mod rotate;
mod status;
mod token;
pub mod why;

use std::{path::PathBuf, process::ExitCode};

use anyhow::Context as _;
use clap::{Parser, Subcommand};
use cluster_config::{
    data_dir::DataDir,
    options::{ClusterOptions, DataOptions, JoinOptions},
    unit,
};
use control_plane::{membership::chosen::ChosenTokens, replace_authority};
use diagnostics::config_check;
use host::{privileges, systemd};

use self::{
    reset::{ResetOptions, hide_unused},
    token::TokenOptions,
};
use crate::{process, server, version};

/// A whole Kubernetes cluster in one process. Without a command, it runs a server.
///
/// The server is that of the data directory, or the first of a new cluster. Each setting is also an environment variable
/// and a key of the configuration file.
#[derive(Debug, Parser)]
#[command(
    name = "rudder",
    version = version::WITH_KUBERNETES.as_str(),
    propagate_version = true,
    args_conflicts_with_subcommands = true
)]
pub struct CommandLine {
    #[command(subcommand)]
    pub command: Option<Command>,

    /// The configuration file. Its drop-ins are in FILE.d. [default: /etc/rudder/config.yaml]
    #[arg(long, global = true, env = "RUDDER_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,

    #[command(flatten)]
    pub options: ClusterOptions,
}

impl CommandLine {
    /// Whether the command reads the data directory or changes the machine.
    pub fn needs_root(&self) -> bool {
        match &self.command {
            #[cfg(feature = "embedded-store")]
            Some(Command::Backups(_)) => true,
            None | Some(Command::Join(_) | Command::Leave(_) | Command::Member(_) | Command::Reset(_)) => true,
            Some(Command::Adopt(_) | Command::Token(_) | Command::Kubeconfig(_) | Command::Image(_)) => true,
            Some(Command::Credentials(_) | Command::ReplaceAuthority { .. }) => true,
            Some(Command::Upgrade(_) | Command::Reboot(_)) => true,
            _ => false,
        }
    }
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Runs a throwaway cluster with simulated nodes, without root.
    ///
    /// It has the real API server, controllers and scheduler, and runs no containers. It ignores the configuration
    /// file, the variables and the data directory, and leaves nothing behind. The exit status is that of the command.
    #[cfg(feature = "embedded-store")]
    Dev(Box<dev::Options>),
    /// Makes this machine a worker or a further server of a cluster that runs elsewhere.
    #[command(args_override_self = true)]
    Join(JoinOptions),
    /// Prints the command with which another machine joins this cluster.
    Token(TokenOptions),
    /// Takes this server out of its cluster, and stops it.
    Leave(member::ChangeOptions),
    /// Makes a data directory that was moved here this machine's own.
    ///
    /// It is refused while the directory's node runs on another machine. On an only server's own machine, it accepts a
    /// store that was replaced by hand.
    Adopt(member::ChangeOptions),
    /// Lists and removes servers, and recovers a cluster that has lost their majority.
    #[command(subcommand)]
    Member(member::Command),
    /// Upgrades every machine, or takes it back by one release.
    ///
    /// A machine runs the new program before it installs it, and goes back by itself unless that becomes ready.
    Upgrade(maintenance::UpgradeOptions),
    /// Drains and reboots machines, one at a time.
    Reboot(maintenance::RebootOptions),
    /// Removes the pods, the network and the cluster's data from this machine.
    #[command(mut_args = hide_unused)]
    Reset(ResetOptions),
    /// Replaces the certificate authorities and the service account key, which revokes every credential.
    ReplaceAuthority {
        #[command(flatten)]
        data: DataOptions,
        /// Does not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
    #[command(flatten)]
    Credentials(rotate::Command),
    /// Creates a kubeconfig for a further user.
    ///
    /// The user has no permissions until you bind a role to it or to one of its groups. The certificate cannot be
    /// revoked: it stays valid until it expires, or until `rudder rotate authority`.
    Kubeconfig(kubeconfig::Options),
    /// Loads locally built images into this node.
    #[command(subcommand)]
    Image(image::Command),
    /// Prints the completion script for a shell.
    Completion {
        /// The shell that reads the script.
        shell: clap_complete::Shell,
    },
    /// Writes the man pages.
    #[command(hide = true)]
    Man {
        /// The directory for the pages, such as /usr/local/share/man/man8.
        directory: PathBuf,
    },
    /// Serves a web page about the cluster, with your permissions, and prints its link.
    Console(Box<console::Options>),
    /// Shows the servers, the store, the last backup, the certificates and the nodes.
    ///
    /// Exit status: 0 without findings, 3 with only warnings, 4 with an error, 1 if it could not run.
    Status(status::Options),
    /// Checks this machine, before or after the start, and names the fix for each finding.
    ///
    /// Give it the flags of `rudder`, or the address and flags of `rudder join`. It changes nothing, and contacts only
    /// the container runtime, the cluster's servers and store, a closed port of some pods on other nodes, and a backup
    /// target that has no passphrase.
    ///
    /// Exit status: 0 without findings, 3 with only warnings, 4 with an error, 1 if it could not run.
    #[command(mut_args = doctor::adapt_join_flag)]
    Doctor(doctor::Options),
    /// Checks the configuration file, the variables and the flags given, and changes nothing.
    CheckConfig(ClusterOptions),
    #[cfg(feature = "embedded-store")]
    #[command(flatten)]
    Backups(Box<backup::Command>),
    /// Explains what is broken, why an object is not healthy, or whether a pod reaches a Service.
    ///
    /// The exit code is 0 if nothing is wrong, 1 if a problem was found, and 2 if there is no answer.
    Why(why::Options),
    /// Prints the versions of Rudder and of Kubernetes.
    Version,
}

/// Runs one of Rudder's own commands.
pub fn run() -> ExitCode {
    // `rudder dev` uses none of the machine's settings, and its command gets the caller's variables and umask.
    let is_dev = std::env::args_os().nth(1).is_some_and(|command| command == "dev");
    if !is_dev {
        // SAFETY: the process has one thread so far.
        unsafe { unit::load_settings() };
    }
    let line = parse::parse();
    if line.needs_root()
        && let Err(error) = privileges::root()
    {
        eprintln!("rudder: {error}");
        return ExitCode::FAILURE;
    }
    if !is_dev {
        host::process::restrict_umask();
    }
    // SAFETY: the process has one thread so far.
    unsafe {
        if let Some(Command::Join(options) | Command::Doctor(doctor::Options { join: options, .. })) = &line.command {
            join::hide_token(options);
        }
        systemd::take_notify_socket();
    }
    match line.command {
        None => process::run(&line.options.node.log.clone(), |stop| async {
            config_check::before_start(&line.options.node, Some(&line.options))?;
            let chosen = ChosenTokens::for_start(&line.options, None)?;
            server::run(line.options, &chosen, stop).await
        }),
        Some(Command::Join(options)) => process::run(&options.cluster.node.log.clone(), |stop| async {
            config_check::before_start(&options.cluster.node, options.control_plane.then_some(&options.cluster))?;
            join::run(options, stop).await
        }),
        Some(Command::CheckConfig(options)) => process::run("warn", |_| async move {
            process::parse_log(&options.node.log)?;
            config_check::run(&options)
        }),
        #[cfg(feature = "embedded-store")]
        Some(Command::Dev(options)) => dev::run(&options),
        Some(Command::Console(options)) => process::run("warn", |stop| console::run(*options, stop)),
        Some(Command::Status(options)) => process::run("warn", |stop| async move {
            stop.run_until_cancelled(status::run(options)).await.context("interrupted")?
        }),
        Some(Command::Doctor(options)) => process::run("warn", |stop| async move {
            stop.run_until_cancelled(doctor::run(options)).await.context("interrupted")?
        }),
        Some(Command::Credentials(command)) => process::run("warn", |stop| rotate::run(command, stop)),
        // Without a handler, a signal ends a read that waits for its pipe.
        Some(Command::Image(command)) => process::run_with_own_signals("warn", image::run(command)),
        Some(Command::Token(options)) => process::run("warn", |_| token::run(options)),
        Some(Command::Kubeconfig(options)) => process::run("warn", |_| async move { kubeconfig::run(&options) }),
        Some(Command::Completion { shell }) => {
            process::run("warn", |_| async move { help::generate::completion(shell) })
        }
        Some(Command::Man { directory }) => {
            process::run("warn", |_| async move { help::generate::man_pages(&directory) })
        }
        Some(Command::Leave(options)) => {
            process::run("warn", |stop| async move { member::leave(&options, &stop).await })
        }
        Some(Command::Adopt(options)) => {
            process::run("warn", |stop| async move { member::adopt(&options, &stop).await })
        }
        Some(Command::Upgrade(options)) => process::run("warn", |stop| maintenance::upgrade(options, stop)),
        Some(Command::Reboot(options)) => process::run("warn", |stop| maintenance::reboot(options, stop)),
        Some(Command::Member(command)) => process::run("warn", |stop| member::run(command, stop)),
        Some(Command::Reset(options)) => {
            // The default level is a server's. A command says what it does in its output.
            let log = if options.cluster.node.log == "info" { "warn".into() } else { options.cluster.node.log.clone() };
            process::run(&log, |stop| async move { reset::run(&options, &stop).await })
        }
        Some(Command::ReplaceAuthority { data, yes }) => process::run("warn", |stop| async move {
            replace_authority::run(&DataDir::at(&data.data_dir), yes, &stop).await
        }),
        #[cfg(feature = "embedded-store")]
        Some(Command::Backups(command)) => process::run("warn", |stop| command.run(stop)),
        Some(Command::Why(options)) => why::run(&options),
        Some(Command::Version) => {
            println!("rudder {}", *version::WITH_KUBERNETES);
            ExitCode::SUCCESS
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_definition_is_consistent() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn reset_takes_the_flags_of_the_cluster() {
        let line = CommandLine::try_parse_from(["rudder", "reset", "--service-cidr=10.90.0.0/16", "--port=7443", "-y"]);
        assert!(
            matches!(line.unwrap().command, Some(Command::Reset(reset)) if reset.yes && reset.cluster.port == 7443)
        );
    }
}
