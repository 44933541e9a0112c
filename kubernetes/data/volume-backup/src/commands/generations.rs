//! `rudder volume choose` and `remove`, and the generations that `list` shows below its table.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use anyhow::{Context as _, bail, ensure};
use api_client::{Client, Selection};
use api_types::{
    ApiObject as _,
    core::{PersistentVolume, Pod},
};
use clap::Args;
use cluster_config::options::DataOptions;
use local_volume::{
    generation::Id,
    held::{self, Held},
    layout::Spot,
    printable,
    resolve::Resolution,
    state::{self, Place, Source, Transfer, Volume},
};
use terminal::confirm;
use tokio_util::sync::CancellationToken;

use super::{Scope, check_destination, connect, ensure_free, find, progress, read_cluster, read_nodes, update};
use crate::{
    placement::{Cluster, Refusal},
    survey::{self, Facts, Question, Report},
};

#[derive(Debug, Args)]
#[group(skip)]
pub struct ChooseOptions {
    /// The name of a PersistentVolumeClaim.
    claim: String,

    /// One of its generations, as `rudder volume list` prints them.
    #[arg(required_unless_present = "empty")]
    generation: Option<Id>,

    /// Gives the claim a new, empty directory instead.
    #[arg(long, conflicts_with = "generation")]
    empty: bool,

    /// The node that has the generation, if several do, or that gets the empty directory.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,

    /// Does not ask for confirmation.
    #[arg(long, short)]
    yes: bool,

    #[command(flatten)]
    scope: Scope,
}

#[derive(Debug, Args)]
#[group(skip)]
pub struct RemoveOptions {
    /// A generation that `rudder volume list` prints below its table.
    generation: Id,

    /// The claim whose generation it is. Claims that were moved or restored together have the same id.
    #[arg(long, value_name = "NAME")]
    claim: Option<String>,

    /// The node from which it is removed, if several have it.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,

    /// Does not ask for confirmation.
    #[arg(long, short)]
    yes: bool,

    #[command(flatten)]
    data: DataOptions,
}

/// A directory that no claim uses.
pub struct Unused {
    pub held: Held,
    pub volume: String,
    /// The namespace and the name of its claim, if its volume exists.
    pub claim: Option<(String, String)>,
    /// Whether the claim waits for a choice, or may yet get this generation.
    pub is_needed: bool,
}

/// What the ready nodes hold.
pub struct Inventory {
    pub stored: Vec<Arc<PersistentVolume>>,
    pub cluster: Cluster,
    pub reports: BTreeMap<String, Report>,
}

impl Inventory {
    pub async fn read(client: &Client) -> anyhow::Result<Self> {
        let list = async || {
            anyhow::Ok(client.api::<PersistentVolume>().list(&Selection::all()).await?.into_iter().map(Arc::new))
        };
        let mut stored: Vec<_> = list().await?.collect();
        let cluster = Cluster::new(&stored, read_nodes(client).await?);
        let question = Question::new(cluster.volumes.values(), ["former"]);
        let reports = question.ask_all(client, cluster.working_nodes()).await;
        // A node may have the directory of a volume that was created since the first list.
        stored.extend(list().await?);
        let mut inventory = Self { stored, cluster, reports };
        inventory.measure_paths(client).await;
        // The same holds for the second answers.
        inventory.stored.extend(list().await?);
        Ok(inventory)
    }

    /// Asks again for the last writes of unused directories at a path. Those in use are not walked.
    async fn measure_paths(&mut self, client: &Client) {
        let mut unused = self.unused();
        unused.retain(|one| one.held.spot() == Some(Spot::Path));
        let nodes: BTreeSet<String> = unused.iter().map(|one| one.held.node.clone()).collect();
        let measured = ["former"].into_iter().chain(unused.iter().map(|one| one.volume.as_str()));
        let question = Question::new(self.cluster.volumes.values(), measured);
        self.reports.extend(question.ask_all(client, nodes.into_iter().collect()).await);
    }

    pub fn unused(&self) -> Vec<Unused> {
        let mut unused = Vec::new();
        for volume in self.cluster.volumes.values() {
            let facts = Facts::of(volume, &self.reports);
            let resolution = facts.resolve(volume);
            let is_waiting = facts.held_on(&volume.home.node).is_some() && resolution.usable().is_none();
            let is_unsettled = is_waiting || volume.transfer.is_some() || volume.generations.check.is_some();
            // Nodes may share a root, so only the volume's own node shows that it does not use a directory at the path.
            let may_be_used =
                |held: &Held| held.spot() == Some(Spot::Path) && facts.held_on(&volume.home.node).is_none();
            let rivals = resolution.rivals.iter().map(|held| (held, true));
            let others = resolution.others.iter().filter(|held| !volume.replicas.has(held));
            let others = others.map(|held| (held, is_unsettled || may_be_used(held)));
            unused.extend(rivals.chain(others).filter(|(held, _)| held.data.is_some()).map(|(held, is_needed)| {
                Unused {
                    held: held.clone(),
                    volume: volume.name.clone(),
                    claim: Some((volume.namespace.clone(), volume.claim.clone())),
                    is_needed,
                }
            }));
        }
        for (node, roots) in self.reports.iter().filter_map(|(node, report)| Some((node, report.as_ref().ok()?))) {
            for (root, name) in roots.iter().flat_map(|root| root.volumes.keys().map(move |name| (root, name))) {
                // Other provisioners use the same names.
                let is_own = |held: &Held| {
                    held.data
                        .as_ref()
                        .is_some_and(|data| data.is_recorded || data.stat.is_marked || data.spot != Spot::Path)
                };
                if self.stored.iter().all(|stored| stored.name() != name) {
                    let all = held::of_volume(roots, node, &root.path.join(name)).unwrap_or_default();
                    let orphan = |held| Unused { held, volume: printable(name), claim: None, is_needed: false };
                    unused.extend(all.into_iter().filter(is_own).map(orphan));
                }
            }
        }
        unused
    }
}

impl std::fmt::Display for Unused {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.claim {
            Some((namespace, claim)) => write!(out, "{namespace}/{claim}")?,
            None => write!(out, "{}, which no longer exists", self.volume)?,
        }
        write!(out, ": generation {}", self.held)?;
        let Some(data) = &self.held.data else { return Ok(()) };
        write!(out, " in {}", printable(&data.path.to_string_lossy()))?;
        data.expiry_text().map_or(Ok(()), |time| write!(out, ", until {time}"))
    }
}

pub async fn choose(options: &ChooseOptions, stop: &CancellationToken) -> anyhow::Result<()> {
    let client = connect(&options.scope.data)?;
    let volume = find(&client, &options.scope.namespace, &options.claim).await?;
    ensure_free(&volume)?;
    let cluster = read_cluster(&client, &volume.namespace).await?;
    let reports = Question::new([&volume], [volume.name.as_str()]).ask_all(&client, cluster.working_nodes()).await;
    let resolution = Facts::of(&volume, &reports).resolve(&volume);
    let (source, node) = match options.generation {
        Some(id) => {
            let chosen = pick(resolution.candidates(), id, options.node.as_deref()).with_context(|| {
                let all: Vec<String> = resolution.candidates().map(Held::to_string).collect();
                format!("the generations of {} on the ready nodes are: {}", volume.claim, all.join(", "))
            })?;
            let is_settled = volume.hold().is_none() && !volume.replicas.is_unverified_on(&volume.home.node);
            if resolution.usable() == Some(chosen) && is_settled {
                println!("{} has generation {id} already.", volume.claim);
                return Ok(());
            }
            println!("{} gets generation {chosen}.", volume.claim);
            (Source::Existing(chosen.directory().context("it has no data")?), chosen.node.as_str())
        }
        None => {
            let node = options.node.as_deref().unwrap_or(&volume.home.node);
            println!("{} gets an EMPTY directory on node {node}.", volume.claim);
            // It may be the mount point of a new disk, which cannot be renamed.
            let blank =
                resolution.at_path(node).filter(|held| held.data.iter().any(|data| data.stat.empty_since.is_some()));
            (blank.and_then(Held::directory).map_or(Source::Empty, Source::Existing), node)
        }
    };
    let to = check_destination(&client, &cluster, &volume, node, &source, |_| true).await?;
    if let Err(Refusal::StaysBehind { pod, claim, node }) = cluster.check_target(&volume, node, |_| false) {
        println!(
            "WARNING: pod {pod} also uses the claim {claim} on node {node}, and starts only once both are on one node."
        );
    }
    let present = resolution.current.generation.id;
    let is_companion = |other: &&Volume| other.name != volume.name && other.pointer().to.generation.id == present;
    for other in cluster.volumes.values().filter(is_companion) {
        println!("WARNING: the claim {} was moved or restored with this one, and stays as it is.", other.claim);
    }
    let transfer = choice(&volume, Id::random(), source, to, &resolution, &cluster);
    if transfer.stops_pods {
        cluster.check_controllers(&volume)?;
    }
    if !options.yes {
        let pods = if transfer.stops_pods { "The pods are stopped. " } else { "" };
        confirm::ask(&format!("{pods}All other generations stay on their nodes until you remove them."), stop).await?;
    }
    let begin = |present: &mut Volume| {
        ensure_free(present)?;
        present.begin(transfer.clone());
        Ok(())
    };
    progress::finish(&client, vec![update(&client, &volume.name, begin).await?], "switched").await
}

/// The transfer that ends all doubt about a volume.
pub(crate) fn choice(
    volume: &Volume,
    id: Id,
    source: Source,
    to: Place,
    resolution: &Resolution,
    cluster: &Cluster,
) -> Transfer {
    let mut transfer = Transfer::new(volume, id, source, to);
    let current = &resolution.current;
    transfer.generation.replace(&current.generation);
    resolution.rivals.iter().for_each(|rival| transfer.generation.replace(&rival.generation));
    transfer.is_renewal = resolution.found.as_ref().is_some_and(|found| transfer.source.is(found));
    transfer.stops_pods = must_stop_pods(volume, &transfer, resolution, cluster);
    transfer
}

/// A pod that waits for its volume can stay, unless a directory is taken from under it. One that runs can stay if it has
/// the chosen generation.
fn must_stop_pods(volume: &Volume, transfer: &Transfer, resolution: &Resolution, cluster: &Cluster) -> bool {
    let runs = |pod: &&Arc<Pod>| {
        let mut containers = pod.status.init_container_statuses.iter().chain(&pod.status.container_statuses);
        containers.any(|container| container.state.running.is_some())
    };
    let is_running = cluster.users(volume).iter().any(runs);
    match resolution.at_path(&transfer.to.node) {
        _ if transfer.to.node != volume.home.node => true,
        Some(held) if !transfer.source.is(held) => true,
        Some(held) => is_running && resolution.found.as_ref() != Some(held),
        None => is_running,
    }
}

fn pick<'a>(all: impl Iterator<Item = &'a Held>, id: Id, node: Option<&str>) -> anyhow::Result<&'a Held> {
    let is_named =
        |held: &&Held| held.generation.id == id && held.data.is_some() && node.is_none_or(|node| node == held.node);
    match all.filter(is_named).collect::<Vec<_>>()[..] {
        [] => bail!("no ready node has the data of generation {id}{}", node.map_or("", |_| " under that --node")),
        [one] => Ok(one),
        _ => bail!("several nodes have generation {id}: name one with --node"),
    }
}

pub async fn remove(options: &RemoveOptions, stop: &CancellationToken) -> anyhow::Result<()> {
    let client = connect(&options.data)?;
    let inventory = Inventory::read(&client).await?;
    let id = options.generation;
    let mut unused = inventory.unused();
    unused.retain(|one| options.claim.is_none() || options.claim.as_ref() == one.claim.as_ref().map(|(_, name)| name));
    unused
        .retain(|one| one.held.generation.id == id && options.node.as_ref().is_none_or(|node| *node == one.held.node));
    ensure!(!unused.is_empty(), "no ready node has an unused generation {id}: see `rudder volume list`");
    ensure!(
        unused.iter().all(|one| one.held.node == unused[0].held.node),
        "several nodes have generation {id}: name one with --node"
    );
    let mut directories = Vec::new();
    for one in &unused {
        ensure!(
            !one.is_needed,
            "its claim may still need {one}. First let `rudder volume list` show the claim as settled"
        );
        let path = &one.held.data.as_ref().context("it has no data")?.path;
        let user =
            inventory.stored.iter().find(|pv| pv.name() != one.volume && Path::new(state::path(pv)).starts_with(path));
        ensure!(user.is_none(), "the PersistentVolume {} points into {one}", user.map_or("", |pv| pv.name()));
        let depth = if matches!(one.held.spot(), Some(Spot::Trash { .. })) { 2 } else { 1 };
        directories.push(path.ancestors().nth(depth).context("it has no root")?.join(&one.volume));
        println!("{one}");
    }
    if !options.yes {
        confirm::require("This data is deleted for good.", stop).await?;
    }
    for directory in directories {
        survey::remove(&client, &unused[0].held.node, &directory, id).await?;
    }
    println!("Node {} deletes it now.", unused[0].held.node);
    Ok(())
}
