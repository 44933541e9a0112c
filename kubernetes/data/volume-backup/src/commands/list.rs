//! `rudder volume list`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use api_client::{Client, Selection};
use api_types::{
    ApiObject as _,
    core::{Node, PersistentVolume},
};
use clap::Args;
use cluster_config::options::DataOptions;
use futures::{StreamExt as _, stream};
use http::Method;
use schema::time::{self, human_duration};
use terminal::table;

use super::{connect, progress};
use crate::{
    health, metrics,
    on_nodes::{Inventory, Unused},
    placement::Cluster,
    state::{Unusable, Volume},
};

/// How many nodes are asked at a time.
const NODES_AT_ONCE: usize = 32;

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    /// Lists only the claims of this namespace.
    #[arg(long, short)]
    namespace: Option<String>,

    /// Lists only the claims on this node.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,

    #[command(flatten)]
    data: DataOptions,
}

pub async fn run(options: &Options) -> anyhow::Result<()> {
    let client = connect(&options.data)?;
    let now = time::now().unix_timestamp();
    let is_wanted = |volume: &Volume| {
        options.namespace.as_ref().is_none_or(|namespace| *namespace == volume.namespace)
            && options.node.as_ref().is_none_or(|node| *node == volume.home.node)
    };
    let interval = read_interval(&client).await.context("cannot ask the server for its interval of backups")?;
    let nodes = client.api::<Node>().list(&Selection::all()).await?;
    let cluster = Cluster::new(&[], nodes.into_iter().map(Arc::new).collect());
    let mut volumes = Vec::new();
    let mut names = BTreeSet::new();
    for stored in client.api::<PersistentVolume>().list(&Selection::all()).await? {
        names.insert(stored.name().to_owned());
        match Volume::read(&stored) {
            Ok(volume) => volumes.push(volume),
            Err(Unusable::Foreign) => {}
            Err(error) => eprintln!("The volume {} is left out: {error}", stored.name()),
        }
    }
    let inventories = ask_nodes(&client, &cluster, options.node.as_deref()).await;
    // A node may have the directory of a volume that was created since the first list.
    let later = client.api::<PersistentVolume>().list(&Selection::all()).await?;
    names.extend(later.iter().map(|stored| stored.name().to_owned()));

    let wanted: Vec<&Volume> = volumes.iter().filter(|volume| is_wanted(volume)).collect();
    let to_row = |volume: &&Volume| row(volume, inventories.get(&volume.home.node), &cluster, interval, now);
    let mut rows: Vec<_> = wanted.iter().map(to_row).collect();
    rows.sort();
    table::print(["NAMESPACE", "CLAIM", "VOLUME", "NODE", "LAST COPY", "SIZE", "CONSISTENCY", "STATE"], &rows);
    for volume in wanted {
        if let Some(set_aside) = volume.backups.set_aside.as_ref().filter(|last| !inventories.contains_key(&last.node))
        {
            eprintln!("{}/{}: {set_aside}.", volume.namespace, volume.claim);
        }
    }
    for inventory in inventories.values() {
        let node = &inventory.node;
        for Unused { volume, path } in inventory.unused(&volumes, &names) {
            match volumes.iter().find(|known| known.name == volume) {
                Some(Volume { namespace, claim, .. })
                    if options.namespace.as_ref().is_none_or(|wanted| wanted == namespace) =>
                {
                    eprintln!("{namespace}/{claim}: node {node} has former data in {path}, until you remove it.");
                }
                None if options.namespace.is_none() => {
                    eprintln!("Node {node} has data of a volume that no longer exists in {path}, until you remove it.");
                }
                _ => {}
            }
        }
    }
    Ok(())
}

/// What the ready nodes have on their disks, by their names. `only` restricts it to one node.
async fn ask_nodes(client: &Client, cluster: &Cluster, only: Option<&str>) -> BTreeMap<String, Inventory> {
    let is_asked = |node: &&String| only.is_none_or(|only| only == *node) && cluster.working_node(node).is_ok();
    let nodes: Vec<String> = cluster.nodes.keys().filter(is_asked).cloned().collect();
    let ask = |node: String| async move {
        let answer = Inventory::read(client, &node).await.unwrap_or_else(|error| {
            eprintln!("The directories on node {node} were not checked: {error:#}");
            None
        });
        Some((node, answer?))
    };
    let answers: Vec<_> = stream::iter(nodes).map(ask).buffer_unordered(NODES_AT_ONCE).collect().await;
    answers.into_iter().flatten().collect()
}

/// `None` if the server schedules no backups.
async fn read_interval(client: &Client) -> anyhow::Result<Option<Duration>> {
    let text = client.request_bytes(Method::GET, "/metrics", None).await?;
    let text = String::from_utf8_lossy(&text);
    let seconds = text.lines().find_map(|line| line.strip_prefix(metrics::INTERVAL)?.trim().parse().ok());
    Ok(seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs))
}

fn row(
    volume: &Volume,
    on_node: Option<&Inventory>,
    cluster: &Cluster,
    interval: Option<Duration>,
    now: i64,
) -> [String; 8] {
    let fault = on_node.filter(|_| volume.is_bound && volume.has_directory).and_then(|node| node.fault(volume));
    let state = progress::describe(volume).or(fault).unwrap_or_else(|| {
        health::check(volume, cluster, interval, now).map_or_else(|concern| concern.to_string(), |_| "ok".into())
    });
    let last = volume.backups.last.as_ref();
    [
        volume.namespace.clone(),
        volume.claim.clone(),
        volume.name.clone(),
        volume.home.node.clone(),
        last.map_or("none".into(), |last| format!("{} ago", human_duration(now.saturating_sub(last.time)))),
        last.map_or("-".into(), |last| size(last.bytes)),
        last.map_or("-", |last| last.consistency.as_str()).into(),
        state,
    ]
}

pub fn size(bytes: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB"].into_iter().zip([10, 20, 30, 40]);
    let unit = units.rev().find(|(_, shift)| bytes >> shift > 0);
    unit.map_or(format!("{bytes} B"), |(name, shift)| format!("{:.1} {name}", bytes as f64 / (1u64 << shift) as f64))
}
