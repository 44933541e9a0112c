//! This machine's server as a member of the cluster, from its start to its removal.

use std::{
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use client::{Client, Get, Watch};
use cluster_config::{
    data_dir::DataDir,
    options::{ClusterOptions, NodeOptions, StoreOptions},
    ranges::Ranges,
};
use host::{address::default_source, families::HasFamily as _, systemd};
use lifecycle::{disk::Disk, lineage::Lineage};
use node_agent::{machine, node::Node};
use parking_lot::Mutex;
use time::OffsetDateTime;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{
    changes, identity, lost_disk,
    peer::{self, Port},
    protocol::{self, Move, Remote, Unauthorized},
    servers::{self, Roster, Server},
    state::{ExternalStore, Stage, State},
};
use crate::halt::{Halt, Removed, unless_full};

/// How often the other servers are asked whether the cluster has gone on without this one.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The store has no event for a learner's progress, or for regaining a majority.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

/// Cheap to clone.
#[derive(Clone)]
pub struct LocalMember(Arc<Shared>);

struct Shared {
    data_dir: DataDir,
    /// As this start has found it.
    disk: Disk,
    name: String,
    api_port: u16,
    peer_port: u16,
    store: Client,
    state: Mutex<State>,
    port: Mutex<Option<Port>>,
    /// In Unix seconds.
    registered_at: OnceLock<i64>,
    /// Cancelled unless this start has created the cluster, and when the cluster grows.
    first_start: CancellationToken,
    /// Held while a first start listens on the peer port.
    listening: tokio::sync::Mutex<()>,
}

impl LocalMember {
    /// Prepares the store's certificates and its peer port. The plan of the start has accepted `disk`.
    pub fn open(
        data_dir: &DataDir,
        disk: Disk,
        node: &NodeOptions,
        store: &StoreOptions,
        api_port: u16,
    ) -> Result<Self, Halt> {
        let saved = State::read(data_dir)?.unwrap_or_default();
        let external = ExternalStore::of(store);
        check_has_keys(data_dir, &saved)?;
        let peer_port = store.peer_port.or(saved.peer.map(|peer| peer.port()));
        let peer_port = peer_port.unwrap_or(peer::DEFAULT_PORT);
        let address = || match (&node.node_ip, &saved.ranges) {
            (_, Some(ranges)) => {
                let ranges: Ranges = ranges.parse()?;
                anyhow::Ok(node.address(ranges.primary_family(), &ranges)?)
            }
            (Some(addresses), None) => Ok(addresses.primary()),
            (None, None) => bail!("{} has no ranges", data_dir.server_state().display()),
        };
        let peer = saved.peer.filter(|_| external.is_none());
        let peer = peer.map(|_| address()).transpose()?.map(|address| SocketAddr::new(address, peer_port));
        let port = peer.map(|peer| Port::open(data_dir, peer)).transpose()?;
        let state = State { address: saved.recorded_address(), peer, external, refused_cluster: None, ..saved.clone() };
        if state.peer != saved.peer {
            state.write(data_dir)?;
        }
        if state.external.is_none() {
            peer::write_identity(data_dir, &peer::authority(data_dir)?)?;
        }
        let first_start = CancellationToken::new();
        if state.external.is_some() || state.peer.is_some() || data_dir.has_store() {
            first_start.cancel();
        }
        Ok(Self(Arc::new(Shared {
            data_dir: data_dir.clone(),
            disk,
            name: data_dir.node_name(node.node_name.as_deref())?,
            api_port,
            peer_port,
            store: state.connect(data_dir)?,
            state: Mutex::new(state),
            port: Mutex::new(port),
            registered_at: OnceLock::new(),
            first_start,
            listening: tokio::sync::Mutex::default(),
        })))
    }

    pub fn data_dir(&self) -> &DataDir {
        &self.0.data_dir
    }

    pub fn store(&self) -> &Client {
        &self.0.store
    }

    pub fn name(&self) -> &str {
        &self.0.name
    }

    pub(crate) fn api_port(&self) -> u16 {
        self.0.api_port
    }

    pub fn state(&self) -> State {
        self.0.state.lock().clone()
    }

    pub(super) fn is_registered(&self) -> bool {
        self.registered_at().is_some()
    }

    pub(super) fn registered_at(&self) -> Option<i64> {
        self.0.registered_at.get().copied()
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut State)) -> anyhow::Result<()> {
        let mut state = self.0.state.lock();
        let mut changed = state.clone();
        change(&mut changed);
        if State::read(self.data_dir())?.as_ref() != Some(&changed) {
            changed.write(self.data_dir())?;
        }
        *state = changed;
        Ok(())
    }

    /// For what each start learns again, so that a full disk does not stop it. The next update repeats the write.
    pub(super) fn remember(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.0.state.lock());
        if let Err(error) = self.update(|_| {}) {
            tracing::warn!("the record of this server is not current: {error:#}");
        }
    }

    pub(super) async fn other_server(&self) -> anyhow::Result<Remote> {
        protocol::any_server(&self.state(), self.data_dir()).await
    }

    /// An external store that does not answer the first request is not waited for: its address may be wrong.
    pub async fn check_external_store(&self) -> anyhow::Result<()> {
        if self.state().external.is_some()
            && let Err(error) = self.store().get(Get::key(servers::PREFIX)).await
        {
            bail!("--etcd-servers: {error}");
        }
        Ok(())
    }

    /// Returns when this server votes in a store that has a majority. Fails if that is not the recorded store.
    pub async fn wait_for_store(&self) -> anyhow::Result<()> {
        let state = self.state();
        if state.external.is_none() {
            self.wait_for_vote(&state).await?;
        }
        identity::check_store(&self.0.disk, &state, self.store(), self.data_dir()).await
    }

    /// Waits for the store, and reads which of the restored copies of the cluster this is.
    pub async fn lineage(&self) -> Result<Lineage, Halt> {
        self.wait_for_store().await?;
        Ok(identity::lineage(self.store()).await?)
    }

    async fn wait_for_vote(&self, state: &State) -> anyhow::Result<()> {
        if state.is_joining() {
            self.catch_up().await?;
        }
        let member = self.status().await?.header.context("the store did not name its member")?.member_id;
        if let Some(peer) = state.peer {
            self.wait_for_majority(&Move { member, peer }).await;
        }
        self.0.state.lock().member = Some(member);
        Ok(())
    }

    pub(super) async fn status(&self) -> anyhow::Result<client::pb::StatusResponse> {
        self.store().status(&self.data_dir().store_endpoint()).await.context("store")
    }

    /// Also tells the cluster this member's address. If that has changed, the leader cannot reach the member, and
    /// another server must make the change.
    async fn wait_for_majority(&self, place: &Move) {
        let mut reminder = Instant::now();
        let store = self.store().with_request_timeout(CHECK_INTERVAL);
        loop {
            let began = Instant::now();
            let Err(error) = changes::update_address(&store, place).await else { return };
            let told = async { self.other_server().await?.call::<()>("move", place).await };
            // A request that fails at once is one of a learner that has yet to apply its promotion.
            let has_waited = began.elapsed() >= CHECK_INTERVAL / 2 || !self.state().is_joining();
            if has_waited
                && let Err(refusal) = told.await
                && reminder <= Instant::now()
            {
                reminder = Instant::now() + REMINDER_INTERVAL;
                let advice = if refusal.is::<Unauthorized>() {
                    "The others run with newer keys: run the command that `rudder token --control-plane` prints there"
                } else {
                    "If the others are lost for good, and the cluster was not restored or recovered elsewhere, see \
                     `rudder member recover --help`"
                };
                tracing::warn!(
                    others = self.state().others.join(" "),
                    cause = format!("{error:#}"),
                    "waiting for a majority of the servers; containers keep running. {advice}"
                );
                // Waiting must not hold up the machine's boot.
                systemd::notify_started("Waiting for a majority of the servers");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks this server against the others, and writes its record.
    pub async fn register(&self, node: &Node, options: &ClusterOptions, hosts: &[String]) -> Result<(), Halt> {
        let roster = Roster::read(self.store()).await.context("store")?;
        self.check_is_member(&roster)?;
        self.write_record(&roster, node, options, hosts).await?;
        self.0.registered_at.get_or_init(|| OffsetDateTime::now_utc().unix_timestamp());
        self.refresh().await
    }

    async fn write_record(
        &self,
        roster: &Roster,
        node: &Node,
        options: &ClusterOptions,
        hosts: &[String],
    ) -> anyhow::Result<()> {
        let store = self.store();
        let state = self.state();
        let port = self.0.api_port;
        let url = peer::url(SocketAddr::new(node.address, port));
        let member = state.member.filter(|_| state.external.is_none());
        // The server that approves certificates may not know these addresses itself.
        let further = node.addresses.iter().filter(|address| **address != node.address).chain(&node.virtual_ip);
        let tls_san = hosts.iter().cloned().chain(further.map(IpAddr::to_string)).collect();
        let own = Server { name: self.0.name.clone(), url, tls_san, member, is_removed: false };
        let former_name = self.data_dir().node_name(None)?;
        let is_own = |server: &Server| match member {
            Some(_) => server.member == member,
            None => [&own.name, &former_name].contains(&&server.name) || server.url == own.url,
        };
        for other in roster.servers().filter(|server| !is_own(server)) {
            ensure!(other.name != own.name, "--node-name {}: the server at {} has this name", own.name, other.url);
            // A machine that shares only an external store and never joined is not known to be one of several.
            if member.is_some() || !state.others.is_empty() {
                check_port(port, peer::address(&other.url).map_or(port, |address| address.port()))?;
            }
        }
        let cluster = identity::ensure_cluster_id(store, state.cluster.clone()).await?;
        if let Some(cluster) = cluster.as_ref().filter(|_| state.external.is_none()) {
            identity::note_cluster_in_store(self.data_dir(), cluster);
        }
        for record in roster.records.iter().filter(|record| record.name != own.name && !record.is_removed) {
            if is_own(record) || roster.server(&record.name).is_none() {
                servers::delete(store, &record.name).await?;
            }
        }
        if roster.server(&own.name) != Some(&own) {
            unless_full(servers::put(store, &own).await, "this server's record is written at a later start")?;
        }
        self.data_dir().save_node_name(&own.name)?;
        peer::authority(self.data_dir())?;
        machine::record(self.data_dir(), node);
        let ranges = Some(node.ranges.to_string());
        let lineage = Some(identity::lineage(store).await?);
        // The address that an only server finds may be a stand-in until its network is up, even with a default route.
        let family = node.address.family();
        let is_given = options.node.node_ip.as_ref().and_then(|given| given.of(family)).is_some();
        let is_first = state.address.is_none() && default_source(family).is_ok();
        let is_lasting = is_given || is_first || !state.others.is_empty();
        self.remember(|state| {
            (state.cluster, state.ranges, state.lineage) = (cluster, ranges, lineage);
            state.address = is_lasting.then_some(node.address).or(state.address);
        });
        Ok(())
    }

    /// The embedded store ends by itself when its member is removed. With an external one the record says so.
    fn check_is_member(&self, roster: &Roster) -> Result<(), Removed> {
        let is_removed = roster.records.iter().any(|record| record.name == self.0.name && record.is_removed);
        if is_removed && self.state().external.is_some() { Err(Removed::from_cluster()) } else { Ok(()) }
    }

    /// Saves the list of the other servers, and a trial's promotion.
    pub async fn refresh(&self) -> Result<(), Halt> {
        let promoted = identity::promoted_lineage(self.store(), &self.state()).await?;
        let roster = Roster::read_local(self.store()).await?;
        self.check_is_member(&roster)?;
        self.remember(|state| {
            state.is_promoted = promoted.is_some();
            state.lineage = promoted.or(state.lineage.take());
            state.others.clear();
            state.add_others(roster.other_urls(&self.0.name, state.member));
        });
        Ok(())
    }

    /// Adds the servers that this member's copy of the store has, since the last run may have ended before it saved
    /// them. Without a majority that copy may be behind, so none is dropped.
    async fn recall_others(&self) -> Result<(), Halt> {
        let mut state = self.state();
        if state.peer.is_some() && state.stage == Stage::Member {
            let urls = Roster::read_local(self.store()).await?.other_urls(&self.0.name, state.member);
            if state.add_others(urls.clone()) {
                self.remember(|state| _ = state.add_others(urls));
            }
        }
        Ok(())
    }

    /// Opens the peer port of a cluster that had one server so far.
    pub async fn grow(&self, address: IpAddr) -> anyhow::Result<()> {
        let Some(member) = self.state().member.filter(|_| self.state().external.is_none()) else { return Ok(()) };
        let peer = SocketAddr::new(address, self.0.peer_port);
        self.0.first_start.cancel();
        let _listening = self.0.listening.lock().await;
        if self.0.port.lock().is_none() {
            let port = Port::open(self.data_dir(), peer)?;
            self.update(|state| (state.address, state.peer) = (Some(address), Some(peer)))?;
            peer::write_identity(self.data_dir(), &peer::authority(self.data_dir())?)?;
            *self.0.port.lock() = Some(port);
            tracing::info!(%peer, "listening for the stores of other servers");
        }
        changes::update_address(self.store(), &Move { member, peer }).await
    }

    /// Fails if this start creates a cluster on a machine that is a member of another. That takes seconds, so it runs
    /// beside the start unless the settings are those of several servers.
    pub async fn check_first_start(&self, address: IpAddr) -> Result<(), Removed> {
        let _listening = self.0.listening.lock().await;
        let former = lost_disk::former_cluster(SocketAddr::new(address, self.0.peer_port), self.0.api_port);
        let Some(former) = self.0.first_start.run_until_cancelled(former).await.flatten() else { return Ok(()) };
        self.remember(|state| (state.stage, state.is_abandoned) = (Stage::Removed { reason: former.clone() }, true));
        Err(Removed(former))
    }

    /// Keeps the list of the other servers current, until this one is found to be out of the cluster.
    pub async fn monitor(&self) -> Removed {
        tokio::select! {
            removed = self.poll_others() => removed,
            never = self.follow_records() => match never {},
            never = self.note_service() => match never {},
        }
    }

    async fn poll_others(&self) -> Removed {
        let mut reminder = Instant::now();
        loop {
            // A learner's copy is incomplete, and the member's record may still have a former name.
            match if self.is_registered() { self.refresh().await } else { self.recall_others().await } {
                Ok(()) => {}
                Err(Halt::Removed(removed)) => return removed,
                Err(other) => tracing::debug!("the list of servers is not current: {:#}", other.into_error()),
            }
            match self.check_successors().await {
                Err(removed) => return removed,
                Ok(rivals) if !rivals.is_empty() && reminder <= Instant::now() => {
                    reminder = Instant::now() + REMINDER_INTERVAL;
                    tracing::warn!(
                        recovered = rivals.join(" "),
                        "two clusters run with the same keys: a server was recovered while this majority went on. \
                         Stop the servers of the one that you give up, run `rudder reset` on each, and join them again"
                    );
                }
                Ok(_) => {}
            }
            // Poll: a recovered server tells no former one, and a change of the members has no event.
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Saves each change of the servers' records at once. Commands on a stopped server go by the saved list.
    async fn follow_records(&self) -> Infallible {
        let follow = async || -> anyhow::Result<Infallible> {
            let mut changes = self.store().watch(Watch::prefix(servers::PREFIX)).await?;
            loop {
                self.refresh().await.map_err(Halt::into_error)?;
                changes.next().await?;
            }
        };
        loop {
            if self.is_registered() {
                let Err(error) = follow().await;
                tracing::debug!("the servers' records are not watched: {error:#}");
            }
            // Backoff: a store that fails sends no event when it works again.
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Makes later starts fail with the same reason.
    pub fn record_removal(&self, Removed(reason): &Removed) -> anyhow::Result<()> {
        self.update(|state| state.stage = Stage::Removed { reason: reason.clone() })
    }
}

/// The Service `kubernetes` has one port for all servers.
pub(crate) fn check_port(given: u16, others: u16) -> anyhow::Result<()> {
    ensure!(given == others, "--port {given}: the other servers of this cluster use {others}");
    Ok(())
}

/// A start generates the keys that are missing. The other servers, the workers and all clients would reject those.
fn check_has_keys(data_dir: &DataDir, saved: &State) -> anyhow::Result<()> {
    let missing = |names: &[&str]| names.iter().map(|name| data_dir.pki().join(name)).find(|path| !path.exists());
    if !saved.others.is_empty()
        && let Some(path) = missing(&["ca.key", "sa.key", "store-ca.key"])
    {
        bail!("{} is missing: copy it from another server", path.display());
    }
    // A first start writes `admin.conf` after the keys.
    let needs_keys = data_dir.admin_conf().exists() && !data_dir.replacement_marker().exists();
    if needs_keys && let Some(path) = missing(&["ca.key", "sa.key"]) {
        let restore =
            if saved.external.is_none() { "; or get the keys from the backups with `rudder restore`" } else { "" };
        bail!(
            "{} is missing: put it back{restore}; or run `rudder replace-authority`, which ends all credentials",
            path.display()
        );
    }
    Ok(())
}
