//! The threads and memory that costly requests share, and each flow's part of them.

use std::{
    collections::HashMap,
    hash::{BuildHasher, Hash, RandomState},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, RwLock};
use schema::codec::footprint;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{backlog::Backlogs, unsent::Unsent};
use crate::api::User;

/// How long all requests of a flow count as costly after one of them was unexpectedly slow.
const SLOW_FOR: Duration = Duration::from_secs(10);
/// A flow gets this for each of its threads, so that a large server still sends many lists at a time.
const PAGE_BYTES_PER_THREAD: usize = 64 << 20;
const BODY_BYTES_PER_FLOW: usize = 64 << 20;
/// The largest body twice, because the audit log reads it too.
const SPARE_BODY_BYTES_PER_FLOW: usize = 6 << 20;

/// Identifies the requests that share one part of the pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FlowId(u64);

pub struct Pool {
    flows: RwLock<HashMap<FlowId, Arc<Flow>>>,
    hasher: RandomState,
    threads_per_flow: usize,
    /// The CPU time that one request may take.
    pub(super) cpu_time_max: Duration,
    threads: Arc<Semaphore>,
    memory: Arc<Semaphore>,
    overdrafts: Arc<Semaphore>,
    bodies: Arc<Semaphore>,
    spare_bodies: Arc<Semaphore>,
    pub(super) backlogs: Backlogs,
    pub unsent: Arc<Unsent>,
}

pub(super) struct Flow {
    pub threads: Share,
    /// A permit for each byte of the [`footprint`] of the objects that requests work on.
    pub memory: Share,
    /// The right to exceed `memory`, for a request that needs more while it holds some. If such requests waited for
    /// memory, they could wait for each other.
    pub overdrafts: Share,
    /// A permit for each byte of the request bodies that have been read.
    pub bodies: Share,
    /// Used when `bodies` is empty. The parts are small, so that a few flows with stalled uploads cannot take them all.
    pub spare_bodies: Share,
    /// The turns to read a list whose size is not known yet.
    pub lists: Semaphore,
    /// A permit for each byte of the lists that are too small for `memory`. There is no limit for all flows together:
    /// these lists are common, and a few clients that do not read would stop everyone's.
    pub pages: Arc<Semaphore>,
    slow_until: Mutex<Option<Instant>>,
}

/// A flow's part of a resource. Only that part can be queued for the whole, so a flow with many requests delays other
/// flows no more than one with a few.
pub(super) struct Share {
    own: Arc<Semaphore>,
    all: Arc<Semaphore>,
}

pub(super) type Permit = [OwnedSemaphorePermit; 2];

impl Share {
    fn new(own: usize, all: &Arc<Semaphore>) -> Share {
        Share { own: Arc::new(Semaphore::new(own)), all: all.clone() }
    }

    /// Waits for `amount`, which must not exceed the flow's part.
    pub async fn take(&self, amount: u32) -> Permit {
        let own = self.own.clone().acquire_many_owned(amount).await.expect("it is never closed");
        [own, self.all.clone().acquire_many_owned(amount).await.expect("it is never closed")]
    }

    pub fn try_take(&self, amount: u32) -> Option<Permit> {
        let own = self.own.clone().try_acquire_many_owned(amount).ok()?;
        Some([own, self.all.clone().try_acquire_many_owned(amount).ok()?])
    }
}

impl Flow {
    pub fn mark_slow(&self) {
        *self.slow_until.lock() = Some(Instant::now() + SLOW_FOR);
    }

    fn is_slow(&self) -> bool {
        self.slow_until.lock().is_some_and(|until| Instant::now() < until)
    }
}

impl Pool {
    /// Of each resource there is enough for at least three flows, because a tenant is often both a user and the service
    /// accounts of a namespace.
    pub fn new(cpus: usize, cpu_time_max: Duration) -> Pool {
        let threads_per_flow = (cpus / 2).max(1);
        Pool {
            flows: RwLock::default(),
            hasher: RandomState::new(),
            threads_per_flow,
            cpu_time_max,
            threads: Arc::new(Semaphore::new(4 * threads_per_flow)),
            memory: Arc::new(Semaphore::new(3 * footprint::MAX)),
            overdrafts: Arc::new(Semaphore::new(3)),
            bodies: Arc::new(Semaphore::new(3 * BODY_BYTES_PER_FLOW)),
            spare_bodies: Arc::new(Semaphore::new(16 * SPARE_BODY_BYTES_PER_FLOW)),
            backlogs: Backlogs::default(),
            unsent: Arc::default(),
        }
    }

    /// The flow of a request. The service accounts of a namespace are one flow, because their owner can create any
    /// number of them. The cluster's own components have one for each namespace that they work on. Anonymous
    /// requests are one flow, whatever namespace they name. The pods of `kube-system` are also told apart by node, or a
    /// few nodes that do not read their lists would hold up a DaemonSet on all others.
    pub fn flow_of(&self, user: &User, namespace: &str) -> FlowId {
        let account = user.name.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'));
        let is_component = account.is_some_and(|(home, _)| home == "kube-system");
        let node = user.extra.get("authentication.kubernetes.io/node-name").filter(|_| is_component);
        let owner = match account {
            Some((home, _)) if !is_component => ("", home),
            _ if user.name.starts_with("system:") && user.name != "system:anonymous" => (user.name.as_str(), namespace),
            _ => (user.name.as_str(), ""),
        };
        self.id((owner, node))
    }

    pub fn id(&self, key: impl Hash) -> FlowId {
        FlowId(self.hasher.hash_one(key))
    }

    pub(super) fn flow(&self, id: FlowId) -> Arc<Flow> {
        let mut flows = self.flows.write();
        if let Some(flow) = flows.get(&id) {
            return flow.clone();
        }
        if flows.len() == flows.capacity() {
            flows.retain(|_, flow| Arc::strong_count(flow) > 1 || flow.is_slow());
            // The next sweep comes only after as many new flows as this one has kept.
            let kept = flows.len();
            flows.reserve(kept);
        }
        let flow = Arc::new(Flow {
            threads: Share::new(self.threads_per_flow, &self.threads),
            memory: Share::new(footprint::MAX, &self.memory),
            overdrafts: Share::new(1, &self.overdrafts),
            bodies: Share::new(BODY_BYTES_PER_FLOW, &self.bodies),
            spare_bodies: Share::new(SPARE_BODY_BYTES_PER_FLOW, &self.spare_bodies),
            lists: Semaphore::new(self.threads_per_flow),
            pages: Arc::new(Semaphore::new(self.threads_per_flow * PAGE_BYTES_PER_THREAD)),
            slow_until: Mutex::default(),
        });
        flows.insert(id, flow.clone());
        flow
    }

    pub(super) fn is_slow(&self, id: FlowId) -> bool {
        self.flows.read().get(&id).is_some_and(|flow| flow.is_slow())
    }

    /// The number of the flow's requests that use the pool or wait for it.
    pub(super) fn requests(&self, id: FlowId) -> usize {
        self.flows.read().get(&id).map_or(0, |flow| Arc::strong_count(flow) - 1)
    }
}
