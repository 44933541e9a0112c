//! The identity record, and what else the plans in [`lifecycle::plan`] decide on.
//!
//! | part | on the disk | in the store |
//! |---|---|---|
//! | cluster | `server.json` | `/rudder/cluster-id`, and `member/rudder-cluster` in its files |
//! | lineage | `server.json` | `/rudder/lineage` |
//! | kind of store | `server.json` | |
//! | member | `server.json` | its own files, and the server's record |
//! | machine | `machine.json` | the address in the server's record |

use std::{net::IpAddr, time::Duration};

use anyhow::Context as _;
use client::{Client, Compare, Get, Op, Put, Txn, Watch};
use cluster_config::{data_dir::DataDir, options::StoreOptions};
use host::files;
use lifecycle::{
    disk::{self, Disk, Record, Role, StoreFiles, StoreKind},
    lineage::Lineage,
    plan::{self, Adoption, Start, Stored},
};
use node_agent::{machine, removal};
use terminal::confirm;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    peer, protocol, servers,
    state::{Stage, State},
    token,
};
use crate::halt::{Halt, Removed};

pub const CLUSTER_KEY: &str = "/rudder/cluster-id";
/// Only a restore and a promotion write it.
pub const LINEAGE_KEY: &str = "/rudder/lineage";
/// It has the id of the promoted trial, so a later trial of that cluster does not inherit the promotion.
pub const PROMOTED_KEY: &str = "/rudder/promoted";
/// How long the other servers may delay a command with the question where this server is.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(2);
const STORE_BACKOFF: Duration = Duration::from_secs(2);

/// Reads the disk, and leaves its owner at the default.
pub(crate) fn read_disk(data_dir: &DataDir) -> anyhow::Result<Disk> {
    let role = match State::read(data_dir)? {
        Some(state) => Role::Server(record(state)),
        // The first release wrote no `server.json`.
        None if data_dir.is_server() => {
            let is_external = data_dir.external_store_marker().exists() && !data_dir.has_store();
            Role::Server(Record { store: is_external.then_some(StoreKind::External), ..Record::default() })
        }
        None if data_dir.is_worker() => Role::Worker,
        None => Role::Unused,
    };
    Ok(Disk {
        path: data_dir.path().display().to_string(),
        role,
        store: data_dir.has_store().then(|| StoreFiles { member: data_dir.store_member() }),
        // A note that cannot be read must not stop a start: the running store is checked too.
        store_cluster: files::read_if_exists(&data_dir.store_cluster()).ok().flatten().filter(|id| !id.is_empty()),
        is_restoring: data_dir.restore_marker().exists(),
        has_pod_network: removal::has_pod_network(),
        ..Disk::default()
    })
}

fn record(state: State) -> Record {
    Record {
        stage: match state.stage {
            Stage::Copying => disk::Stage::Copying,
            Stage::Joining { .. } => disk::Stage::Joining,
            Stage::Member => disk::Stage::Member,
            Stage::Recovering => disk::Stage::Recovering,
            Stage::Removed { reason } => disk::Stage::Removed(reason),
        },
        cluster: state.cluster,
        refused_cluster: state.refused_cluster,
        store: Some(if state.external.is_some() { StoreKind::External } else { StoreKind::Embedded }),
        member: state.member,
        has_others: !state.others.is_empty(),
        has_peer_port: state.peer.is_some(),
        token: state.token,
        is_abandoned: state.is_abandoned,
        lineage: state.lineage.unwrap_or_default(),
        is_promoted: state.is_promoted,
    }
}

/// Reads the disk, and finds out whose it is. It changes nothing.
pub async fn observe(data_dir: &DataDir) -> anyhow::Result<Disk> {
    let mut disk = read_disk(data_dir)?;
    if !matches!(disk.role, Role::Unused) {
        let state = State::read(data_dir)?.unwrap_or_default();
        let listed = timeout(LOCATE_TIMEOUT, listed_address(&state, data_dir)).await.ok().flatten();
        let further = state.peer.map(|peer| peer.ip()).into_iter().chain(listed);
        disk.owner = machine::owner(data_dir, further, disk.record().is_some_and(|record| !record.has_others)).await;
    }
    Ok(disk)
}

/// Where the other servers know this one to be. That is elsewhere if a copy of this directory has been adopted.
async fn listed_address(state: &State, data_dir: &DataDir) -> Option<IpAddr> {
    let other = protocol::any_server(state, data_dir).await.ok()?;
    let url: Option<String> = other.call("locate", &data_dir.node_name(None).ok()?).await.ok()?;
    Some(peer::address(&url?)?.ip())
}

/// Decides whether a server starts on this disk, and whether it founds a cluster.
pub(crate) fn plan_start(disk: &Disk, store: &StoreOptions) -> Result<Start, Halt> {
    let kind = if store.is_embedded() { StoreKind::Embedded } else { StoreKind::External };
    plan::start(disk, kind).map_err(|refusal| match disk.record().map(|record| &record.stage) {
        Some(disk::Stage::Removed(reason)) if !disk.is_restoring => Removed(reason.clone()).into(),
        _ => refusal.into(),
    })
}

/// Checks that the running store is the one that `disk` names.
pub(super) async fn check_store(disk: &Disk, state: &State, store: &Client, data_dir: &DataDir) -> anyhow::Result<()> {
    let mut stored = cluster_id(store).await?.map_or(Stored::Nothing, Stored::Cluster);
    for prefix in ["/registry/namespaces/", servers::PREFIX] {
        if stored == Stored::Nothing && !store.get(Get::prefix(prefix).keys_only().limit(1)).await?.kvs.is_empty() {
            stored = Stored::ClusterWithoutId;
        }
    }
    let kind = if state.external.is_some() { StoreKind::External } else { StoreKind::Embedded };
    let opened = plan::open_store(disk, kind, &stored);
    if let (Err(_), Stored::Cluster(found)) = (&opened, stored)
        && let Some(saved) = State::read(data_dir)?
    {
        State { refused_cluster: Some(found), ..saved }.write(data_dir)?;
    }
    Ok(opened?)
}

async fn cluster_id(store: &Client) -> anyhow::Result<Option<String>> {
    let found = store.get(Get::key(CLUSTER_KEY)).await.context("store")?;
    Ok(found.kvs.first().map(|pair| String::from_utf8_lossy(&pair.value).into_owned()))
}

pub async fn lineage(store: &Client) -> anyhow::Result<Lineage> {
    read_lineage(store, Get::key(LINEAGE_KEY)).await
}

async fn read_lineage(store: &Client, request: Get) -> anyhow::Result<Lineage> {
    let found = store.get(request).await.context("store")?;
    let parsed = found.kvs.first().map(|pair| serde_json::from_slice(&pair.value)).transpose();
    Ok(parsed.context(LINEAGE_KEY)?.unwrap_or_default())
}

/// Returns once the cluster is no trial, or a promoted one.
pub async fn promotion(store: &Client) -> anyhow::Result<()> {
    let lineage = lineage(store).await?;
    let Some(trial) = lineage.branch() else { return Ok(()) };
    let mut changes = store.watch(Watch::key(PROMOTED_KEY)).await?;
    while store.get(Get::key(PROMOTED_KEY)).await?.kvs.first().is_none_or(|pair| pair.value != trial.as_bytes()) {
        changes.next().await?;
    }
    Ok(())
}

/// Like [`promotion`], but it outlasts failures of the store.
pub async fn until_promoted(store: &Client) {
    while let Err(error) = promotion(store).await {
        tracing::debug!("cannot tell whether this cluster is a test restore: {error:#}");
        // Backoff: a store that fails sends no event when it works again.
        sleep(STORE_BACKOFF).await;
    }
}

/// The cluster's lineage, if this member's copy of the store says that it is a promoted trial.
pub(super) async fn promoted_lineage(store: &Client, state: &State) -> anyhow::Result<Option<Lineage>> {
    let Some(trial) = state.lineage.as_ref().and_then(Lineage::branch) else { return Ok(None) };
    let found = store.get(Get::key(PROMOTED_KEY).serializable()).await.context("store")?;
    if found.kvs.first().is_none_or(|pair| pair.value != trial.as_bytes()) {
        return Ok(None);
    }
    read_lineage(store, Get::key(LINEAGE_KEY).serializable()).await.map(Some)
}

/// Returns the cluster's id. A store without one gets the `recorded` id or a new one, unless it is full.
pub(super) async fn ensure_cluster_id(store: &Client, recorded: Option<String>) -> anyhow::Result<Option<String>> {
    if let Some(id) = cluster_id(store).await? {
        return Ok(Some(id));
    }
    let put = Op::put(Put::new(CLUSTER_KEY, recorded.clone().unwrap_or_else(|| token::random(32))));
    if let Err(error) = store.txn(Txn::new().when(Compare::version(CLUSTER_KEY).equals(0)).then(put)).await {
        tracing::warn!(%error, "the cluster's id is not stored; the next start tries again");
    }
    Ok(cluster_id(store).await?.or(recorded))
}

/// Notes the cluster's id in the embedded store's files. A start can then refuse another cluster's store before it runs,
/// and so before it adds itself to this server's backups. A full disk must not stop a start.
pub(super) fn note_cluster_in_store(data_dir: &DataDir, cluster: &str) {
    let path = data_dir.store_cluster();
    // In a store that was taken over in place, the directory is etcd's.
    if data_dir.store_identity().exists()
        && !files::read_if_exists(&path).is_ok_and(|noted| noted.as_deref() == Some(cluster))
        && let Err(error) = files::write(&path, cluster, 0o600)
    {
        tracing::warn!(%error, "the cluster's id is not noted in the store's files");
    }
}

/// Keeps the store that a recovery began with as a former one, and removes the recovery's other files.
pub(crate) fn clear_recovery(data_dir: &DataDir) -> anyhow::Result<()> {
    let work = data_dir.store().join("recovery");
    data_dir.keep_as_former_store(&work.join("old/member"))?;
    Ok(host::tree::remove_tree(&work)?)
}

/// Makes room for the store of a new member.
pub(crate) fn set_store_aside(data_dir: &DataDir) -> anyhow::Result<()> {
    clear_recovery(data_dir)?;
    let member = data_dir.store().join("member");
    if plan::keeps_store(&read_disk(data_dir)?) {
        return data_dir.keep_as_former_store(&member);
    }
    Ok(host::tree::remove_tree(&member)?)
}

/// Refuses a worker's join or start on a server, and on a copy of another worker.
pub async fn check_worker(data_dir: &DataDir) -> anyhow::Result<()> {
    Ok(plan::join_worker(&observe(data_dir).await?)?)
}

/// `rudder adopt`
pub async fn adopt(data_dir: &DataDir, is_confirmed: bool, stop: &CancellationToken) -> anyhow::Result<()> {
    let path = data_dir.path().display();
    let adoption = plan::adopt(&observe(data_dir).await?)?;
    let _lock = data_dir.lock()?;
    if !is_confirmed {
        let consequences = match adoption {
            Adoption::Machine => format!(
                "This machine takes the place of the one that has used {path}.\n\
                 Any other machine with a copy of that directory must stay off, or be reset."
            ),
            Adoption::Store { .. } => format!(
                "{path} is this machine's already. Its next start accepts the store of another cluster.\n\
                 The pods that this store does not have then end, on all nodes."
            ),
        };
        confirm::ask(&consequences, stop).await?;
    }
    if let Adoption::Store { cluster, member } = adoption
        && let Some(state) = State::read(data_dir)?
    {
        // Another cluster must not continue this one's backups.
        files::remove(&data_dir.backup_series())?;
        State { cluster, member, refused_cluster: None, ..state }.write(data_dir)?;
        println!("The next start accepts the store that has replaced this server's.");
    }
    machine::adopt(data_dir)?;
    println!("{path} now belongs to this machine. Start rudder.");
    Ok(())
}
