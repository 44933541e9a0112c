//! `--virtual-ip`: one address for the API, which one ready server holds at a time.
//!
//! The holder has a key in the store, under a lease that it renews while its `/readyz` passes. Renewals write nothing
//! to disk. Each one extends the address's lifetime in the kernel to less than the lease's, so the address is gone
//! before another server can get the key, even if the holder is killed or frozen.
//!
//! Sites may be published at the address too, so it prefers a server that runs the Ingress proxy. Such a server names
//! itself the successor of a holder that does not, and the holder then releases the address. The holder never acts on
//! Nodes alone, which still show a dead server as ready, so the API keeps its address when no proxy runs.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use anyhow::{Context as _, anyhow, ensure};
use api_client::{Informer, Selection};
use api_types::core;
use client::{Compare, Delete, EtcdError, Get, LeaseId, Op, Put, Txn, Watch};
use cluster_config::options::virtual_ip::VirtualIp;
use host::supervisor::Supervisor;
use http::Method;
use ingress::node::ProxyState;
use network::floating::FloatingAddress;
use node_agent::node::Node;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::stored_cluster::StoredCluster;

const FLAG: &str = "--virtual-ip";
const PREFIX: &str = "/rudder/virtual-ip/";
const ADDRESS_KEY: &str = "/rudder/virtual-ip/address";
/// The address follows this prefix. The value is the holder's node name.
const HOLDER_PREFIX: &str = "/rudder/virtual-ip/holder/";

const LEASE_SECONDS: u8 = 4;
const LEASE: Duration = Duration::from_secs(LEASE_SECONDS as u64);
/// How often the holder renews its lease, and the others look for the key in their own member of the store.
const INTERVAL: Duration = Duration::from_millis(500);
/// An announcement may be lost, so the first few renewals repeat it, and later every tenth.
const FIRST_ANNOUNCEMENTS: u64 = 3;
const ANNOUNCE_EVERY: u64 = 10;

/// Checks the flag against this machine.
pub fn check(flag: Option<VirtualIp>, node: &Node) -> anyhow::Result<()> {
    match flag {
        Some(VirtualIp::Address(address)) => usable(address, node).map(drop).context(FLAG),
        _ => Ok(()),
    }
}

/// Stores the flag if [`check`] accepts it, and returns the cluster's virtual IP if this server can hold it.
pub async fn resolve(
    flag: Option<VirtualIp>,
    cluster: &StoredCluster,
    store: &client::Client,
    node: &Node,
) -> anyhow::Result<Option<IpAddr>> {
    let stored = store.get(Get::key(ADDRESS_KEY)).await?;
    let stored = stored.kvs.first().and_then(|kv| str::from_utf8(&kv.value).ok()?.parse::<IpAddr>().ok());
    if let Some(VirtualIp::Address(address)) = flag
        && stored != Some(address)
        && let Ok(floating) = usable(address, node)
    {
        if !floating.is_in_use().await? {
            store.put(Put::new(ADDRESS_KEY, address.to_string())).await?;
            return Ok(Some(address));
        }
        cluster.tolerate::<()>(Err(anyhow!("{FLAG}: another machine has the address {address}")))?;
    }
    match (flag, stored) {
        (_, None) => Ok(None),
        (Some(VirtualIp::None), Some(_)) => Ok(store.delete(Delete::key(ADDRESS_KEY)).await.map(|_| None)?),
        (_, Some(address)) => match usable(address, node) {
            Ok(floating) if !is_held_by_stranger(store, address, &floating).await? => Ok(Some(address)),
            unusable => {
                let cause = unusable.err().unwrap_or_else(|| anyhow!("a machine outside the cluster has {address}"));
                warn!("this server does not use the virtual IP: {cause}");
                Ok(None)
            }
        },
    }
}

/// The cluster's virtual IP, and an earlier one that a server holds until it restarts.
pub(crate) async fn in_use(store: &client::Client) -> client::Result<BTreeSet<IpAddr>> {
    let records = store.get(Get::prefix(PREFIX)).await?.kvs;
    let texts = records.iter().map(|record| record.key.strip_prefix(HOLDER_PREFIX.as_bytes()).unwrap_or(&record.value));
    Ok(texts.filter_map(|text| str::from_utf8(text).ok()?.parse().ok()).collect())
}

/// Waits until [`in_use`] differs from `known`.
pub async fn changed(store: &client::Client, known: &BTreeSet<IpAddr>) -> client::Result<()> {
    let mut records = store.watch(Watch::prefix(PREFIX)).await?;
    while in_use(store).await? == *known {
        records.next().await?;
    }
    Ok(())
}

/// Whether the address is answered although no server holds it. A restored copy of a cluster must neither take the
/// original's address nor write it into `admin.conf`, whose credentials the original accepts.
async fn is_held_by_stranger(
    store: &client::Client,
    address: IpAddr,
    floating: &FloatingAddress,
) -> anyhow::Result<bool> {
    let is_free = async || anyhow::Ok(store.get(Get::key(holder_key(address))).await?.kvs.is_empty());
    // A server may take the address during the probe.
    Ok(is_free().await? && floating.is_in_use().await? && is_free().await?)
}

fn holder_key(address: IpAddr) -> String {
    format!("{HOLDER_PREFIX}{address}")
}

/// Its value is a node name. It is below [`HOLDER_PREFIX`] so that a restore deletes it.
fn successor_key(address: IpAddr) -> String {
    format!("{HOLDER_PREFIX}{address}/successor")
}

fn usable(address: IpAddr, node: &Node) -> anyhow::Result<FloatingAddress> {
    ensure!(
        node.addresses.iter().any(|own| own.is_ipv4() == address.is_ipv4()),
        "{address} is of another IP family than the node's address"
    );
    for range in node.ranges.both() {
        ensure!(!range.contains(&address), "{address} is in the cluster's range {range}");
    }
    Ok(FloatingAddress::new(address)?)
}

/// Competes for the node's virtual IP, if it has one. `api` is a client of this server's own API server.
pub fn start(supervisor: &mut Supervisor, node: &Node, store: client::Client, api: &api_client::Client) {
    let Some(address) = node.virtual_ip else { return };
    let servers = Informer::start(api.clone(), Selection::all().labels("node-role.kubernetes.io/control-plane"));
    let candidate = Candidate { address, name: node.name.clone(), store, api: api.clone(), servers };
    supervisor.spawn("virtual IP", move |stop| candidate.clone().run(stop));
}

#[derive(Clone)]
struct Candidate {
    address: IpAddr,
    name: String,
    store: client::Client,
    api: api_client::Client,
    servers: Informer<core::Node>,
}

impl Candidate {
    async fn run(self, stop: CancellationToken) -> anyhow::Result<()> {
        while let Some(lease) = stop.run_until_cancelled(self.acquire()).await {
            // The interface is looked up each time, because it may have been created again.
            let floating = FloatingAddress::new(self.address)?;
            info!(address = %self.address, "this server holds the virtual IP");
            let held = tokio::select! {
                held = self.hold(&floating, lease) => held,
                () = self.unready() => Ok(()),
                () = self.has_successor() => Ok(()),
                () = stop.cancelled() => Ok(()),
            };
            floating.release()?;
            info!(address = %self.address, "this server has released the virtual IP");
            // Without the revocation the others wait until the lease expires.
            let _ = timeout(LEASE, self.store.lease_revoke(lease)).await;
            held?;
        }
        Ok(())
    }

    async fn is_ready(&self) -> bool {
        self.api.request_bytes(Method::GET, "/readyz?exclude=etcd", None).await.is_ok()
    }

    /// Returns when `/readyz` has not passed for as long as a lease lasts. Renewals do not wait for it, because a slow
    /// disk would then make the address lapse.
    async fn unready(&self) {
        let ready = async || {
            while !self.is_ready().await {
                sleep(INTERVAL).await;
            }
        };
        while timeout(LEASE.saturating_sub(INTERVAL), ready()).await.is_ok() {
            sleep(INTERVAL).await;
        }
    }

    /// Whether the first server's proxy is a reason to move the address there from the second.
    fn is_preferred(&self, server: &[u8], other: &[u8]) -> bool {
        let state = |name| Some(ProxyState::of(&*self.servers.get("", str::from_utf8(name).ok()?)?));
        state(server).zip(state(other)).is_some_and(|(server, other)| server.is_better_than(other))
    }

    /// Whether any server is preferred to this one, even if that server is dead.
    fn is_second_choice(&self) -> bool {
        let name = self.name.as_bytes();
        self.servers.list("").iter().any(|server| self.is_preferred(server.metadata.name.as_bytes(), name))
    }

    /// Returns when a preferred server has asked for the address.
    async fn has_successor(&self) {
        loop {
            if self.is_second_choice()
                && let Ok(found) = self.store.get(Get::key(successor_key(self.address)).serializable()).await
                && found.kvs.iter().any(|successor| self.is_preferred(&successor.value, self.name.as_bytes()))
            {
                info!(address = %self.address, "a server that runs the Ingress proxy takes over the virtual IP");
                return;
            }
            sleep(INTERVAL).await;
        }
    }

    /// Asks the holder for the address. The request expires with its lease, in case this server fails meanwhile.
    async fn ask_to_succeed(&self) -> client::Result<()> {
        let key = successor_key(self.address);
        let lease = LeaseId(self.store.lease_grant(LEASE_SECONDS.into(), LeaseId(0)).await?.id);
        let is_first = Compare::mod_revision(key.clone()).equals(0);
        let ask = Txn::new().when(is_first).then(Op::put(Put::new(key, self.name.clone()).lease(lease)));
        self.store.txn(ask).await.map(drop)
    }

    async fn acquire(&self) -> LeaseId {
        loop {
            match timeout(LEASE, self.try_acquire()).await {
                Ok(Ok(Some(lease))) => return lease,
                Ok(Err(error)) => debug!(%error, "cannot compete for the virtual IP"),
                Ok(Ok(None)) | Err(_) => {}
            }
            sleep(INTERVAL).await;
        }
    }

    /// Takes the key if it is free and promised to no other server, or if an earlier process of this server has left it.
    async fn try_acquire(&self) -> client::Result<Option<LeaseId>> {
        let key = holder_key(self.address);
        let holder = self.store.get(Get::key(key.clone()).serializable()).await?.kvs.pop();
        let other = holder.as_ref().filter(|holder| holder.value != self.name);
        if other.is_some_and(|other| !self.is_preferred(self.name.as_bytes(), &other.value)) || !self.is_ready().await {
            return Ok(None);
        }
        let successor = self.store.get(Get::key(successor_key(self.address)).serializable()).await?.kvs.pop();
        if other.is_some() {
            // A server that could not hold the address must not take it from one that does.
            if successor.is_none() && FloatingAddress::new(self.address).is_ok() {
                self.ask_to_succeed().await?;
            }
            return Ok(None);
        }
        if successor.is_some_and(|successor| successor.value != self.name) {
            return Ok(None);
        }
        if holder.is_none() && self.is_second_choice() {
            // A preferred server that is alive takes the key in this time, so that the address moves only once.
            sleep(2 * INTERVAL).await;
        }
        let lease = LeaseId(self.store.lease_grant(LEASE_SECONDS.into(), LeaseId(0)).await?.id);
        let unchanged = Compare::mod_revision(key.clone()).equals(holder.map_or(0, |holder| holder.mod_revision));
        let take = Txn::new().when(unchanged).then(Op::put(Put::new(key, self.name.clone()).lease(lease)));
        Ok(self.store.txn(take).await?.succeeded.then_some(lease))
    }

    /// Keeps the address until the lease is gone, or could not be renewed for its whole duration.
    async fn hold(&self, floating: &FloatingAddress, lease: LeaseId) -> Result<(), network::Error> {
        let mut expires = Instant::now() + LEASE;
        for renewals in 0.. {
            let Ok(Some(renewed)) = timeout_at(expires, self.renew(lease)).await else { break };
            expires = renewed + LEASE;
            floating.hold(expires.saturating_duration_since(Instant::now()))?;
            if (renewals < FIRST_ANNOUNCEMENTS || renewals % ANNOUNCE_EVERY == 0) && Instant::now() < expires {
                floating.announce()?;
            }
            sleep_until(renewed + INTERVAL).await;
        }
        Ok(())
    }

    /// Renews the lease. Returns the time at which the renewal was sent, or `None` if the lease is gone.
    async fn renew(&self, lease: LeaseId) -> Option<Instant> {
        loop {
            let sent = Instant::now();
            match self.store.lease_keep_alive_once(lease).await {
                Ok(_) => return Some(sent),
                Err(client::Error::Etcd(EtcdError::LeaseNotFound)) => return None,
                Err(error) => debug!(%error, "cannot renew the lease of the virtual IP"),
            }
            sleep(INTERVAL).await;
        }
    }
}
