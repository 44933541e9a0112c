//! Guards the embedded store's space: the quota on live data ([`reserve`]), the memory that the objects take in this
//! process ([`memory`]), and the rate of writes ([`throttle`]).
//!
//! All are decided here and not in the store, which does not know who writes, or why. Nothing of it is replicated: a
//! write that is let through is an ordinary transaction for every member.

mod memory;
mod reserve;
mod throttle;

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use host::memory::Memory;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::{memory::Shortage, reserve::Reserve, throttle::Throttle};
use super::WriteContext;
use crate::{
    api::{Status, User},
    authorization::node::node_name,
    budget,
    metrics::Refusal,
    storage::Outcome,
};

/// A store that leaves it to the API server to enforce its quota.
pub trait StoreSpace: Send + Sync {
    /// The size of the live data, and its limit. `None` if there is no limit. It is called for each write.
    fn live_and_quota_bytes(&self) -> Option<(u64, u64)>;
}

/// The memory of the machine, or the limit of the process's cgroup if that is lower.
pub fn memory_limit() -> Option<usize> {
    Memory::read(Path::new("/"))?.limit.try_into().ok()
}

pub struct Guard {
    store: Arc<dyn StoreSpace>,
    reserve: Mutex<Reserve>,
    memory: Mutex<Shortage>,
    throttle: Mutex<Throttle>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Writer {
    /// The API server itself, and the program that it is a part of.
    Server,
    /// The nodes, the scheduler and the controllers. They write on behalf of whoever owns the namespace.
    Component,
    /// The service accounts of a namespace count as one, because a tenant can create more.
    ServiceAccounts(String),
    User(String),
}

impl Writer {
    fn of(user: &User) -> Writer {
        let account = user.name.strip_prefix("system:serviceaccount:").and_then(|name| name.split_once(':'));
        match (user.name.as_str(), account) {
            ("system:apiserver", _) => Writer::Server,
            ("system:kube-controller-manager" | "system:kube-scheduler", _) | (_, Some(("kube-system", _))) => {
                Writer::Component
            }
            _ if node_name(user).is_some() => Writer::Component,
            (_, Some((namespace, _))) => Writer::ServiceAccounts(namespace.to_owned()),
            (name, None) => Writer::User(name.to_owned()),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Target {
    Lease,
    Node,
    Event,
    /// A bootstrap token, or the CertificateSigningRequest of one.
    Join,
    /// A status, a binding, or another subresource.
    Subresource,
    Other,
}

#[derive(Debug, Clone)]
struct Write<'a> {
    writer: Writer,
    target: Target,
    /// Empty for a cluster-scoped object.
    namespace: &'a str,
    /// `None` for a create.
    old_bytes: Option<u64>,
    bytes: u64,
}

impl Write<'_> {
    /// Whether the servers' start, their election or the nodes' heartbeats may depend on it.
    fn is_vital(&self) -> bool {
        matches!((&self.writer, self.target), (Writer::Server, _) | (Writer::Component, Target::Lease | Target::Node))
    }

    fn growth(&self) -> u64 {
        self.bytes.saturating_sub(self.old_bytes.unwrap_or(0))
    }

    /// Whether repeating it cannot fill the store: it adds nothing, or is a component's status, which is small.
    fn is_bounded(&self) -> bool {
        self.growth() == 0 || self.is_status()
    }

    fn is_status(&self) -> bool {
        self.writer == Writer::Component && self.target == Target::Subresource
    }
}

impl Guard {
    pub fn new(store: Arc<dyn StoreSpace>) -> Guard {
        let memory = Mutex::new(Shortage::new(Box::new(|| Memory::read(Path::new("/")))));
        Guard { store, reserve: Mutex::default(), memory, throttle: Mutex::default() }
    }

    async fn admit(&self, write: Write<'_>) -> Result<u64, Status> {
        let Some((live, quota)) = self.store.live_and_quota_bytes().filter(|_| !write.is_vital()) else {
            return Ok(0);
        };
        self.reserve.lock().admit(&write, live, quota).inspect_err(|_| Refusal::StoreQuota.count())?;
        let delay =
            self.throttle.lock().admit(&write, quota, Instant::now()).inspect_err(|_| Refusal::WriteRate.count())?;
        let charged =
            self.memory.lock().admit(&write, live, Instant::now()).inspect_err(|_| Refusal::ObjectMemory.count())?;
        if !delay.is_zero() {
            // This gives up the seat.
            budget::offload().await;
            // The delay is the throttle itself: it slows the client that writes much.
            tokio::time::sleep(delay).await;
        }
        Ok(charged)
    }
}

impl WriteContext<'_> {
    /// Delays or refuses the write of `bytes` over an object of `old_bytes`, if the store's space requires it. Returns
    /// what it has charged, for [`refund_size`](Self::refund_size).
    pub(super) async fn admit_size(&self, old_bytes: Option<usize>, bytes: usize) -> Result<u64, Status> {
        let Some(guard) = self.registry.space.get() else { return Ok(0) };
        let target = match (&*self.resource.group, &*self.resource.plural, self.subresource) {
            ("coordination.k8s.io", "leases", _) => Target::Lease,
            ("", "nodes", _) => Target::Node,
            ("" | "events.k8s.io", "events", _) => Target::Event,
            ("", "secrets", _) if self.namespace == "kube-system" && self.name.starts_with("bootstrap-token-") => {
                Target::Join
            }
            ("certificates.k8s.io", "certificatesigningrequests", "")
                if self.user.name.starts_with("system:bootstrap:") =>
            {
                Target::Join
            }
            (_, _, "") => Target::Other,
            _ => Target::Subresource,
        };
        let write = Write {
            writer: Writer::of(self.user),
            target,
            namespace: self.charged_namespace(),
            old_bytes: old_bytes.map(|bytes| bytes as u64),
            bytes: bytes as u64,
        };
        guard.admit(write).await
    }

    /// Gives back what was `charged` for a write that has failed, such as the create of an object that exists.
    pub(super) fn refund_size(&self, charged: u64, written: &Result<(Outcome, Bytes), Status>) {
        if !matches!(written, Ok((Outcome::Done(_), _))) {
            self.release(charged);
        }
    }

    /// Records that an object of `bytes` was removed from the store.
    pub(super) fn release_size(&self, bytes: usize) {
        // An Event was never charged.
        if !self.resource.is("", "events") && !self.resource.is("events.k8s.io", "events") {
            self.release(bytes as u64);
        }
    }

    fn release(&self, bytes: u64) {
        if let Some(guard) = self.registry.space.get() {
            guard.memory.lock().release(self.charged_namespace(), bytes);
        }
    }

    fn charged_namespace(&self) -> &str {
        if self.resource.namespaced { self.namespace } else { "" }
    }
}

#[cfg(test)]
mod tests;
