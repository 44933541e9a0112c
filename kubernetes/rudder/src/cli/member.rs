//! `rudder member`, `rudder leave` and `rudder adopt`.

use clap::{Args, Subcommand};
use cluster_config::{data_dir::DataDir, options::DataOptions};
use control_plane::membership::{commands, identity};
use tokio_util::sync::CancellationToken;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Lists the servers of the cluster.
    List(DataOptions),
    /// Takes a server out of the cluster, whether it runs or not.
    Remove {
        /// The server's name, as `rudder member list` shows it.
        name: String,
        #[command(flatten)]
        options: ChangeOptions,
    },
    /// Makes this server the cluster's only one, after the majority was lost for good.
    ///
    /// Writes that had not reached this server are lost, so choose the survivor for which `rudder member list` shows
    /// the highest revision. The other servers must join again.
    Recover {
        #[command(flatten)]
        options: ChangeOptions,
        /// Recovers although something listens at another server's address and does not say that it has no majority.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct ChangeOptions {
    #[command(flatten)]
    pub data: DataOptions,

    /// Does not ask for confirmation.
    #[arg(long, short)]
    pub yes: bool,
}

pub async fn run(command: Command, stop: CancellationToken) -> anyhow::Result<()> {
    match command {
        Command::List(data) => commands::list(&DataDir::at(&data.data_dir)).await,
        Command::Remove { name, options } => {
            commands::remove(&DataDir::at(&options.data.data_dir), &name, options.yes, &stop).await
        }
        #[cfg(feature = "embedded-store")]
        Command::Recover { options, force } => {
            let data_dir = DataDir::at(&options.data.data_dir);
            control_plane::recover::run(&data_dir, options.yes, force, restore::on_disk::protect_volumes, &stop).await
        }
        #[cfg(not(feature = "embedded-store"))]
        Command::Recover { .. } => anyhow::bail!("this program was built without a store"),
    }
}

pub async fn leave(options: &ChangeOptions, stop: &CancellationToken) -> anyhow::Result<()> {
    commands::leave(&DataDir::at(&options.data.data_dir), options.yes, stop).await
}

pub async fn adopt(options: &ChangeOptions, stop: &CancellationToken) -> anyhow::Result<()> {
    identity::adopt(&DataDir::at(&options.data.data_dir), options.yes, stop).await
}
