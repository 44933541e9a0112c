//! The command line of `rudder rotate`, `rudder encrypt-secrets` and `rudder certificates`.

use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use cluster_config::{
    data_dir::DataDir,
    options::{DataOptions, parse_duration},
};
use control_plane::rotation::steps::Rotation;
use credentials::key_files::Target;
use tokio_util::sync::CancellationToken;

use super::certificates;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Replaces a key of the cluster without downtime. Run again, it continues an interrupted rotation.
    #[command(subcommand)]
    Rotate(Rotate),
    /// Turns on the encryption of Secrets at rest, and rewrites those that are stored.
    EncryptSecrets(Options),
    /// Lists this machine's certificates with their expiry.
    Certificates(DataOptions),
}

#[derive(Debug, Subcommand)]
pub enum Rotate {
    /// Replaces the certificate authorities. At the end, earlier certificates and join tokens stop working.
    Authority {
        #[command(flatten)]
        options: Options,
        /// Stops before the old CA is revoked, so that kubeconfigs can be replaced. Run again to finish.
        #[arg(long)]
        keep_old: bool,
    },
    /// Replaces the key that signs service account tokens. At the end, earlier tokens stop working.
    ServiceAccountKey {
        #[command(flatten)]
        options: Options,
        /// Stops before the old key is revoked, so that tokens can be replaced. Run again to finish.
        #[arg(long)]
        keep_old: bool,
        /// How long programs in pods get to read their new tokens.
        #[arg(long, default_value = "90s", value_parser = parse_duration)]
        grace: Duration,
    },
    /// Replaces the key that encrypts Secrets, and rewrites all of them.
    EncryptionKey(Options),
    /// Shows the rotation in progress, whom it waits for, and how the Secrets are encrypted.
    Status(DataOptions),
}

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    pub data: DataOptions,

    /// How long each step waits for servers and nodes.
    #[arg(long, default_value = "2m", value_parser = parse_duration)]
    pub timeout: Duration,

    /// After the timeout, continues without those that have not answered.
    #[arg(long)]
    pub force: bool,
}

pub async fn run(command: Command, stop: CancellationToken) -> anyhow::Result<()> {
    let open = |options: &Options| Rotation::open(&options.data.data_dir, options.timeout, options.force);
    let work = async {
        match &command {
            Command::Rotate(Rotate::Authority { options, keep_old }) => {
                open(options)?.run(Target::Authority, *keep_old, Duration::ZERO).await
            }
            Command::Rotate(Rotate::ServiceAccountKey { options, keep_old, grace }) => {
                open(options)?.run(Target::ServiceAccountKey, *keep_old, *grace).await
            }
            Command::Rotate(Rotate::EncryptionKey(options)) => {
                open(options)?.run(Target::EncryptionKey, false, Duration::ZERO).await
            }
            Command::Rotate(Rotate::Status(data)) => {
                Rotation::open(&data.data_dir, Duration::ZERO, false)?.status().await
            }
            Command::EncryptSecrets(options) => open(options)?.encrypt_secrets().await,
            Command::Certificates(data) => certificates::print(&DataDir::at(&data.data_dir)),
        }
    };
    stop.run_until_cancelled(work).await.context("interrupted: the same command continues from here")?
}
