//! `rudder volume move`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use api_client::Client;
use api_types::{ApiObject as _, core::Pod};
use clap::Args;
use http::Method;
use schema::ObjectExt as _;

use super::{Scope, ask, check_destination, connect, ensure_idle, find, progress, read_cluster, update};
use crate::placement::Cluster;
use local_volume::{
    generation::Id,
    state::{Place, Source, Transfer, Volume},
};

#[derive(Debug, Args)]
#[group(skip)]
pub struct Options {
    /// The names of PersistentVolumeClaims. Those of one pod must move together.
    #[arg(required = true, value_name = "CLAIM")]
    claims: Vec<String>,

    /// The node that gets them.
    #[arg(long, value_name = "NODE", required_unless_present = "cancel")]
    to: Option<String>,

    /// The same as `rudder volume cancel`.
    #[arg(long)]
    cancel: bool,

    #[command(flatten)]
    scope: Scope,
}

pub async fn run(options: &Options) -> anyhow::Result<()> {
    let Some(to) = options.to.as_deref().filter(|_| !options.cancel) else {
        return cancel(&options.scope, &options.claims).await;
    };
    let client = connect(&options.scope.data)?;
    let namespace = &options.scope.namespace;
    let mut volumes = BTreeMap::new();
    for claim in &options.claims {
        let volume = find(&client, namespace, claim).await?;
        volumes.insert(volume.name.clone(), volume);
    }
    for volume in volumes.extract_if(.., |_, volume| volume.home.node == to && volume.transfer.is_none()) {
        println!("{} is on node {to} already.", volume.1.claim);
    }
    let cluster = read_cluster(&client, namespace).await?;
    let mut transfers = BTreeMap::new();
    // The command may have been interrupted between two claims.
    let begun = volumes.values().filter(|volume| is_moving_to(volume, to)).find_map(|volume| volume.transfer.as_ref());
    let id = begun.map_or_else(Id::random, |transfer| transfer.generation.id);
    for volume in volumes.values().filter(|volume| !is_moving_to(volume, to)) {
        let checked = check(&client, &cluster, volume, to, &volumes).await;
        let place = checked.with_context(|| format!("{} cannot be moved, and nothing was changed", volume.claim))?;
        let group = cluster.group(volume).into_iter().map(|other| &other.name);
        let with = group.filter(|name| **name != volume.name && volumes.contains_key(*name)).cloned().collect();
        transfers.insert(&volume.name, Transfer { with, ..Transfer::new(volume, id, Source::Home, place) });
    }
    let mut moving = Vec::new();
    for (name, found) in &volumes {
        let Some(transfer) = transfers.get(name) else {
            moving.push(found.clone());
            continue;
        };
        let begin = |volume: &mut Volume| {
            ensure_idle(volume)?;
            ensure!(volume.home == found.home, "{} was moved meanwhile", volume.claim);
            volume.begin(transfer.clone());
            volume.backups.is_queued = true;
            Ok(())
        };
        moving.push(update(&client, name, begin).await?);
    }
    progress::finish(&client, moving, "moved").await
}

fn is_moving_to(volume: &Volume, node: &str) -> bool {
    volume.transfer.as_ref().is_some_and(|transfer| transfer.source == Source::Home && transfer.to.node == node)
}

async fn check(
    client: &Client,
    cluster: &Cluster,
    volume: &Volume,
    to: &str,
    all: &BTreeMap<String, Volume>,
) -> anyhow::Result<Place> {
    ensure_idle(volume)?;
    ensure!(
        volume.replicas.on(to).is_none(),
        "node {to} has its second copy: `kubectl drain {}` moves its pods there",
        volume.home.node
    );
    ensure!(volume.has_directory, "no pod has used it yet, so it has no data: delete the claim and create it again");
    volume.hold().map_or(Ok(()), |reason| Err(anyhow::anyhow!(reason)))?;
    let place =
        check_destination(client, cluster, volume, to, &Source::Home, |other| all.contains_key(&other.name)).await?;
    cluster.working_node(&volume.home.node).with_context(|| {
        let namespace = &volume.namespace;
        let claim = &volume.claim;
        format!("if its node is lost, `rudder volume restore -n {namespace} {claim} --node {to}` uses the last backup")
    })?;
    cluster.check_controllers(volume)?;
    ask(client, volume, &volume.home.node).await?;
    Ok(place)
}

/// A pod does not show whether the scheduler or its template has chosen its node.
pub async fn ensure_unpinned(client: &Client, pod: &Pod) -> anyhow::Result<()> {
    let Some(owner) = pod.controller() else { return Ok(()) };
    let collection = match (owner.api_version.as_str(), owner.kind.as_str()) {
        ("apps/v1", "ReplicaSet") => "replicasets",
        ("apps/v1", "StatefulSet") => "statefulsets",
        ("batch/v1", "Job") => "jobs",
        _ => return Ok(()),
    };
    let path = format!("/apis/{}/namespaces/{}/{collection}/{}", owner.api_version, pod.namespace(), owner.name);
    let found = match client.ask(Method::GET, &path, None).await {
        Err(error) if error.is_not_found() => return Ok(()),
        found => found?,
    };
    let is_pinned = !found.text("/spec/template/spec/nodeName").is_empty();
    ensure!(!is_pinned, "the template of pod {} sets spec.nodeName: remove that first", pod.name());
    Ok(())
}

pub(super) async fn cancel(scope: &Scope, claims: &[String]) -> anyhow::Result<()> {
    let client = &connect(&scope.data)?;
    let mut names = BTreeSet::new();
    for claim in claims {
        let volume = find(client, &scope.namespace, claim).await?;
        match volume.transfer {
            None => println!("Nothing is under way for {}, which is on node {}.", volume.claim, volume.home.node),
            Some(transfer) => names.extend(transfer.with.into_iter().chain([volume.name])),
        }
    }
    let mut cancelled = Vec::new();
    for name in names {
        let mark = |volume: &mut Volume| {
            volume.transfer.iter_mut().for_each(|transfer| transfer.is_cancelled = true);
            Ok(())
        };
        match update(client, &name, mark).await {
            // The claim of another volume of the same move was deleted.
            Err(error) if error.downcast_ref().is_some_and(api_client::Error::is_not_found) => {}
            updated => cancelled.push(updated?),
        }
    }
    let mut late = Vec::new();
    for volume in progress::follow(client, cancelled).await? {
        match volume.failure {
            Some(_) => println!("{} stays as it was, on node {}.", volume.claim, volume.home.node),
            None => late.push(format!("{} (on node {})", volume.claim, volume.home.node)),
        }
    }
    ensure!(late.is_empty(), "it was too late to cancel, and the work is done for {}", late.join(", "));
    Ok(())
}
