//! `rudder volume restore`.

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use cluster_config::options::backup::StorageOptions;
use offline::backup::catalog::Goal;
use schema::time::{self, human_duration};
use target::{moment, source::SourceOptions};
use terminal::confirm;
use tokio_util::sync::CancellationToken;

use super::{Scope, connect, ensure_idle, find, progress, read_cluster, relocate::ensure_unpinned, short_id, update};
use crate::{
    copies::{
        Copies,
        choice::{self, Chosen},
    },
    on_nodes::Inventory,
    sets,
    state::{Kind, Phase, Transfer, Volume, token},
};

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    /// The name of a PersistentVolumeClaim.
    claim: String,

    /// Takes the newest consistent copy at this moment: '10 minutes ago' or 2026-11-21T18:00:00Z.
    #[arg(long, value_name = "TIME", default_value = "newest", value_parser = moment::parse)]
    to: Goal,

    /// Restores on this node, as when the claim's own is lost.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,

    /// Also restores the claims that share a pod with it, all to one moment.
    #[arg(long)]
    together: bool,

    /// Takes the newest copy even if it may be inconsistent.
    #[arg(long)]
    allow_inconsistent: bool,

    /// Restores what is readable of a damaged copy. Lost parts of files become zeros.
    #[arg(long)]
    allow_incomplete: bool,

    /// Does not ask for confirmation.
    #[arg(long, short)]
    yes: bool,

    #[command(flatten)]
    scope: Scope,

    #[command(flatten)]
    storage: StorageOptions,
}

pub async fn run(options: &Options, stop: &CancellationToken) -> anyhow::Result<()> {
    let client = connect(&options.scope.data)?;
    let found = find(&client, &options.scope.namespace, &options.claim).await?;
    let cluster = read_cluster(&client, &found.namespace).await?;
    let partners = sets::copied_with(&found, &cluster);
    let volumes: Vec<&Volume> =
        [&found].into_iter().chain(partners.iter().copied().filter(|_| options.together)).collect();
    let data = options.scope.data.clone();
    let storage = options.storage.clone();
    let mut copies =
        Copies::for_volume(&SourceOptions { data, storage, from: Vec::new(), from_server: None }, &found.name).await?;
    copies.allows_inconsistent = options.allow_inconsistent;
    let moment = match options.to {
        Goal::Newest => i64::MAX,
        Goal::Time(time) => time.unix_ms.div_euclid(1000),
        Goal::Revision(_) => bail!("--to takes a time, not a revision"),
    };
    let chosen = choose(&copies, &volumes, moment).await?;

    let mut begun = Vec::new();
    let mut transfers = Vec::new();
    for (volume, copy) in volumes.iter().copied().zip(chosen) {
        let node = options.node.as_deref().unwrap_or(&volume.home.node);
        let is_repeated = |transfer: &Transfer| {
            transfer.kind == Kind::Restore
                && transfer.to.node == node
                && transfer.snapshot.as_ref() == Some(&copy.snapshot)
        };
        if volume.transfer.as_ref().is_some_and(is_repeated) {
            begun.push(volume.clone());
            continue;
        }
        ensure_free(volume)?;
        let to = if node == volume.home.node {
            cluster.working_node(node).context("--node restores the claim on another node")?;
            // A node that cannot be asked refuses this itself, but only after the pods have been stopped.
            let inventory = Inventory::read(&client, node).await.unwrap_or(None);
            ensure!(
                !inventory.is_some_and(|inventory| inventory.is_mount_point(volume)),
                "a disk is mounted on {} on {node}, so that directory cannot be replaced: stop the claim's pods, \
                 unmount the disk, and repeat the command",
                volume.directory
            );
            volume.home.clone()
        } else {
            for pod in cluster.users(volume) {
                ensure_unpinned(&client, pod).await?;
            }
            // The other claims of a lost node are restored one after the other.
            let follows = |other: &Volume| {
                volumes.iter().any(|member| member.name == other.name)
                    || cluster.working_node(&other.home.node).is_err()
            };
            cluster.check_target(volume, node, follows)?
        };
        cluster.check_controllers(volume)?;
        let age = human_duration(time::now().unix_timestamp().saturating_sub(copy.time));
        println!("The copy of {} is {age} old: snapshot {}.", volume.claim, short_id(&copy.snapshot));
        if let Some(warning) = copies.warning(&volume.name, &copy, moment) {
            println!("{warning}");
        }
        if copies.has_target()
            && let Err(error) = copies.check(&copy).await
        {
            println!("WARNING: only a part of this copy may be readable: {error:#}");
        }
        let mut transfer = Transfer::new(token(), Kind::Restore, to, Some(copy.snapshot));
        transfer.allows_incomplete = options.allow_incomplete;
        let others = volumes.iter().filter(|other| other.name != volume.name && !is_past_download(other));
        transfer.together = others.map(|other| other.name.clone()).collect();
        transfers.push((volume, copy.repository, transfer));
    }
    if !options.together && !partners.is_empty() {
        let claim = &found.claim;
        let others = claims(&partners);
        println!("WARNING: {claim} shares a pod with {others}. Only --together takes them all back to one moment.");
    }
    if !options.yes && !transfers.is_empty() {
        confirm::ask("The pods are stopped, and the present data is set aside on its node.", stop).await?;
    }
    for (before, repository, transfer) in transfers {
        let begin = |volume: &mut Volume| {
            ensure_free(volume)?;
            ensure!(volume.home == before.home, "{} was moved meanwhile", volume.claim);
            volume.set_repository(Some(repository.clone()));
            volume.begin(transfer.clone());
            Ok(())
        };
        begun.push(update(&client, &before.name, begin).await?);
    }
    let finished = progress::finish(&client, begun, "restored").await;
    if finished.is_err() && volumes.len() > 1 {
        eprintln!("The claims may be of different moments now: repeat the command, with --to for the same copies.");
    }
    finished
}

fn claims(volumes: &[&Volume]) -> String {
    volumes.iter().map(|volume| volume.claim.as_str()).collect::<Vec<_>>().join(", ")
}

/// Whether an earlier command's restore may end at any time, so that no other claim can wait for it.
fn is_past_download(volume: &Volume) -> bool {
    let restore = volume.transfer.as_ref().filter(|transfer| transfer.kind == Kind::Restore);
    restore.is_some_and(|transfer| transfer.phase > (Phase::Stopping { pods: None }))
}

/// A restore takes the place of the recovery after `rudder restore`.
fn ensure_free(volume: &Volume) -> anyhow::Result<()> {
    if volume.transfer.as_ref().is_some_and(Transfer::is_recovery) { Ok(()) } else { ensure_idle(volume) }
}

/// A copy for each volume, all of one moment.
async fn choose(copies: &Copies, volumes: &[&Volume], moment: i64) -> anyhow::Result<Vec<Chosen>> {
    if let [volume] = volumes {
        return Ok(vec![choose_alone(copies, volume, moment).await?]);
    }
    // Without the target, the volumes' records show whether their last copies answer one request.
    let is_answered = |volume: &&Volume| {
        let backups = &volume.backups;
        backups.set == volumes[0].backups.set && backups.request.is_none() && backups.error.is_none()
    };
    let recorded = volumes.iter().map(|volume| choice::recorded(volume).filter(|copy| copy.time <= moment));
    if !copies.has_target()
        && volumes.iter().all(is_answered)
        && let Some(recorded) = recorded.collect()
    {
        return Ok(recorded);
    }
    let claims = claims(volumes);
    let cure = if copies.has_target() { "restore each without --together" } else { "give --backup-dir or --backup-s3" };
    let mut chosen = Vec::new();
    for volume in volumes {
        let partners: Vec<String> =
            volumes.iter().map(|other| other.name.clone()).filter(|name| *name != volume.name).collect();
        let copy = copies.together(&volume.name, &partners, moment).await?;
        chosen.push(
            copy.with_context(|| format!("{claims} share a pod, but no copies of one moment are known: {cure}"))?,
        );
    }
    Ok(chosen)
}

async fn choose_alone(copies: &Copies, volume: &Volume, moment: i64) -> anyhow::Result<Chosen> {
    let claim = &volume.claim;
    if !copies.has_target() {
        let recorded = choice::recorded(volume).filter(|copy| copy.time <= moment);
        return recorded.with_context(|| format!("no such copy of {claim} is known: give --backup-dir or --backup-s3"));
    }
    let all = copies.candidates(&volume.name, moment).await?;
    choice::choose(&all, choice::recorded(volume), moment).with_context(|| match all.first() {
        Some(oldest) => format!("{claim} has no copy at that moment; its oldest is of {}", time::format(oldest.time)),
        None => format!("{claim} has no copy"),
    })
}
