//! `rudder volume`. Each command asks for its work in the volumes' [state](local_volume::state), and then only watches, so it
//! can be interrupted.

pub(crate) mod generations;
mod list;
mod new_claim;
mod progress;
mod relocate;
mod restore;

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, bail, ensure};
use api_client::{Client, Selection};
use api_types::core::{Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase};
use clap::{Args, Subcommand};
use cluster_config::{data_dir::DataDir, options::DataOptions};
use local_volume::{
    layout::Spot,
    state::{Place, Source, Volume, token},
};
use terminal::progress::Step;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

pub(crate) use self::list::size;
use crate::{
    placement::Cluster,
    sets,
    survey::{Facts, Question, Silence},
};

/// How often a volume is read again because someone else has changed it.
const ATTEMPTS: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Shows each claim's node, its last backup, what is under way, and the generations that no claim uses.
    List(list::Options),
    /// Backs up a claim's data now, with the other claims of its pods, and waits for that.
    Backup(ClaimOptions),
    /// Lists a claim's backups, oldest first.
    Backups(restore::ListOptions),
    /// Gives a claim the data of a backup, or restores that into a new claim.
    ///
    /// The claim's pods are evicted, and its present data stays beside the volume until you remove it.
    Restore(restore::Options),
    /// Gives a claim another of its generations, which also undoes a restore.
    ///
    /// Use it when a claim waits because its data has diverged or is missing. Nothing is deleted.
    Choose(generations::ChooseOptions),
    /// Deletes a generation that no claim uses.
    Remove(generations::RemoveOptions),
    /// Calls off a claim's move or restore, and leaves the claim as it was.
    Cancel(ClaimOptions),
    /// Moves claims with their data to another node.
    ///
    /// The data is copied while the pods run. Then they are evicted, and start on the other node once it has all data.
    /// The move goes on if the command is interrupted, and the same command waits for it again.
    Move(relocate::Options),
}

#[derive(Debug, Args)]
#[group(skip)]
pub struct ClaimOptions {
    /// The name of a PersistentVolumeClaim.
    claim: String,

    #[command(flatten)]
    scope: Scope,
}

#[derive(Debug, Args)]
#[group(skip)]
struct Scope {
    /// The namespace of the claim.
    #[arg(long, short, default_value = "default")]
    namespace: String,

    #[command(flatten)]
    data: DataOptions,
}

impl Command {
    pub async fn run(self, stop: &CancellationToken) -> anyhow::Result<()> {
        match self {
            Self::List(options) => list::run(&options).await,
            Self::Backup(options) => back_up(&options).await,
            Self::Backups(options) => restore::list(&options).await,
            Self::Choose(options) => generations::choose(&options, stop).await,
            Self::Remove(options) => generations::remove(&options, stop).await,
            Self::Cancel(options) => relocate::cancel(&options.scope, &[options.claim]).await,
            Self::Restore(options) => restore::run(&options, stop).await,
            Self::Move(options) => relocate::run(&options).await,
        }
    }
}

async fn back_up(options: &ClaimOptions) -> anyhow::Result<()> {
    let client = connect(&options.scope.data)?;
    let found = find(&client, &options.scope.namespace, &options.claim).await?;
    ensure!(found.has_directory, "no pod has used the claim {} yet, so it has no data", found.claim);
    let cluster = read_cluster(&client, &found.namespace).await?;
    cluster.working_node(&found.home.node)?;
    let members = sets::members(&found, &cluster);
    let asked = update(&client, &found.name, |volume| {
        ensure_idle(volume)?;
        sets::request(volume, &members, token(), false, schema::time::now().unix_timestamp());
        volume.backups.is_set_too_large = sets::is_too_large(&found, &cluster);
        volume.backups.error = None;
        Ok(())
    })
    .await?;
    await_copy(&client, &asked, &asked).await?;
    for partner in members.iter().filter(|member| member.name != asked.name) {
        await_copy(&client, partner, &asked).await?;
    }
    Ok(())
}

/// Waits until a volume, given as it was before, has answered the request that `asked` has got.
async fn await_copy(client: &Client, before: &Volume, asked: &Volume) -> anyhow::Result<()> {
    let _step = Step::begin(&format!("Backing up {} on node {}", before.claim, before.home.node));
    loop {
        let volume = poll(client, &before.name).await?;
        ensure!(volume.is_bound, "the claim {} was deleted", volume.claim);
        let is_due = volume.backups.request == asked.backups.request;
        if let Some(error) = volume.backups.error.filter(|_| !is_due) {
            bail!("{} was not backed up: {error}", volume.claim);
        }
        let is_answered = !is_due && volume.backups.last != before.backups.last;
        ensure!(
            is_answered || volume.name == asked.name || volume.backups.request.is_some(),
            "{} has left the backup, as for a move",
            volume.claim
        );
        if let Some(last) = volume.backups.last.filter(|_| is_answered) {
            let id = short_id(&last.snapshot);
            let size = size(last.bytes);
            println!(
                "{} is backed up: snapshot {id}, {size}, consistency: {}",
                volume.claim,
                last.consistency.as_str()
            );
            if let Some(doubt) = &last.doubt {
                println!("WARNING: the backup may be inconsistent: {doubt}");
            }
            return Ok(());
        }
    }
}

fn connect(data: &DataOptions) -> anyhow::Result<Client> {
    let client = Client::from_kubeconfig(&DataDir::at(&data.data_dir).admin_conf());
    Ok(client.context("this runs as root on a server")?.with_user_agent("rudder-volume").with_retries())
}

/// The volume of a claim, which may be written as kubectl prints it.
async fn find(client: &Client, namespace: &str, claim: &str) -> anyhow::Result<Volume> {
    let name = ["pvc/", "persistentvolumeclaim/"].iter().find_map(|kind| claim.strip_prefix(kind)).unwrap_or(claim);
    ensure!(!name.is_empty() && !name.contains('/'), "{claim:?} is not the name of a claim; -n gives the namespace");
    let found = client.api::<PersistentVolumeClaim>().get(namespace, name).await;
    let found = found.with_context(|| format!("in namespace {namespace}"))?;
    ensure!(found.status.phase == PersistentVolumeClaimPhase::Bound, "the claim {name} has no volume");
    let stored = client.api::<PersistentVolume>().get("", &found.spec.volume_name).await?;
    Volume::read(&stored).with_context(|| format!("the volume of the claim {name} is not supported"))
}

async fn read_cluster(client: &Client, namespace: &str) -> anyhow::Result<Cluster> {
    let volumes = client.api::<PersistentVolume>().list(&Selection::all()).await?;
    let volumes: Vec<_> = volumes.into_iter().map(Arc::new).collect();
    let mut cluster = Cluster::new(&volumes, read_nodes(client).await?);
    cluster.read_pods(client, namespace).await?;
    Ok(cluster)
}

pub async fn read_nodes(client: &Client) -> anyhow::Result<Vec<Arc<Node>>> {
    Ok(client.api::<Node>().list(&Selection::all()).await?.into_iter().map(Arc::new).collect())
}

/// Checks that a node can take a new generation of the volume, and its pods, if the volumes for which `follows` holds
/// go there too.
async fn check_destination(
    client: &Client,
    cluster: &Cluster,
    volume: &Volume,
    node: &str,
    source: &Source,
    follows: impl Fn(&Volume) -> bool,
) -> anyhow::Result<Place> {
    let place = if node == volume.home.node {
        cluster.working_node(node).context("--node names another node")?;
        volume.home.clone()
    } else {
        for pod in cluster.users(volume) {
            relocate::ensure_unpinned(client, pod).await?;
        }
        cluster.check_target(volume, node, follows)?
    };
    // A node that cannot be asked refuses a mount point itself, but only after the pods have been stopped.
    let facts = ask(client, volume, node).await?;
    let mounted = facts.held_on(node).unwrap_or_default().iter().find(|held| {
        let is_mounted = held.data.as_ref().is_some_and(|data| data.spot == Spot::Path && data.stat.is_mount_point);
        is_mounted && !source.is(held)
    });
    ensure!(
        mounted.is_none(),
        "a disk is mounted on {} on {node}, so that directory cannot be replaced: stop the claim's pods, unmount the \
         disk, and repeat the command",
        volume.directory
    );
    Ok(place)
}

/// Fails only for a node that is too old to seal or install a generation.
async fn ask(client: &Client, volume: &Volume, node: &str) -> anyhow::Result<Facts> {
    let reports = Question::new([volume], []).ask_all(client, vec![node.to_owned()]).await;
    ensure!(
        reports[node].as_ref().err() != Some(&Silence::OldNode),
        "node {node} runs an older Rudder: upgrade it first"
    );
    Ok(Facts::of(volume, &reports))
}

/// Changes a volume's state, and returns the result.
pub async fn update(
    client: &Client,
    name: &str,
    change: impl Fn(&mut Volume) -> anyhow::Result<()>,
) -> anyhow::Result<Volume> {
    for _ in 0..ATTEMPTS {
        let mut stored = client.api::<PersistentVolume>().get("", name).await?;
        let mut volume = Volume::read(&stored)?;
        change(&mut volume)?;
        volume.write(&mut stored);
        match client.api::<PersistentVolume>().update(&stored).await {
            Err(error) if error.is_conflict() => {}
            updated => return Ok(updated.map(|_| volume)?),
        }
    }
    bail!("the volume {name} keeps changing")
}

/// The volume's state a moment later. It waits for a server that restarts.
pub async fn poll(client: &Client, name: &str) -> anyhow::Result<Volume> {
    let mut outage = None;
    loop {
        // Poll: a command's wait, for which a read is simpler than a watch that must be resumed.
        sleep(POLL_INTERVAL).await;
        match client.api::<PersistentVolume>().get("", name).await {
            Err(error) if error.code().is_none_or(|code| code == 429 || code >= 500) => {
                outage.get_or_insert_with(|| Step::begin(&format!("Waiting for the API server ({error})")));
            }
            stored => return Ok(Volume::read(&stored?)?),
        }
    }
}

/// Fails while the volume has a transfer, or may point to the wrong data.
fn ensure_idle(volume: &Volume) -> anyhow::Result<()> {
    ensure_free(volume)?;
    let is_unconfirmed = volume.generations.check.is_some() || volume.transfer.is_some();
    let reason = volume.hold().or_else(|| progress::describe(volume)).filter(|_| is_unconfirmed);
    reason.map_or(Ok(()), |reason| bail!("the claim {} waits: {reason}", volume.claim))
}

/// A person's restore or choice takes the place of one that the servers have begun by themselves.
fn ensure_free(volume: &Volume) -> anyhow::Result<()> {
    let state = progress::describe(volume).filter(|_| volume.transfer.as_ref().is_some_and(|one| !one.is_automatic));
    let Some(state) = state else { return Ok(()) };
    bail!("the claim {} is busy ({state}): wait, or `rudder volume cancel {}`", volume.claim, volume.argument())
}

/// A snapshot's id as restic prints it.
fn short_id(snapshot: &str) -> &str {
    snapshot.get(..8).unwrap_or(snapshot)
}
