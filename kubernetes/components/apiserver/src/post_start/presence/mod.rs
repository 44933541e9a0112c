//! Registers this server under upstream's `masterleases/`, and drops servers that have died.
//!
//! The key has a short store lease, whose keep-alives write nothing to disk. A new Raft leader gives every lease its full
//! time again, which would delay the common case that the dead server's member was the leader. So a key names the Raft
//! term in which it was written: after an election each server writes its key again, and removes those that stay behind.
//! A key without a term, such as kube-apiserver's, only expires.

mod heartbeat;
mod lapses;

use std::{net::IpAddr, sync::Arc, time::Duration};

use client::LeaseId;
use host::task::SpawnTracked as _;
use schema::ObjectExt;
use serde_json::json;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use self::lapses::Lapses;
use super::endpoints::{Endpoint, RECONCILE_INTERVAL};
use crate::{
    api::Status,
    registry::{Registry, loopback::LoopbackClient, servers},
    storage::{At, Outcome, Stored, failure, value},
};

const TERM_ANNOTATION: &str = "rudder.io/raft-term";
const TTL_SECONDS: i64 = 3;
/// The TTL of a server that keeps dropping out. It is upstream's.
const OVERLOADED_TTL_SECONDS: i64 = 15;
/// How long after this server the others may take to register in a new term.
const REGISTRATION_GRACE: Duration = Duration::from_millis(1250);
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping server goes on serving after it has left the endpoints. No event says that all proxies know.
const PROPAGATION_DELAY: Duration = Duration::from_secs(1);

/// Registers the server, keeps it registered, and withdraws it when shutdown begins.
pub async fn start(registry: &Arc<Registry>, endpoint: Endpoint, tasks: &TaskTracker) {
    let lease = watch::Sender::new(LeaseId(0));
    let term = watch::Sender::new(0);
    let own = registry.clone();
    let current_lease = lease.subscribe();
    let mut contact = term.subscribe();
    tasks.spawn_boxed(registry.shutting_down.clone().run_until_cancelled_owned(async move {
        let keep_alive = heartbeat::keep_alive(own.storage.client(), current_lease, &term);
        tokio::join!(keep_alive, heartbeat::detect_cut_off(&own, term.subscribe()))
    }));
    let loopback = LoopbackClient(registry.clone());
    let mut server =
        Server { loopback, endpoint, lease, registered: None, lapses: Lapses::default(), reconciled: None };
    registry.presence.is_advertised.send_replace(true);
    if let Err(status) = server.sync(0).await {
        warn!(%status, "failed to add this server to the kubernetes Service's endpoints; retrying");
    }
    let registry = registry.clone();
    tasks.spawn_boxed(async move {
        registry.shutting_down.run_until_cancelled(server.follow(&mut contact)).await;
        match timeout(WITHDRAW_TIMEOUT, server.withdraw()).await {
            Ok(Ok(others)) if others.is_empty() => {}
            Ok(Ok(_)) => sleep(PROPAGATION_DELAY).await,
            Ok(Err(status)) => warn!(%status, "failed to remove this server from the kubernetes Service's endpoints"),
            Err(_elapsed) => warn!("timed out removing this server from the kubernetes Service's endpoints"),
        }
        registry.presence.is_advertised.send_replace(false);
    });
}

struct Server {
    loopback: LoopbackClient,
    endpoint: Endpoint,
    /// The store lease that the heartbeat keeps alive.
    lease: watch::Sender<LeaseId>,
    registered: Option<Registration>,
    lapses: Lapses,
    /// The addresses that were last written to the endpoints, and when.
    reconciled: Option<(Vec<IpAddr>, Instant)>,
}

#[derive(Clone, Copy)]
struct Registration {
    term: u64,
    is_overloaded: bool,
    at: Instant,
}

impl Server {
    /// Syncs after each heartbeat.
    async fn follow(&mut self, contact: &mut watch::Receiver<u64>) {
        while contact.changed().await.is_ok() {
            let term = *contact.borrow_and_update();
            tokio::select! {
                result = self.sync(term) => if let Err(status) = result {
                    debug!(%status, "failed to sync the API servers' registrations; retrying");
                },
                // A request that went to the previous leader may take seconds to fail.
                () = async { drop(contact.wait_for(|newer| *newer > term).await) } => contact.mark_changed(),
            }
        }
    }

    async fn sync(&mut self, term: u64) -> Result<(), Status> {
        let registry = self.loopback.0.clone();
        // This is decided before the read, which must not show an earlier state.
        let settled = self.registered.filter(|own| own.term >= term && own.at.elapsed() >= REGISTRATION_GRACE);
        let mut found = servers::registered(&registry.storage).await?;
        let own = found.iter().find(|(address, _)| *address == self.endpoint.address).map(|(_, own)| own.revision);
        if own.is_none() && self.registered.take().is_some() {
            warn!("this server was too late for the store and was taken for dead; registering again");
            self.lapses.record(Instant::now());
        }
        let is_overloaded = self.lapses.is_overloaded(Instant::now());
        if self.registered.is_none_or(|own| own.term < term || own.is_overloaded != is_overloaded) {
            self.register(own.unwrap_or(0), is_overloaded).await?;
            found = servers::registered(&registry.storage).await?;
        }
        let mut addresses = Vec::new();
        for (address, stored) in found {
            let is_behind = settled.zip(term_of(&stored)).is_some_and(|(own, term)| term < own.term);
            if is_behind && !matches!(registry.storage.remove(&stored).await?, Outcome::Lost(Some(_))) {
                info!(%address, "an API server has been silent since the store's election");
            } else {
                addresses.push(address);
            }
        }
        registry.presence.addresses.send_if_modified(|known| std::mem::replace(known, addresses.clone()) != addresses);
        self.reconcile(addresses).await
    }

    /// Writes this server's key, which is at `revision`, with a new lease.
    async fn register(&mut self, revision: i64, is_overloaded: bool) -> Result<(), Status> {
        let storage = &self.loopback.0.storage;
        let ttl = if is_overloaded { OVERLOADED_TTL_SECONDS } else { TTL_SECONDS };
        let granted = storage.client().lease_grant(ttl, LeaseId(0)).await.map_err(failure)?;
        let lease = LeaseId(granted.id);
        let term = granted.header.map_or(0, |header| header.raft_term);
        self.lease.send_replace(lease);
        let mut object = json!({
            "kind": "Endpoints", "apiVersion": "v1", "metadata": {},
            "subsets": [{"addresses": [{"ip": self.endpoint.address.to_string()}]}],
        });
        if !is_overloaded {
            object["metadata"]["annotations"] = json!({TERM_ANNOTATION: term.to_string()});
        }
        let key = servers::key(storage, self.endpoint.address);
        if let Outcome::Done(_) = storage.put_with_lease(&key, revision, value::encode(&object), lease).await? {
            self.registered = Some(Registration { term, is_overloaded, at: Instant::now() });
        }
        Ok(())
    }

    /// Writes the endpoints after a change, and periodically in case someone else has changed them.
    async fn reconcile(&mut self, addresses: Vec<IpAddr>) -> Result<(), Status> {
        if self.reconciled.as_ref().is_some_and(|(last, at)| *last == addresses && at.elapsed() < RECONCILE_INTERVAL) {
            return Ok(());
        }
        self.reconciled = None;
        match self.endpoint.reconcile(&self.loopback, &addresses).await {
            Err(status) if status.code >= 500 => return Err(status),
            // For example, the advertised address may be one that Endpoints do not allow.
            Err(status) => warn!(%status, "failed to write the kubernetes Service's endpoints"),
            Ok(()) => {}
        }
        self.reconciled = Some((addresses, Instant::now()));
        Ok(())
    }

    /// Returns the servers that remain.
    async fn withdraw(&self) -> Result<Vec<IpAddr>, Status> {
        let storage = &self.loopback.0.storage;
        if let Some(own) = storage.get(&servers::key(storage, self.endpoint.address), At::Newest).await?.0 {
            storage.remove(&own).await?;
        }
        let others = servers::Servers::new(self.loopback.0.clone()).read().await?;
        self.endpoint.reconcile(&self.loopback, &others).await?;
        Ok(others)
    }
}

fn term_of(registration: &Stored) -> Option<u64> {
    value::decode(&registration.value, registration.revision)?.annotation(TERM_ANNOTATION)?.parse().ok()
}
