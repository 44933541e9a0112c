//! What is written after each step, and what the members then serve.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use client::{Client, Compare, Credentials, Delete, EtcdError, Get, LeaseId, Op, Put, Txn};

use crate::cluster::{Cluster, PASSWORD};

/// The prefix of keys that are written concurrently, so that their revisions differ between runs.
pub const UNORDERED: &str = "unordered/";
const AUTH_ENABLED: &str = "authentication is enabled";

/// One line for each key, lease, member and user.
pub type State = BTreeSet<String>;

pub fn ensure_same(expected: &State, found: &State) -> Result<()> {
    let missing = expected.difference(found).map(|line| format!("\n  - {line}"));
    let lines: String = missing.chain(found.difference(expected).map(|line| format!("\n  + {line}"))).collect();
    ensure!(lines.is_empty(), "{lines}");
    Ok(())
}

/// A write that takes effect once, however often it is sent.
pub fn create(key: &str) -> Txn {
    Txn::new().when(Compare::create_revision(key.to_owned()).equals(0)).then(Op::put(Put::new(key.to_owned(), "")))
}

/// Writes through one voter, and reads from every running member.
pub async fn write_and_read(cluster: &Cluster, step: usize) -> Result<State> {
    let voters = cluster.voters();
    let clients: Vec<Client> = voters.iter().map(|voter| cluster.client(*voter)).collect::<Result<_>>()?;
    let writer = &clients[step % clients.len()];
    write(cluster, writer, step).await.context("cannot write")?;
    let mut states = Vec::new();
    for (machine, client) in voters.iter().zip(&clients) {
        let state = cluster.until(async || read(cluster, client).await).await;
        states.push(state.with_context(|| format!("cannot read from m{machine}"))?);
        ensure_same(&states[0], &states[states.len() - 1]).with_context(|| format!("m{machine} disagrees"))?;
    }
    let state = states.swap_remove(0);
    for learner in cluster.running().into_iter().filter(|machine| !voters.contains(machine)) {
        // A learner serves only serializable reads, and issues no tokens.
        let has_caught_up = async || {
            let token = match state.contains(AUTH_ENABLED) {
                true => Some(Credentials::Token(writer.authenticate("root", PASSWORD).await?.token)),
                false => None,
            };
            let found = keys(&cluster.client_with(learner, token)?, Get::all().serializable()).await;
            // No refusal is definite, since its users may lag too.
            ensure_same(&keys(writer, Get::all()).await?, &found.map_err(|error| anyhow::anyhow!("{error}"))?)
        };
        cluster.until(has_caught_up).await.with_context(|| format!("the learner m{learner} disagrees"))?;
    }
    Ok(state)
}

async fn write(cluster: &Cluster, client: &Client, step: usize) -> Result<()> {
    let mut put = Put::new(format!("reused/{}", step % 5), step.to_string());
    if step.is_multiple_of(3) {
        let lease = LeaseId(step as i64 + 1);
        cluster.once(EtcdError::LeaseExist, async || client.lease_grant(86_400, lease).await).await?;
        put = put.lease(lease);
    }
    let txn = create(&format!("step/{step}"))
        .then(Op::put(put))
        .then(Op::put(Put::new("latest", step.to_string())))
        .then(Op::delete(Delete::key(format!("reused/{}", (step + 1) % 5))));
    cluster.until(async || Ok(client.txn(txn.clone()).await?)).await.map(drop)
}

async fn read(cluster: &Cluster, client: &Client) -> Result<State> {
    let mut state = members(cluster, client).await?;
    state.extend(keys(client, Get::all()).await?);
    state.extend(client.leases().await?.leases.iter().map(|lease| format!("lease {}", lease.id)));
    let has_auth = cluster.has_root && client.auth_status().await?.enabled;
    state.extend(has_auth.then(|| AUTH_ENABLED.to_owned()));
    for user in client.user_list().await?.users {
        state.insert(format!("user {user} {:?}", client.user_get(&user).await?.roles));
        // Unlike etcd 3.5, later releases and Pintle show this role with a permission for all keys.
        if user == "root" {
            continue;
        }
        state.insert(format!("role {user} {:?}", client.role_get(&user).await?.perm));
        if has_auth {
            client.authenticate(&user, PASSWORD).await?;
        }
    }
    Ok(state)
}

async fn keys(client: &Client, get: Get) -> Result<State> {
    let answer = client.get(get).await?;
    let header = answer.header.context("no header")?;
    let keys = answer.kvs.iter().map(|pair| match pair.key.starts_with(UNORDERED.as_bytes()) {
        true => format!("{:?}", pair.key),
        false => format!("{pair:?}"),
    });
    Ok(keys.chain([format!("cluster {:x} at revision {}", header.cluster_id, header.revision)]).collect())
}

/// Fails until the list shows what the operator has set up. It leaves out the ids, which depend on the time.
async fn members(cluster: &Cluster, client: &Client) -> Result<State> {
    let listed = client.member_list(true).await?.members;
    let is_complete = cluster.members.values().all(|member| {
        listed.iter().any(|one| {
            let is_published = one.name == member.name && one.client_ur_ls == [member.client_url()];
            let is_it = one.peer_ur_ls == [member.listed_url.as_str()] && one.is_learner == member.is_learner;
            is_it && (is_published || member.process.is_none())
        })
    });
    ensure!(is_complete && listed.len() == cluster.members.len(), "the members are {listed:x?}");
    Ok(listed.into_iter().map(|member| format!("{:?}", client::pb::Member { id: 0, ..member })).collect())
}
