//! Which server holds the virtual IP.
//!
//! The holder has a key in the store, under a lease that it renews while its `/readyz` passes. Renewals write nothing
//! to disk. Each one extends the address's lifetime in the kernel to less than the lease's, so the address is gone
//! before another server can get the key, even if the holder is killed or frozen.
//!
//! Sites may be published at the address too, so it prefers a server that runs the Ingress proxy. Such a server names
//! itself the successor of a holder that does not, and the holder then releases the address. The holder never acts on
//! Nodes alone, which still show a dead server as ready, so the API keeps its address when no proxy runs.
//!
//! The sites must not depend on a majority. So the servers that run the proxy also take part in the election on the link,
//! as nodes do for a pool address. Its winner has the address until the holder of the key announces it.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use api_client::{Informer, Selection};
use api_types::{ApiObject as _, core};
use client::{Compare, EtcdError, Get, LeaseId, Op, Put, Txn};
use host::supervisor::Supervisor;
use http::Method;
use ingress::node::ProxyState;
use network::floating::{self, Contender, FloatingAddress};
use node_agent::{balancer::announcement::kubelet_address, node::Node};
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::{holder_key, successor_key};

const LEASE_SECONDS: u8 = 4;
const LEASE: Duration = Duration::from_secs(LEASE_SECONDS as u64);
/// How often the holder renews its lease, and the others look for the key in their own member of the store.
const INTERVAL: Duration = Duration::from_millis(500);
/// An announcement may be lost, so the first few renewals repeat it, and later every tenth.
const FIRST_ANNOUNCEMENTS: u64 = 3;
const ANNOUNCE_EVERY: u64 = 10;
/// How long a server that stops keeps serving the sites at the address while it waits for a successor.
const HANDOVER: Duration = Duration::from_secs(3);

/// Competes for the node's virtual IP, if it has one. `api` is a client of this server's own API server.
pub fn start(supervisor: &mut Supervisor, node: &Node, store: client::Client, api: &api_client::Client) {
    let Some(address) = node.virtual_ip else { return };
    let servers = Informer::start(api.clone(), Selection::all().labels("node-role.kubernetes.io/control-plane"));
    let candidate =
        Candidate { address, name: node.name.clone(), store, api: api.clone(), servers, has_key: Arc::default() };
    supervisor.spawn("virtual IP", move |stop| candidate.clone().run(stop));
}

#[derive(Clone)]
struct Candidate {
    address: IpAddr,
    name: String,
    store: client::Client,
    api: api_client::Client,
    servers: Informer<core::Node>,
    has_key: Arc<AtomicBool>,
}

impl Candidate {
    async fn run(self, stop: CancellationToken) -> anyhow::Result<()> {
        self.has_key.store(false, Relaxed);
        tokio::try_join!(self.compete_in_store(&stop), self.compete_on_link(&stop)).map(drop)
    }

    /// The number of servers with a running proxy that come before this one. `None` unless its own runs.
    fn rank(&self) -> Option<usize> {
        let mut servers = self.servers.list("");
        servers.retain(|server| ProxyState::of(server) == ProxyState::Serving);
        let before = servers.iter().filter(|server| server.name() < self.name.as_str()).count();
        servers.iter().any(|server| server.name() == self.name).then_some(before)
    }

    async fn compete_on_link(&self, stop: &CancellationToken) -> anyhow::Result<()> {
        let mut contender: Option<Contender> = None;
        let mut stopped_at = None;
        loop {
            let has_key = self.has_key.load(Relaxed);
            match (self.rank(), &mut contender) {
                (Some(rank), Some(contender)) => contender.step(rank, has_key, LEASE)?,
                (Some(_), None) => contender = Some(Contender::new(self.address)?),
                (None, _) => contender.take().filter(|_| !has_key).as_ref().map_or(Ok(()), Contender::release)?,
            }
            if stop.is_cancelled() {
                let Some(holder) = contender.as_ref().filter(|it| it.is_holder()) else { return Ok(()) };
                let is_alone = self.servers.list("").len() < 2;
                if !has_key && (is_alone || stopped_at.get_or_insert_with(Instant::now).elapsed() >= HANDOVER) {
                    // Nothing here would hear a successor's announcement later, and both machines would answer.
                    return Ok(if self.another_server_runs().await { holder.release() } else { holder.linger() }?);
                }
            }
            Contender::pause().await;
        }
    }

    async fn another_server_runs(&self) -> bool {
        let others = self.servers.list("");
        let kubelets = others.iter().filter(|server| server.name() != self.name).filter_map(|it| kubelet_address(it));
        let attempts = kubelets.map(|kubelet| timeout(INTERVAL, TcpStream::connect(kubelet)));
        futures::future::join_all(attempts).await.iter().any(|attempt| matches!(attempt, Ok(Ok(_))))
    }

    async fn compete_in_store(&self, stop: &CancellationToken) -> anyhow::Result<()> {
        while let Some(lease) = stop.run_until_cancelled(self.acquire()).await {
            // The interface is looked up each time, because it may have been created again.
            let floating = FloatingAddress::new(self.address)?;
            info!(address = %self.address, "this server holds the virtual IP");
            self.has_key.store(true, Relaxed);
            let held = tokio::select! {
                held = self.hold(&floating, lease) => held,
                () = self.unready() => Ok(()),
                () = self.has_successor() => Ok(()),
                () = stop.cancelled() => Ok(()),
            };
            self.has_key.store(false, Relaxed);
            if self.rank().is_some() {
                info!(address = %self.address, "this server keeps the virtual IP only until another one announces it");
            } else {
                floating.release()?;
                info!(address = %self.address, "this server has released the virtual IP");
            }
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
        let is_on_another_server = || self.rank().is_some() && !floating::held().contains(&self.address);
        if holder.is_none() && (self.is_second_choice() || is_on_another_server()) {
            // A preferred server or the winner on the link takes the key in this time, so the address moves only once.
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
