//! `rudder volume backups` and `restore`.

use anyhow::{Context as _, bail, ensure};
use api_client::Client;
use clap::Args;
use cluster_config::options::backup::StorageOptions;
use local_volume::{
    generation::Id,
    printable,
    state::{Source, Transfer, Volume},
};
use offline::backup::catalog::Goal;
use schema::{
    Quantity,
    time::{self, human_duration},
};
use target::{moment, source::SourceOptions};
use terminal::{confirm, table};
use tokio_util::sync::CancellationToken;

use super::{
    ClaimOptions, Scope, check_destination, connect, ensure_free, find, list::size, new_claim, progress, read_cluster,
    short_id, update,
};
use crate::{
    copies::{
        Copies, VolumeCopy,
        choice::{self, Chosen},
    },
    placement::{self, Cluster},
    sets,
};

#[derive(Debug, Args)]
#[group(skip)]
pub struct ListOptions {
    #[command(flatten)]
    claim: ClaimOptions,

    #[command(flatten)]
    storage: StorageOptions,
}

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    /// The name of a PersistentVolumeClaim.
    claim: String,

    /// Takes the newest consistent backup at this moment: '10 minutes ago' or 2026-11-21T18:00:00Z.
    #[arg(long, value_name = "TIME", default_value = "newest", value_parser = moment::parse)]
    to: Goal,

    /// Takes the backup with this id, as `rudder volume backups` prints it.
    #[arg(long, value_name = "ID", conflicts_with_all = ["to", "together"])]
    backup: Option<String>,

    /// Creates a claim of this name with the data, and leaves the present claim and its pods alone.
    #[arg(long, value_name = "CLAIM", conflicts_with = "together")]
    into: Option<String>,

    /// With --into: the storage class of the new claim, such as `disk` or `replicated`.
    #[arg(long, value_name = "NAME", requires = "into")]
    class: Option<String>,

    /// With --into: the size of the new claim, such as 20Gi.
    #[arg(long, value_name = "QUANTITY", requires = "into", value_parser = parse_size)]
    size: Option<Quantity>,

    /// Restores on this node, as when the claim's own is lost.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,

    /// Also restores the claims that share a pod with it, all to one moment.
    #[arg(long)]
    together: bool,

    /// Takes the newest backup even if it may be inconsistent.
    #[arg(long)]
    allow_inconsistent: bool,

    /// Restores what is readable of a damaged backup. Lost parts of files become zeros.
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

fn parse_size(text: &str) -> Result<Quantity, &'static str> {
    text.parse().ok().filter(|size: &Quantity| size.value() > 0).ok_or("expected a size such as 500Mi or 20Gi")
}

async fn open(scope: &Scope, storage: &StorageOptions, volume: &Volume) -> anyhow::Result<Copies> {
    let source =
        SourceOptions { data: scope.data.clone(), storage: storage.clone(), from: Vec::new(), from_server: None };
    Copies::for_volume(&source, &volume.name).await
}

pub async fn list(options: &ListOptions) -> anyhow::Result<()> {
    let ClaimOptions { claim, scope } = &options.claim;
    let volume = find(&connect(&scope.data)?, &scope.namespace, claim).await?;
    let copies = open(scope, &options.storage, &volume).await?;
    ensure!(copies.has_target(), "no backups can be read: give --backup-dir or --backup-s3, and the servers a target");
    let all = copies.of(&volume.name).await?;
    let line = choice::of_line(&all, &volume.pointer().to.generation);
    let row = |copy: &VolumeCopy| {
        let notes = [(copy.may_be_inconsistent, "may be inconsistent"), (!line.contains(copy), "of replaced data")];
        let notes: Vec<&str> = notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect();
        [
            short_id(&copy.snapshot).to_owned(),
            // `--to` with this time takes this backup.
            time::format(copy.time),
            size(copy.bytes),
            copy.node.as_deref().map_or("-".into(), local_volume::printable),
            copy.generation.map_or("-".into(), |id| id.to_string()),
            notes.join(", "),
        ]
    };
    table::print(["BACKUP", "TIME", "SIZE", "NODE", "GENERATION", "NOTE"], &all.iter().map(row).collect::<Vec<_>>());
    Ok(())
}

pub async fn run(options: &Options, stop: &CancellationToken) -> anyhow::Result<()> {
    let client = connect(&options.scope.data)?;
    let found = find(&client, &options.scope.namespace, &options.claim).await?;
    let cluster = read_cluster(&client, &found.namespace).await?;
    let partners = sets::copied_with(&found, &cluster);
    let volumes: Vec<&Volume> =
        [&found].into_iter().chain(partners.iter().copied().filter(|_| options.together)).collect();
    let mut copies = open(&options.scope, &options.storage, &found).await?;
    copies.allows_inconsistent = options.allow_inconsistent;
    let moment = match options.to {
        Goal::Newest => i64::MAX,
        Goal::Time(time) => time.unix_ms.div_euclid(1000),
        Goal::Revision(_) => bail!("--to takes a time, not a revision"),
    };
    if options.to == Goal::Newest {
        volumes.iter().for_each(|volume| copies.keep_to_line(volume));
    }
    let chosen = match &options.backup {
        Some(id) => vec![named(&copies, &found, id).await?],
        None => choose(&copies, &volumes, moment).await?,
    };
    if let Some(name) = &options.into {
        announce(&copies, &found, &chosen[0], options, moment).await;
        return restore_into(&client, &cluster, &found, name, &chosen[0], options).await;
    }

    let is_begun = |volume: &Volume, copy: &Chosen| {
        let node = options.node.as_deref().unwrap_or(&volume.home.node);
        let transfer = volume.transfer.as_ref().filter(|one| !one.is_automatic && one.to.node == node);
        transfer.filter(|one| one.source == Source::Backup(copy.backup_of(&volume.name))).map(|one| one.generation.id)
    };
    // The command may have been interrupted between two claims.
    let id = volumes.iter().zip(&chosen).find_map(|(volume, copy)| is_begun(volume, copy)).unwrap_or_else(Id::random);
    let mut begun = Vec::new();
    let mut transfers = Vec::new();
    for (volume, copy) in volumes.iter().copied().zip(chosen) {
        if is_begun(volume, &copy).is_some() {
            begun.push(volume.clone());
            continue;
        }
        ensure_free(volume)?;
        let node = options.node.as_deref().unwrap_or(&volume.home.node);
        let source = Source::Backup(copy.backup_of(&volume.name));
        // The other claims of a lost node are restored one after the other.
        let follows = |other: &Volume| {
            volumes.iter().any(|member| member.name == other.name) || cluster.working_node(&other.home.node).is_err()
        };
        let to = check_destination(&client, &cluster, volume, node, &source, follows).await?;
        cluster.check_controllers(volume)?;
        announce(&copies, volume, &copy, options, moment).await;
        for rival in &volume.generations.rivals {
            let node = printable(&rival.node);
            let choose = format!("rudder volume choose {} {}", volume.argument(), rival.generation.id);
            println!("WARNING: node {node} may have newer data than this backup. `{choose}` takes that instead.");
        }
        let with = volumes.iter().map(|other| other.name.clone()).filter(|name| *name != volume.name).collect();
        let transfer = Transfer::new(volume, id, source, to);
        transfers.push((volume, Transfer { with, allows_incomplete: options.allow_incomplete, ..transfer }));
    }
    if !options.together && !partners.is_empty() {
        let claim = &found.claim;
        let others = claims(&partners);
        println!("WARNING: {claim} shares a pod with {others}. Only --together takes them all back to one moment.");
    }
    if !options.yes && !transfers.is_empty() {
        confirm::ask("The pods are stopped, and the present data is set aside on its node.", stop).await?;
    }
    for (before, transfer) in transfers {
        let begin = |volume: &mut Volume| {
            ensure_free(volume)?;
            ensure!(volume.home == before.home, "{} was moved meanwhile", volume.claim);
            volume.begin(transfer.clone());
            Ok(())
        };
        begun.push(update(&client, &before.name, begin).await?);
    }
    let finished = progress::finish(&client, begun, "restored").await;
    if finished.is_err() && volumes.len() > 1 {
        eprintln!("The claims may be of different moments now: repeat the command, with --to for the same backups.");
    }
    finished
}

fn claims(volumes: &[&Volume]) -> String {
    volumes.iter().map(|volume| volume.claim.as_str()).collect::<Vec<_>>().join(", ")
}

/// Says how old the copy is, and what is known against it.
async fn announce(copies: &Copies, volume: &Volume, copy: &Chosen, options: &Options, moment: i64) {
    let age = human_duration(time::now().unix_timestamp().saturating_sub(copy.time));
    println!("The backup of {} is {age} old: snapshot {}.", volume.claim, short_id(&copy.snapshot));
    if let Some(warning) = copies.warning(&volume.name, copy, options.backup.as_ref().map_or(moment, |_| copy.time)) {
        println!("{warning}");
    }
    if copies.has_target()
        && let Err(error) = copies.check(copy).await
    {
        println!("WARNING: only a part of this backup may be readable: {error:#}");
    }
}

async fn restore_into(
    client: &Client,
    cluster: &Cluster,
    original: &Volume,
    name: &str,
    copy: &Chosen,
    options: &Options,
) -> anyhow::Result<()> {
    let node = options.node.as_deref().unwrap_or(&original.home.node);
    let to = cluster.working_node(node).context("--node names another node")?;
    super::ask(client, original, node).await?;
    let model = new_claim::model(client, original, to, options.class.as_deref(), options.size).await?;
    new_claim::check_size(original, &model, copy.bytes)?;
    new_claim::check_room(client, cluster, &model, name, node).await?;
    let backup = copy.backup_of(&original.name);
    let volume =
        new_claim::begin(client, original, &model, name, placement::place(to), backup, options.allow_incomplete)
            .await?;
    let finished = progress::finish(client, vec![volume], "restored").await;
    if finished.is_err() {
        if local_volume::state::image(&model).is_some() {
            eprintln!(
                "If the new claim has no space left, remove it and give a larger --size, which also adds inodes."
            );
        }
        eprintln!("To remove the new claim: `kubectl delete pvc -n {} {name}`", original.namespace);
        eprintln!("After a temporary fault, repeat the command instead.");
    }
    finished
}

async fn named(copies: &Copies, volume: &Volume, id: &str) -> anyhow::Result<Chosen> {
    let all = copies.of(&volume.name).await?;
    match all.iter().filter(|copy| !id.is_empty() && copy.snapshot.starts_with(id)).collect::<Vec<_>>()[..] {
        [copy] => Ok(choice::chosen(copy)),
        [] => bail!("{} has no backup {id:?}: see `rudder volume backups {}`", volume.claim, volume.argument()),
        _ => bail!("several backups of {} begin with {id:?}", volume.claim),
    }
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
            copy.with_context(|| format!("{claims} share a pod, but no backups of one moment are known: {cure}"))?,
        );
    }
    Ok(chosen)
}

async fn choose_alone(copies: &Copies, volume: &Volume, moment: i64) -> anyhow::Result<Chosen> {
    let claim = &volume.claim;
    if !copies.has_target() {
        let recorded = choice::recorded(volume).filter(|copy| copy.time <= moment);
        return recorded
            .with_context(|| format!("no such backup of {claim} is known: give --backup-dir or --backup-s3"));
    }
    let all = copies.candidates(&volume.name, moment).await?;
    choice::choose(&all, choice::recorded(volume), moment).with_context(|| match all.first() {
        Some(oldest) => format!("{claim} has no backup at that moment; its oldest is of {}", time::format(oldest.time)),
        None => format!("{claim} has no backup"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_a_positive_quantity() {
        assert_eq!(parse_size("20Gi").map(|size| size.value()), Ok(20 << 30));
        for wrong in ["64MB", "0", "-1Gi", ""] {
            assert_eq!(parse_size(wrong), Err("expected a size such as 500Mi or 20Gi"), "{wrong}");
        }
    }
}
