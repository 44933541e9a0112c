//! `rudder backup promote`: a running trial becomes the replacement of the clusters that it descends from. It keeps its
//! branch of the backup target.

use anyhow::{Context as _, ensure};
use backup::stored;
use clap::Args;
use client::{Get, Put};
use cluster_config::options::{DataOptions, backup::StorageOptions};
use control_plane::membership::{self, identity};
use lifecycle::plan;
use offline::backup::Time;
use target::{place::Place, source::SourceOptions};
use terminal::confirm;
use tokio_util::sync::CancellationToken;

use crate::{
    activity,
    replacement::{self, Replacement},
};

const ADVICE: &str = "give the --backup-dir or --backup-s3 that the original cluster has used";

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    /// Stops the original although its backups still grow.
    #[arg(long)]
    force: bool,

    /// Does not ask for confirmation.
    #[arg(long, short)]
    yes: bool,

    #[command(flatten)]
    data: DataOptions,

    #[command(flatten)]
    storage: StorageOptions,

    #[command(flatten)]
    activity: activity::Options,
}

pub(crate) async fn run(options: Options, stop: &CancellationToken) -> anyhow::Result<()> {
    let Options { force, yes, data, storage, activity } = options;
    let source = SourceOptions { data, storage, from: Vec::new(), from_server: None };
    let store = membership::connect(&source.data_dir())?;
    let lineage = identity::lineage(&store).await?;
    let trial = lineage.branch().context("this cluster is not a test restore")?;
    let found = store.get(Get::key(stored::CLUSTER_KEY)).await.context("store")?;
    let cluster = found.kvs.first().and_then(|pair| stored::uid(&pair.value)).context("the cluster has no id")?;
    let places = Place::all(&source)?;
    ensure!(!places.is_empty(), ADVICE);
    // No server would look for the statement in a mistyped or unmounted place.
    for place in &places {
        let has_backups = place.has_backups_of(&source.storage, &cluster).await.with_context(|| place.to_string())?;
        ensure!(has_backups, "{place} has no backups of this cluster: {ADVICE}");
    }

    let succession = plan::promotion(&lineage, force);
    let readings = replacement::read(places, &source.storage, &cluster, &succession).await;
    let mut replacement = Replacement::plan(succession, readings, Time::now().unix_ms)?;
    println!("{}This test restore REPLACES its original.{}", replacement.warnings, replacement.describe_places());
    let own_store = found.header.map(|header| header.cluster_id);
    let watch = activity::Watch { options: &activity, flags: &source.storage, cluster: &cluster, own_store };
    replacement.check_activity(watch, stop).await?;
    if !yes {
        confirm::ask("The original's backups of objects then expire.", stop).await?;
    }
    // The store comes first, because it starts the backups. A replacement stops the trial that a statement names, and
    // can tell only by its backups that it still runs.
    let promoted = serde_json::to_vec(&replacement.succession.lineage)?;
    store.put(Put::new(identity::LINEAGE_KEY, promoted)).await.context("store")?;
    store.put(Put::new(identity::PROMOTED_KEY, trial.to_owned())).await.context("store")?;
    replacement.record(&source, &cluster).await?;
    println!("The test restore is promoted. It backs up its volumes to volumes-trial-{trial}: do not delete that.");
    Ok(())
}
