//! What must become true once the faults and the load have ended.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, Result, ensure};
use api_client::{
    Client, Selection,
    resource::{ENDPOINT_SLICES, IP_ADDRESSES, NODES, PODS, SERVICES},
};
use jepsen::check::verdict::Verdict;
use schema::{ObjectExt as _, time};
use tokio::time::Instant;

use crate::{
    cluster::{self, Cluster, SERVERS, patiently},
    workload::{
        NAMESPACE, probes,
        rollouts::{WORKLOADS, is_rolled_out},
    },
};

/// A request that is interrupted leaves its address allocated, until the API servers' repair loop releases it.
const REPAIR_TIME: Duration = Duration::from_secs(150);

/// Waits for each condition through each server, for `patience` in all.
pub async fn check(cluster: &Cluster, patience: Duration) -> Result<Verdict> {
    let deadline = Instant::now() + patience;
    let left = || deadline.saturating_duration_since(Instant::now());
    let mut outcomes = vec![patiently(left(), members).await];
    for server in 0..SERVERS {
        let client = cluster.client(server)?;
        outcomes.push(patiently(left(), async || machines(cluster, &client).await).await);
        outcomes.push(patiently(left(), async || workloads(cluster, &client).await).await);
        outcomes.push(patiently(left(), async || addresses(&client).await).await);
    }
    let mut verdict = Verdict::default();
    verdict.count("conditions", outcomes.len());
    let failures: BTreeSet<String> =
        outcomes.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    failures.iter().for_each(|failure| verdict.found("not converged", [], failure));
    Ok(verdict)
}

/// The store has one voter on each server, and all have the same contents.
async fn members() -> Result<()> {
    let list = cluster::store(0)?.member_list(true).await?;
    ensure!(list.members.len() == SERVERS && list.members.iter().all(|member| !member.is_learner), "members: {list:?}");
    let mut revision = 0;
    let mut hashes = BTreeSet::new();
    for server in 0..SERVERS {
        let answer = cluster::store(server)?.hash_kv(&cluster::store_endpoint(server), revision).await?;
        revision = answer.hash_revision;
        hashes.insert((answer.hash, answer.compact_revision));
    }
    ensure!(hashes.len() == 1, "the members differ at revision {revision}: {hashes:?}");
    Ok(())
}

/// All nodes are Ready, and the Service `kubernetes` leads to all servers.
async fn machines(cluster: &Cluster, client: &Client) -> Result<()> {
    let nodes = client.list(&NODES, &Selection::all()).await?.items;
    let ready: Vec<&str> =
        nodes.iter().filter(|node| node.is_condition_true("Ready")).map(|node| node.name()).collect();
    ensure!(ready.len() == cluster.hosts.len(), "only {ready:?} are Ready");
    let slice = client.get(&ENDPOINT_SLICES, "default", "kubernetes").await?;
    ensure!(slice.items("/endpoints").len() == SERVERS, "the API servers' endpoints are {}", slice["endpoints"]);
    Ok(())
}

/// The rollouts are complete, and the machines run exactly the pods that the API has.
async fn workloads(cluster: &Cluster, client: &Client) -> Result<()> {
    probes::clean_up(client).await?;
    for (resource, name) in WORKLOADS {
        let workload = client.get(resource, NAMESPACE, name).await?;
        ensure!(is_rolled_out(&workload), "{name} is not rolled out: {}", workload["status"]);
    }
    let mut declared = Vec::new();
    for pod in client.list(&PODS, &Selection::all().namespace(NAMESPACE)).await?.items {
        ensure!(pod.is_condition_true("Ready") && !pod.is_deleted(), "{} is {}", pod.name(), pod["status"]);
        let id = pod.text("/status/containerStatuses/0/containerID").rsplit('/').next().context("no container")?;
        declared.push(format!("{} on {} as {id:.12}", pod.name(), pod.text("/spec/nodeName")));
    }
    let mut running = Vec::new();
    for host in &cluster.hosts {
        running.extend(host.containers().iter().map(|one| format!("{} on {} as {:.12}", one.pod, host.name(), one.id)));
    }
    declared.sort();
    running.sort();
    ensure!(declared == running, "the API has {declared:?}, and the machines run {running:?}");
    Ok(())
}

/// The address of each Service is allocated, and no other stays so.
async fn addresses(client: &Client) -> Result<()> {
    let services = client.list(&SERVICES, &Selection::all()).await?.items;
    let allocations = client.list(&IP_ADDRESSES, &Selection::all()).await?.items;
    let used: BTreeSet<&str> =
        services.iter().map(|service| service.text("/spec/clusterIP")).filter(|address| *address != "None").collect();
    let allocated: BTreeSet<&str> = allocations.iter().map(|address| address.name()).collect();
    ensure!(used.is_subset(&allocated), "Services have {used:?}, and only {allocated:?} are allocated");
    for address in allocations.iter().filter(|address| !used.contains(address.name())) {
        let created = time::parse(address.text("/metadata/creationTimestamp")).context("no creation time")?;
        ensure!(time::now() - created < REPAIR_TIME, "{} has leaked since {created}", address.name());
    }
    Ok(())
}
