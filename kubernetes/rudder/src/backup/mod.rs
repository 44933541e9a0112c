//! Backups of a cluster: the store's continuous backup and the keys, in a directory and optionally in S3.
//!
//! ```text
//! the store ─────> <backup-dir>/<series>/<cluster>/<member>/   ─┐
//! pki/ ─> keeper ─> <backup-dir>/<series>/keys-<time>.json      ─┴─> s3::mirror ─> s3://bucket/prefix/<series>/
//! ```
//!
//! | module | job |
//! |---|---|
//! | [`restore`], [`inspect`] | `rudder restore`; `rudder backup list` and `verify` |
//! | [`keeper`] | what a running server does besides its store |
//! | [`collection`], [`moment`] | the backups that a command reads, and which of them has a moment |
//! | [`s3`] | the S3 client, and the mirror of a series in a bucket |
//! | [`series`], [`keys`] | the backups of one store on one server; the saved `pki` directory |
//! | [`options`], [`scratch`] | flags; temporary directories |

pub mod collection;
mod inspect;
mod keeper;
mod keys;
pub mod moment;
mod options;
mod restore;
mod s3;
pub mod scratch;
mod series;

use std::{
    io::{self, Write as _},
    path::PathBuf,
    time::SystemTime,
};

use anyhow::Context as _;
use clap::Subcommand;
use tokio_util::sync::CancellationToken;

pub use self::{
    keeper::{Keeper, STALE, check, prepare, store_arguments},
    options::{Options, SourceOptions},
};
use crate::{data_dir::DataDir, history};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Shows and checks the backups.
    #[command(subcommand)]
    Backup(inspect::Command),
    /// Brings the cluster back from its backups, as it was at any moment, with this machine as its only server.
    Restore(restore::Options),
    /// Shows the past versions of an object.
    History(history::ShowOptions),
    /// Brings back a deleted object, or a namespace with its objects.
    Undelete(history::UndeleteOptions),
}

impl Command {
    pub async fn run(self, stop: CancellationToken) -> anyhow::Result<()> {
        let command = async {
            match self {
                Self::Backup(command) => command.run(&stop).await,
                Self::Restore(options) => restore::run(&options, &stop).await,
                Self::History(options) => history::show(&options, &stop).await,
                Self::Undelete(options) => history::undelete(&options, &stop).await,
            }
        };
        stop.run_until_cancelled(command).await.context("interrupted")?
    }
}

/// Prints a command's output. A reader that has left, such as `head`, is not an error.
pub fn print(text: &str) -> io::Result<()> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// When the store last added to this server's series. `dir` is `--backup-dir`.
pub fn last_write(data_dir: &DataDir, dir: Option<PathBuf>) -> Option<SystemTime> {
    let name = std::fs::read_to_string(data_dir.backup_series()).ok().filter(|name| series::is_name(name))?;
    series::last_write(&dir.unwrap_or_else(|| series::default_dir(data_dir)).join(name))
}

/// The backups in the data directory, and the stores that restores have set aside. They hold the cluster's keys.
pub fn kept_in(data_dir: &DataDir) -> Vec<PathBuf> {
    let mut kept = restore::set_aside(data_dir);
    kept.extend(Some(series::default_dir(data_dir)).filter(|dir| dir.exists()));
    kept
}

/// For `rudder reset`: removes temporary directories, and deletes the backups in the data directory or says that they stay.
pub fn reset(data_dir: &DataDir, delete: bool) -> anyhow::Result<()> {
    scratch::remove_abandoned(data_dir.path());
    scratch::remove_abandoned(&data_dir.store());
    for dir in kept_in(data_dir) {
        if !delete {
            println!(
                "kept {}, with the cluster's objects and keys; `rudder reset --backups` deletes it",
                dir.display()
            );
        } else if dir == series::default_dir(data_dir) {
            // It may be a disk of its own, or a link to one, with other files.
            series::list(&dir)?.iter().try_for_each(|series| series::remove(series))?;
            let _ = std::fs::remove_dir(&dir);
        } else {
            kubelet::remove_tree(&dir)?;
        }
    }
    Ok(())
}
