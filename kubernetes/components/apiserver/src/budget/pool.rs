//! What the flows share: the account of bytes, and the threads for costly requests.

use std::{
    collections::HashMap,
    hash::{BuildHasher, Hash, RandomState},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    account::{Account, FlowId},
    unsent::Unsent,
};
use crate::api::User;

const PAGE_READS_PER_FLOW: usize = 4;

pub struct Pool {
    pub account: Arc<Account>,
    pub unsent: Arc<Unsent>,
    hasher: RandomState,
    threads: Arc<Semaphore>,
    threads_per_flow: usize,
    /// Only a flow's part is queued for `threads`, so one with many requests delays others no more than one with a few.
    /// The permits for reading pages are here too, under IDs of their own.
    flows: Mutex<HashMap<FlowId, Arc<Semaphore>>>,
}

impl Pool {
    pub fn new(cpus: usize, account_bytes: usize) -> Pool {
        let threads_per_flow = (cpus / 2).max(1);
        let account = Account::new(account_bytes);
        Pool {
            unsent: Unsent::new(account.clone()),
            account,
            hasher: RandomState::new(),
            threads: Arc::new(Semaphore::new(4 * threads_per_flow)),
            threads_per_flow,
            flows: Mutex::default(),
        }
    }

    /// The flow of a request. The service accounts of a namespace are one flow, because their owner can create any
    /// number of them. The cluster's own components have one for each namespace that they work on. Anonymous
    /// requests are one flow, whatever namespace they name. The pods of `kube-system` are also told apart by node, or a
    /// few nodes that do not read their lists would hold up a DaemonSet on all others.
    pub(crate) fn flow_of(&self, user: &User, namespace: &str) -> FlowId {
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

    pub(super) async fn thread(&self, flow: FlowId) -> [OwnedSemaphorePermit; 2] {
        let own = self.semaphore(flow, self.threads_per_flow).acquire_owned().await.expect("it is never closed");
        [own, self.threads.clone().acquire_owned().await.expect("it is never closed")]
    }

    pub(super) async fn page_read(&self, flow: FlowId, queue: &str) -> OwnedSemaphorePermit {
        let reads = self.semaphore(self.id((flow, "pages", queue)), PAGE_READS_PER_FLOW);
        reads.acquire_owned().await.expect("it is never closed")
    }

    fn semaphore(&self, flow: FlowId, permits: usize) -> Arc<Semaphore> {
        let mut flows = self.flows.lock();
        if flows.len() == flows.capacity() {
            flows.retain(|_, threads| Arc::strong_count(threads) > 1);
            // The next sweep comes only after as many new flows as this one has kept.
            let kept = flows.len();
            flows.reserve(kept);
        }
        flows.entry(flow).or_insert_with(|| Arc::new(Semaphore::new(permits))).clone()
    }
}
