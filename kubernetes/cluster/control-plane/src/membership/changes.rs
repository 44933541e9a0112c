//! The rules for adding and removing servers. The store's leader has the last word: it refuses every change that would
//! leave it without a working majority.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context as _, anyhow, bail, ensure};
use client::{Client, Error, EtcdError, MemberId};
use cluster_config::data_dir::DataDir;

use super::{
    peer,
    protocol::{self, Admission, Candidate, Move},
    servers::{self, Roster, Server},
};

/// A new leader does not know at once which members are alive, so a refusal is final only after several attempts.
const ATTEMPTS: u32 = 12;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub const NO_MAJORITY: &str =
    "the store has no majority: start the other servers, or see `rudder member recover --help`";

pub async fn roster(store: &Client) -> anyhow::Result<Roster> {
    Roster::read(store).await.context(NO_MAJORITY)
}

/// Checks a candidate against the servers there are, and returns those whose place it takes.
pub async fn displaced(roster: &Roster, candidate: &Candidate, data_dir: &DataDir) -> anyhow::Result<Vec<Server>> {
    let mut displaced = Vec::new();
    for server in roster.entries() {
        let name = &server.name;
        let member = server.member.and_then(|id| roster.member(id));
        let has_name = *name == candidate.name;
        let has_url = server.url == peer::url(candidate.api);
        let listed = member.and_then(|member| peer::address(member.peer_ur_ls.first()?));
        let has_address = has_url || (listed.is_some() && listed == candidate.peer);
        let is_named = candidate.replace.as_ref() == Some(name);
        let is_own = candidate.member.is_some() && server.member == candidate.member;
        if is_own || !(has_name || has_address || is_named) {
            continue;
        }
        let is_alive = protocol::status(&server.url, data_dir).await.is_some();
        ensure!(!(is_alive && is_named), "--replace {name}: that server is running; `rudder leave` on it takes it out");
        ensure!(!is_alive, "the cluster has a running server named {name} at {}: give another --node-name", server.url);
        // The same name and address are the same machine. A learner is what an interrupted join leaves behind.
        let is_implied = has_address && (has_name || member.is_some_and(|member| member.is_learner));
        ensure!(
            is_named || is_implied,
            "the cluster has a server named {name} at {}, which does not answer: if this machine takes its place, add \
             --replace {name}",
            server.url
        );
        displaced.push(server);
    }
    Ok(displaced)
}

/// Adds the candidate as a learner, unless it is a member already.
pub async fn admit(store: &Client, candidate: &Candidate, data_dir: &DataDir) -> anyhow::Result<Admission> {
    let roster = roster(store).await?;
    for server in displaced(&roster, candidate, data_dir).await? {
        remove(store, &server).await?;
    }
    let record = Server { name: candidate.name.clone(), url: peer::url(candidate.api), ..Server::default() };
    let Some(peer) = candidate.peer else {
        servers::put(store, &record).await?;
        return Ok(Admission::default());
    };
    let member = match candidate.member.filter(|id| roster.member(*id).is_some()) {
        Some(member) => update_address(store, &Move { member, peer }).await.map(|()| member)?,
        None => add_learner(store, peer).await?,
    };
    servers::put(store, &Server { member: Some(member), ..record }).await?;
    let status = store.status(&data_dir.store_endpoint()).await?;
    let cluster = status.header.context("the store did not name its cluster")?.cluster_id;
    Ok(Admission { cluster, member })
}

async fn add_learner(store: &Client, peer: SocketAddr) -> anyhow::Result<u64> {
    // An id is derived from the URL and the second, and that of a removed member is refused as not found.
    let is_transient = |error| matches!(error, EtcdError::Unhealthy | EtcdError::MemberNotFound);
    match with_retries(is_transient, || store.member_add(vec![peer::url(peer)], true)).await {
        Ok(added) => Ok(added.member.context("the store did not name the new member")?.id),
        Err(Error::Etcd(EtcdError::Unhealthy)) => bail!(
            "a server is down, so one more would endanger the majority: start it, or add --replace with its name \
             (`rudder member list`)"
        ),
        Err(Error::Etcd(EtcdError::TooManyLearners)) => {
            bail!("too many joins are unfinished: see `rudder member list` and `rudder member remove`")
        }
        Err(error) => Err(error.into()),
    }
}

pub async fn promote(store: &Client, member: u64) -> anyhow::Result<()> {
    match store.member_promote(MemberId(member)).await {
        Ok(_) | Err(Error::Etcd(EtcdError::MemberNotLearner)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Another member may still be recorded at `peer`, as when two swap their DHCP leases. It is left alone: two that took
/// each other's address away at once would cost the leader its majority.
pub async fn update_address(store: &Client, &Move { member, peer }: &Move) -> anyhow::Result<()> {
    let members = store.member_list(true).await?.members;
    let own = members.iter().find(|found| found.id == member);
    if own.and_then(|own| peer::address(own.peer_ur_ls.first()?)) != Some(peer) {
        let taken: Vec<String> = members.into_iter().flat_map(|found| found.peer_ur_ls).collect();
        store.member_update(MemberId(member), vec![unused_url(peer, &taken)]).await?;
    }
    Ok(())
}

/// The store wants a different text for each member's URL. Zeros before the port give that for one address.
fn unused_url(peer: SocketAddr, taken: &[String]) -> String {
    let mut url = peer::url(peer);
    let port_start = url.len() - peer.port().to_string().len();
    while taken.contains(&url) {
        url.insert(port_start, '0');
    }
    url
}

/// Removes a server other than the one that `store` belongs to.
pub async fn remove(store: &Client, server: &Server) -> anyhow::Result<()> {
    let name = &server.name;
    let Some(member) = server.member else {
        return servers::put(store, &Server { is_removed: true, ..server.clone() }).await;
    };
    let is_transient = |error| Error::Etcd(error).is_transient();
    match with_retries(is_transient, || store.member_remove(MemberId(member))).await {
        Ok(_) | Err(Error::Etcd(EtcdError::MemberNotFound)) => {}
        Err(Error::Etcd(EtcdError::Unhealthy | EtcdError::MemberNotEnoughStarted)) => bail!(
            "without {name} the running servers would be no majority: first start or remove those that are down \
             (`rudder member list`)"
        ),
        Err(error) => return Err(anyhow!(error).context(format!("removing {name}"))),
    }
    tracing::info!(server = name, "removed a server from the cluster");
    // If the leader was removed this may fail. The record no longer counts, and the next start of a server deletes it.
    if let Err(error) = servers::delete(store, name).await {
        tracing::debug!(server = name, "its record stays: {error:#}");
    }
    Ok(())
}

async fn with_retries<T, F: Future<Output = Result<T, Error>>>(
    is_transient: impl Fn(EtcdError) -> bool,
    change: impl Fn() -> F,
) -> Result<T, Error> {
    for _ in 1..ATTEMPTS {
        match change().await {
            Err(Error::Etcd(error)) if is_transient(error) => tokio::time::sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
    change().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_at_one_address_get_different_urls_for_it() {
        for address in ["192.0.2.1:2380", "[2001:db8::1]:2380"] {
            let address = address.parse().unwrap();
            let mut taken = Vec::new();
            for _ in 0..3 {
                let url = unused_url(address, &taken);
                assert!(!taken.contains(&url) && peer::address(&url) == Some(address), "{url}");
                taken.push(url);
            }
        }
    }
}
