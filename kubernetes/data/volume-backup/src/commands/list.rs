//! `rudder volume list`.

use std::{collections::BTreeSet, time::Duration};

use anyhow::Context as _;
use api_client::Client;
use api_types::ApiObject as _;
use clap::Args;
use cluster_config::options::DataOptions;
use http::Method;
use local_volume::{
    layout::Spot,
    state::{Unusable, Volume},
};
use schema::time::{self, human_duration};
use terminal::table;

use super::{
    connect,
    generations::{Inventory, Unused},
    progress,
};
use crate::{
    health, metrics,
    survey::{Facts, Silence},
};

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    /// Lists only the claims of this namespace.
    #[arg(long, short)]
    namespace: Option<String>,

    /// Lists only the claims on this node.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,

    /// Also lists the data of deleted claims that is in the trash.
    #[arg(long)]
    trash: bool,

    #[command(flatten)]
    data: DataOptions,
}

pub async fn run(options: &Options) -> anyhow::Result<()> {
    let client = connect(&options.data)?;
    let now = time::now().unix_timestamp();
    let interval = read_interval(&client).await.context("cannot ask the server for its interval of backups")?;
    let inventory = Inventory::read(&client).await?;
    let is_wanted = |namespace: Option<&String>, node: &String| {
        options.namespace.as_ref().is_none_or(|wanted| Some(wanted) == namespace)
            && options.node.as_ref().is_none_or(|wanted| wanted == node)
    };
    let volumes = inventory
        .cluster
        .volumes
        .values()
        .filter(|volume| nodes(volume).iter().any(|node| is_wanted(Some(&volume.namespace), node)));
    let mut rows: Vec<_> = volumes.map(|volume| row(volume, &inventory, interval, now)).collect();
    rows.sort();
    table::print(["NAMESPACE", "CLAIM", "VOLUME", "NODE", "LAST BACKUP", "SIZE", "CONSISTENCY", "STATE"], &rows);

    let mut notes = BTreeSet::new();
    for stored in &inventory.stored {
        if let Err(error @ Unusable::Unreadable(..)) = Volume::read(stored) {
            notes.insert(format!("The volume {} is left out: {error}", stored.name()));
        }
    }
    for (node, report) in &inventory.reports {
        if let Err(Silence::Failed(error)) = report {
            notes.insert(format!("The directories on node {node} were not checked: {error}"));
        }
    }
    notes.iter().for_each(|note| eprintln!("{note}"));
    let is_shown = |one: &Unused| {
        let is_deleted = one.claim.is_none() && matches!(one.held.spot(), Some(Spot::Trash { .. }));
        is_wanted(one.claim.as_ref().map(|(namespace, _)| namespace), &one.held.node) && (options.trash || !is_deleted)
    };
    let unused: Vec<String> = inventory.unused().into_iter().filter(is_shown).map(|one| one.to_string()).collect();
    if !unused.is_empty() {
        eprintln!(
            "\nNo claim uses these generations. `rudder volume choose` goes back to one, and `rudder volume remove` \
             deletes one.\n  {}",
            unused.join("\n  ")
        );
    }
    Ok(())
}

/// `None` if the server schedules no backups.
async fn read_interval(client: &Client) -> anyhow::Result<Option<Duration>> {
    let text = client.request_bytes(Method::GET, "/metrics", None).await?;
    let text = String::from_utf8_lossy(&text);
    let seconds = text.lines().find_map(|line| line.strip_prefix(metrics::INTERVAL)?.trim().parse().ok());
    Ok(seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs))
}

/// The home comes first.
fn nodes(volume: &Volume) -> Vec<String> {
    let other = volume.replicas.beside(&volume.home.node).map(|other| other.node().to_owned());
    [volume.home.node.clone()].into_iter().chain(other).collect()
}

fn row(volume: &Volume, inventory: &Inventory, interval: Option<Duration>, now: i64) -> [String; 8] {
    let facts = Facts::of(volume, &inventory.reports);
    let mut volume = volume.clone();
    // The servers ask the nodes only now and then.
    if volume.generations.check.is_none() && volume.is_bound && volume.has_directory {
        let resolution = facts.resolve(&volume);
        let explain = || resolution.explain(&volume.argument(), &resolution.missing(&volume.directory));
        match facts.answers.get(&volume.home.node) {
            Some(Ok(_)) => volume.generations.problem = resolution.usable().is_none().then(explain),
            Some(Err(Silence::Failed(error))) if inventory.reports[&volume.home.node].is_ok() => {
                volume.generations.problem = Some(error.clone());
            }
            _ => {}
        }
    }
    let state = progress::describe(&volume).unwrap_or_else(|| {
        health::check(&volume, &inventory.cluster, interval, now)
            .map_or_else(|concern| concern.to_string(), |_| "ok".into())
    });
    let last = volume.backups.last.as_ref();
    [
        volume.namespace.clone(),
        volume.claim.clone(),
        volume.name.clone(),
        nodes(&volume).join(","),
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
