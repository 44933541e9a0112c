//! `rudder backup promote`: a running trial becomes the replacement of the clusters that it descends from. It keeps its
//! branch of the backup target.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use backup::{replacement::Statement, stored};
use clap::Args;
use client::{Get, Put};
use cluster_config::options::{DataOptions, backup::StorageOptions};
use control_plane::membership::{self, identity};
use lifecycle::{lineage::Lineage, plan};
use offline::backup::Time;
use target::{Target, place::Place, source::SourceOptions};
use terminal::confirm;
use tokio_util::sync::CancellationToken;

use crate::activity;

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
    let trial = lineage.branch().context("this cluster is no trial")?;
    let flags = &source.storage;
    let places = Place::all(&source)?;
    ensure!(!places.is_empty(), "give the --backup-dir or --backup-s3 that the original cluster has used");
    let found = store.get(Get::key(stored::CLUSTER_KEY)).await.context("store")?;
    let cluster = found.kvs.first().and_then(|pair| stored::uid(&pair.value)).context("the cluster has no id")?;
    check_places(flags, &cluster).await?;
    if !force {
        let own_store = found.header.map(|header| header.cluster_id);
        let watch = activity::Watch { options: &activity, flags, cluster: &cluster, own_store };
        for seen in watch.all(&places, stop).await? {
            plan::promote(&seen, force)?;
        }
    }
    let known = known_trials(&places, flags, &cluster, &lineage).await?;
    let branches = plan::promoted_over(&lineage, force, |trial| known.contains(trial));
    let mut targets: Vec<_> =
        branches.into_iter().flat_map(|branch| Target::in_places(&places, flags, branch)).collect();
    // They come first, because the new statement overwrites the one that names them.
    for other in Statement::promoted(&targets, &cluster, &lineage).await? {
        targets = [Target::in_places(&places, flags, Some(&other)), targets].concat();
    }
    let epoch = Statement::next_epoch(&targets, &cluster).await?;
    let places = targets.iter().map(|target| &*target.place).collect::<Vec<_>>().join(", ");
    println!("This trial REPLACES its original, whose servers stop for good if they back up to: {places}.");
    if !yes {
        confirm::ask("The original's backups of objects then expire.", stop).await?;
    }
    let server = source.data_dir().node_name(None)?;
    // The store comes first, because it starts the backups. A replacement stops the trial that a statement names, and
    // can tell only by its backups that it still runs.
    let promoted = serde_json::to_vec(&plan::promoted_lineage(&lineage, force))?;
    store.put(Put::new(identity::LINEAGE_KEY, promoted)).await.context("store")?;
    store.put(Put::new(identity::PROMOTED_KEY, trial.to_owned())).await.context("store")?;
    let statement = Statement { epoch, server, time: Time::now().to_string(), trial: Some(trial.to_owned()) };
    for target in &targets {
        statement.write(target, &cluster).await.with_context(|| format!("{}; repeat the command", target.place))?;
    }
    println!("The trial is promoted. It backs up its volumes to volumes-trial-{trial}: do not delete that.");
    Ok(())
}

/// The trials that have a statement in their branch, or that one names, as far as `lineage` descends from their branches.
async fn known_trials(
    places: &[Place],
    flags: &StorageOptions,
    cluster: &str,
    lineage: &Lineage,
) -> anyhow::Result<BTreeSet<String>> {
    let mut trials = BTreeSet::new();
    for branch in lineage.inherited() {
        for target in Target::in_places(places, flags, branch) {
            let read = Statement::read(&target, cluster).await;
            if let Some(statement) = read.with_context(|| format!("the promotion needs {}", target.place))? {
                trials.extend(branch.map(str::to_owned).into_iter().chain(statement.trial));
            }
        }
    }
    Ok(trials)
}

/// Refuses a mistyped or unmounted place, where no server would look for the statement.
async fn check_places(storage: &StorageOptions, cluster: &str) -> anyhow::Result<()> {
    const ADVICE: &str =
        "has no backups of this cluster: give the --backup-dir or --backup-s3 that the original has used";
    let directory = storage.backup_dir.clone().map(Place::Directory);
    for place in directory.into_iter().chain(storage.backup_s3.clone().map(Place::Bucket)) {
        ensure!(place.has_backups_of(storage, cluster).await.with_context(|| place.to_string())?, "{place} {ADVICE}");
    }
    Ok(())
}
