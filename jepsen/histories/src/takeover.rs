//! Replaces etcd by Pintle while clients write through every voter. Whichever side acknowledges a write must keep it.

use anyhow::{Result, ensure};
use client::{Client, Get};
use futures::future::join_all;

use crate::{
    cluster::Cluster,
    history::{Machine, Signal},
    member::{ELECTION_TIMEOUT, Program},
    state::{self, UNORDERED},
};

/// Replaces one group of members after the other. Without a `successor`, it only writes the same keys.
pub async fn take_over(
    cluster: &mut Cluster,
    groups: impl Iterator<Item = &[Machine]>,
    signal: Signal,
    successor: Option<&Program>,
) -> Result<()> {
    let clients: Vec<Client> =
        cluster.voters().into_iter().map(|voter| cluster.client(voter)).collect::<Result<_>>()?;
    let ids = async || Ok(Vec::from_iter(clients[0].member_list(true).await?.members.iter().map(|member| member.id)));
    let ids_before = cluster.until(ids).await?;
    let mut writes = Vec::new();
    for group in groups {
        let replace = async {
            let Some(successor) = successor else { return Ok(()) };
            // The signal then meets writes in flight.
            let _ = clients[0].get(Get::key("any").serializable()).await;
            for machine in group {
                cluster.member(*machine).stop(signal).await?;
            }
            cluster.program = successor.clone();
            cluster.start_each(group.iter().copied())
        };
        let (during, replaced) = tokio::join!(write(&clients, writes.len()), replace);
        replaced?;
        writes.extend(during);
        writes.extend(write(&clients, writes.len()).await);
    }
    // Writing the rest brings all runs to the same revision.
    let stored = cluster.until(async || Ok(clients[0].get(Get::prefix(UNORDERED)).await?.kvs)).await?;
    for (key, is_acknowledged) in writes.iter().filter(|(key, _)| stored.iter().all(|pair| pair.key != *key)) {
        ensure!(!is_acknowledged, "the acknowledged write of {key} is lost");
        cluster.until(async || Ok(clients[0].txn(state::create(key)).await?)).await?;
    }
    let ids_after = cluster.until(ids).await?;
    ensure!(ids_after == ids_before, "the members' ids were {ids_before:x?}, and are {ids_after:x?}");
    Ok(())
}

/// Tries one write through each client. Returns the keys, and whether they were acknowledged.
async fn write(clients: &[Client], first: usize) -> Vec<(String, bool)> {
    let attempts = clients.iter().zip(first..).map(async |(client, number)| {
        let key = format!("{UNORDERED}{number}");
        // Long enough for a member that wrongly thinks itself alone to become leader.
        let answer = client.with_request_timeout(4 * ELECTION_TIMEOUT).txn(state::create(&key)).await;
        (key, answer.is_ok())
    });
    join_all(attempts).await
}
