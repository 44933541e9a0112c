//! `rudder leave`, `rudder member list` and `rudder member remove`, and the part of `rudder reset` that concerns the
//! other servers.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use client::MemberId;
use cluster_config::{data_dir::DataDir, unit};
use futures::future::join_all;
use lifecycle::plan::{self, Reset};
use terminal::{confirm, table};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    changes, connect, identity,
    protocol::{self, Removal},
    servers::{Roster, Server},
    state::{Stage, State},
};
use crate::halt::Removed;

/// How long a running server may take to notice its removal and stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Works without a majority too, since that is when it is needed most.
pub async fn list(data_dir: &DataDir) -> anyhow::Result<()> {
    let store = connect(data_dir)?;
    let roster = Roster::read_local(&store).await.context("the store does not answer: is rudder running?")?;
    let own = match roster.members.is_empty() {
        true => None,
        false => Some(store.status(&data_dir.store_endpoint()).await?),
    };
    let entries = roster.entries();
    let own_name = data_dir.node_name(None)?;
    let statuses = join_all(entries.iter().map(|server| protocol::status(&server.url, data_dir))).await;
    let mut rows = Vec::new();
    for (server, status) in entries.into_iter().zip(statuses) {
        let role = roster.role(&server, own.as_ref().map_or(0, |own| own.leader)).unwrap_or("-");
        let health = match &status {
            Some(_) => "Running",
            None if own.is_some() && server.name == own_name => "Waiting",
            None => "Unreachable",
        };
        let url = if server.url.is_empty() { "-".into() } else { server.url };
        rows.push([server.name, url, role.into(), health.into(), status.map_or("-".into(), |status| status.version)]);
    }
    table::print(["NAME", "URL", "ROLE", "STATUS", "VERSION"], &rows);
    if let Some(own) = own.filter(|own| own.leader == 0) {
        let revision = own.header.map_or(0, |header| header.revision);
        eprintln!("The store has no leader. This server has revision {revision}.");
    }
    Ok(())
}

pub async fn remove(
    data_dir: &DataDir,
    name: &str,
    is_confirmed: bool,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    let store = connect(data_dir)?;
    let name = name.trim().to_ascii_lowercase();
    if name == data_dir.node_name(None)? {
        return leave(data_dir, is_confirmed, stop).await;
    }
    Roster::read_local(&store).await.context("the store does not answer: is rudder running?")?;
    let roster = changes::roster(&store).await?;
    let server = roster.find(&name)?;
    if !is_confirmed {
        confirm::ask(&format!("This takes {name} out of the cluster. If it runs, it stops."), stop).await?;
    }
    changes::remove(&store, &server).await?;
    println!("{name} is no longer a server of the cluster.");
    print_next_steps(&name, &roster);
    Ok(())
}

pub async fn leave(data_dir: &DataDir, is_confirmed: bool, stop: &CancellationToken) -> anyhow::Result<()> {
    plan::leave(&identity::observe(data_dir).await?)?;
    let store = connect(data_dir)?;
    let name = data_dir.node_name(None)?;
    let mut state = State::read(data_dir)?.unwrap_or_default();
    if matches!(state.stage, Stage::Removed { .. }) {
        println!("{name} has left the cluster already.");
        return Ok(());
    }
    let lock = data_dir.lock().ok();
    let roster = match lock {
        None => changes::roster(&store).await?,
        Some(_) => Roster { records: Vec::new(), members: Vec::new() },
    };
    if lock.is_none() {
        state.others = roster.servers().filter(|server| server.name != name).map(|server| server.url.clone()).collect();
    }
    ensure!(!state.others.is_empty(), "{name} is the cluster's only server: `rudder reset` removes the cluster");
    if !is_confirmed {
        confirm::ask(&format!("This takes {name} out of the cluster, and stops it."), stop).await?;
    }
    hand_over(&store, &roster, &name, data_dir).await;
    let other = protocol::any_server(&state, data_dir).await?;
    other.call::<()>("remove", &Removal { name: name.clone(), member: state.member }).await?;
    let _lock = match lock {
        Some(lock) => lock,
        None => timeout(STOP_TIMEOUT, async {
            // A lock has no event for its release.
            loop {
                match data_dir.lock() {
                    Ok(lock) => return lock,
                    Err(_) => sleep(POLL_INTERVAL).await,
                }
            }
        })
        .await
        .with_context(|| format!("{name} has left the cluster, but its process has not stopped yet"))?,
    };
    State { stage: Stage::Removed { reason: Removed::from_cluster().0 }, ..state }.write(data_dir)?;
    unit::disable().await?;
    unit::stop_and_clear_failure().await?;
    println!("{name} has left the cluster.");
    print_next_steps(&name, &roster);
    Ok(())
}

/// Spares the cluster an election if this server leads. If it fails, there is one.
async fn hand_over(store: &client::Client, roster: &Roster, name: &str, data_dir: &DataDir) {
    let endpoint = data_dir.store_endpoint();
    let Some(own) = roster.server(name).and_then(|server| server.member) else { return };
    if !store.status(&endpoint).await.is_ok_and(|status| status.leader == own) {
        return;
    }
    for other in roster.members.iter().filter(|member| member.id != own && !member.is_learner) {
        if store.move_leader(&endpoint, MemberId(other.id)).await.is_ok() {
            return;
        }
    }
}

/// `before` is the roster from before the removal. The Node is not deleted here: its pods would be started elsewhere
/// while their containers still run.
fn print_next_steps(name: &str, before: &Roster) {
    println!("Unless it will join again, run `rudder reset` on it and then `kubectl delete node {name}`.");
    let is_voter = |server: &&Server| server.member.and_then(|id| before.member(id)).is_some_and(|m| !m.is_learner);
    if before.servers().filter(is_voter).filter(|server| server.name != name).count() == 2 {
        println!("A cluster of two servers stops when either fails: add a third.");
    }
}

/// Takes a stopped server out of its cluster before its data is deleted.
pub async fn leave_for_reset(data_dir: &DataDir) -> anyhow::Result<()> {
    // A damaged file must not keep a machine from being reset.
    let (Ok(Some(state)), Ok(disk)) = (State::read(data_dir), identity::observe(data_dir).await) else { return Ok(()) };
    let name = data_dir.node_name(None)?;
    match plan::reset(&disk) {
        Reset::Alone => return Ok(()),
        Reset::Copy => {
            println!(
                "this is another machine's data, so {name} stays a server: if it is gone for good, run `rudder member \
                 remove {name}` on another"
            );
            return Ok(());
        }
        Reset::LeaveFirst => {}
    }
    let Ok(other) = protocol::any_server(&state, data_dir).await else {
        println!(
            "no other server of this cluster answers: if one still lists {name}, run `rudder member remove {name}` there"
        );
        return Ok(());
    };
    if let Err(error) = other.call::<()>("remove", &Removal { name: name.clone(), member: state.member }).await {
        bail!(
            "nothing was removed, because the other servers may need this one. Start it and run `rudder leave`; or, to \
             remove the whole cluster, stop all servers first. The cause: {error:#}"
        );
    }
    State { stage: Stage::Removed { reason: Removed::from_cluster().0 }, ..state }.write(data_dir)?;
    println!(
        "{name} is no longer a server of the cluster. Unless it will join again, run `kubectl delete node {name}`"
    );
    Ok(())
}
