//! `rudder restore`, in three steps. `--dry-run` ends when the plan is printed.
//!
//! 1. [`facts`] rebuilds the store and the [`keys`] in scratch directories, and reads them, this machine and the target.
//! 2. [`plan`] decides from the facts and the flags, without I/O.
//! 3. [`apply`] checks that the cluster has stopped, and puts the store and the keys in place of the present ones.
//!
//! [`volumes`] and [`recovery`] are the volumes' part of the first two.

mod apply;
mod facts;
mod keys;
mod plan;
mod recovery;
mod volumes;

use std::path::PathBuf;

use anyhow::{anyhow, ensure};
use clap::Args;
use local_volume::state::Grace;
use offline::backup::catalog::Goal;
use target::{moment, source::SourceOptions};
use tokio_util::sync::CancellationToken;

use self::apply::Staging;
pub(crate) use self::apply::{protect_volumes, set_aside};
use crate::activity;

#[derive(Debug, Clone, Args)]
#[group(skip)]
pub struct Options {
    /// The moment to go back to: '10 minutes ago', 2026-11-21T18:00:00Z, or a revision.
    #[arg(long, value_name = "MOMENT", default_value = "newest", value_parser = moment::parse)]
    to: Goal,

    /// The cluster's id or the beginning of it, if there are backups of several.
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,

    /// The name or the path of a keys-TIME.json of the backups, to use instead of the newest.
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,

    /// How long after the start a node may stay silent before its volumes are restored on another, or 'forever'.
    /// [default: until its Node is deleted]
    #[arg(long, value_name = "DURATION", value_parser = recovery::parse_grace)]
    wait_for_nodes: Option<Grace>,

    /// Does all the checks, and changes nothing.
    #[arg(long)]
    dry_run: bool,

    /// Replaces the original cluster: its servers stop for good, and its backups are continued. Without it, a restore
    /// anywhere but on one of the cluster's servers is a test restore, which leaves the original and its backups alone.
    #[arg(long)]
    replace: bool,

    /// Restores although the cluster still runs on other servers. Without --replace, it is a test restore.
    #[arg(long)]
    force: bool,

    /// Does not ask for confirmation.
    #[arg(long, short)]
    yes: bool,

    #[command(flatten)]
    source: SourceOptions,

    #[command(flatten)]
    activity: activity::Options,
}

pub async fn run(options: &Options, stop: &CancellationToken) -> anyhow::Result<()> {
    let data_dir = options.source.data_dir();
    ensure!(!data_dir.is_worker(), "this machine is a worker: take it out with `rudder reset` first");
    data_dir.check_is_free()?;
    let options = &Options { source: options.source.or_recorded()?, ..options.clone() };
    let backups = facts::open_backups(options).await?;
    // A dry run may go on beside the server.
    let _lock = (!options.dry_run).then(|| data_dir.lock()).transpose()?;
    let staging = Staging::new(&data_dir)?;
    let planned = facts::read(options, &backups, &staging, stop, |facts, store| {
        let plan = plan::make(facts, options)?;
        // The rebuilt store is open only now. It is still a scratch copy.
        apply::write(store, &plan.writes)?;
        Ok(plan)
    });
    let (plan, moment) = planned.await.map_err(unchanged)?;
    plan.print(moment);
    if options.dry_run {
        ensure!(
            plan.has_all_data,
            "the objects can be restored, but not the data of every claim: see the warnings above\nNothing was changed."
        );
        println!("It can be restored. Nothing was changed.");
        return Ok(());
    }
    apply::run(plan, options, &staging, stop).await
}

fn unchanged(error: anyhow::Error) -> anyhow::Error {
    anyhow!("{error:#}\nNothing was changed.")
}
