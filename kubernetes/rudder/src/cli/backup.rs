//! `rudder backup`, `rudder restore`, `rudder history`, `rudder undelete` and `rudder volume`.

use anyhow::Context as _;
use clap::Subcommand;
use restore::{history, inspect};
use tokio_util::sync::CancellationToken;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Shows and checks the backups.
    #[command(subcommand)]
    Backup(inspect::Command),
    /// Brings the cluster back from its backups, as it was at any moment, with this machine as its only server.
    Restore(restore::restore::Options),
    /// Shows the past versions of an object.
    History(history::show::Options),
    /// Brings back a deleted object, or a namespace with its objects.
    Undelete(history::undelete::Options),
    /// Lists, backs up, restores and moves the data of claims.
    #[command(subcommand)]
    Volume(volume_backup::commands::Command),
}

impl Command {
    pub async fn run(self, stop: CancellationToken) -> anyhow::Result<()> {
        let command = async {
            match self {
                Self::Backup(command) => command.run(&stop).await,
                Self::Restore(options) => restore::restore::run(&options, &stop).await,
                Self::History(options) => history::show::run(&options, &stop).await,
                Self::Undelete(options) => history::undelete::run(&options, &stop).await,
                Self::Volume(command) => command.run(&stop).await,
            }
        };
        stop.run_until_cancelled(command).await.context("interrupted")?
    }
}
