//! Holds back new pods while the nodes' requests wait for seats.
//!
//! A pod costs one create, one binding, and then ten or more requests of its node. Seats alone serve the first two far
//! faster than the rest, so the nodes' queues overflow, and their retries take the CPU that would start pods.
//!
//! The *backlog* is the number of nodes' requests that wait for a seat. While it is small, nothing is held back. Above
//! that, each create or binding waits until some requests of nodes have ended, the more the larger the backlog is. So
//! the backlog settles where pods arrive as fast as they start.
//!
//! A dead node sends no requests, and so adds nothing to the backlog. An admitted request holds nothing that others
//! wait for, and namespaces take turns. If the backlog hardly moves, as behind a webhook that hangs, each namespace
//! still gets one create in `WAIT_MAX`, because that webhook's own pod may be the cure.

use std::{
    collections::{BTreeMap, HashMap},
    ops::Bound,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::oneshot, time::timeout};

use super::Rejection;
use crate::api::{RequestInfo, Verb};

/// Up to this backlog, nothing is held back.
const BACKLOG_FREE: usize = 48;
/// How many requests of one node count, so that a few nodes cannot hold back the cluster.
const BACKLOG_PER_NODE_MAX: usize = 16;
/// Each time that the backlog grows by this, an admission waits for one more request. A steeper rise would oscillate.
const BACKLOG_STEP: usize = 96;
/// How many requests of nodes an admission waits for at least.
const REQUESTS_PER_ADMISSION_MIN: usize = 2;
/// One in this many turns belongs to the creates. The bindings get more, so that unbound pods do not pile up.
const TURNS_PER_CREATE: u64 = 3;
/// After this time a create is rejected, unless its namespace has had no turn meanwhile. A binding proceeds, because
/// the scheduler would repeat its whole cycle.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// While a [`Queue`] is shorter than the first number, a namespace may have the second. The last row bounds it, since
/// a request may name a namespace that does not exist.
const WAITING_MAX: [(usize, usize); 3] = [(4096, 512), (6144, 64), (8192, 1)];

/// A request that makes work for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Create,
    Binding,
}

impl Stage {
    pub fn of(info: &RequestInfo) -> Option<Stage> {
        match (info.verb, info.group.as_str(), info.resource.as_str(), info.subresource.as_str()) {
            (Verb::Create, "", "pods", "") => Some(Stage::Create),
            (Verb::Create, "", "pods", "binding") | (Verb::Create, "", "bindings", "") => Some(Stage::Binding),
            _ => None,
        }
    }
}

/// The requests of one namespace, by order of arrival.
#[derive(Debug, Default)]
struct Waiters {
    requests: BTreeMap<u64, oneshot::Sender<()>>,
    /// The requests up to this ID have seen another one proceed.
    overtaken: u64,
}

/// The requests of one stage.
#[derive(Debug, Default)]
struct Queue {
    by_namespace: BTreeMap<String, Waiters>,
    len: usize,
    last_served: String,
}

impl Queue {
    fn push(&mut self, namespace: &str, id: u64) -> Result<oneshot::Receiver<()>, Rejection> {
        let (_, limit) = WAITING_MAX.into_iter().find(|(len, _)| self.len < *len).ok_or(Rejection::QueueFull)?;
        let own = &mut self.by_namespace.entry(namespace.to_owned()).or_default().requests;
        if own.len() >= limit {
            return Err(Rejection::QueueFull);
        }
        let (sender, admitted) = oneshot::channel();
        own.insert(id, sender);
        self.len += 1;
        Ok(admitted)
    }

    fn remove(&mut self, namespace: &str, id: u64) -> Option<oneshot::Sender<()>> {
        let own = &mut self.by_namespace.get_mut(namespace)?.requests;
        let sender = own.remove(&id)?;
        if own.is_empty() {
            self.by_namespace.remove(namespace);
        }
        self.len -= 1;
        Some(sender)
    }

    /// Gives a request its turn now, unless its namespace has had one since it arrived.
    fn claim_turn(&mut self, namespace: &str, id: u64) -> bool {
        let Some(own) = self.by_namespace.get_mut(namespace) else { return true };
        let is_due = id > own.overtaken;
        if is_due {
            own.overtaken = own.requests.keys().next_back().copied().unwrap_or(id);
        }
        is_due
    }

    /// Takes the oldest request of the next namespace.
    fn pop(&mut self) -> Option<oneshot::Sender<()>> {
        let later = self.by_namespace.range::<str, _>((Bound::Excluded(self.last_served.as_str()), Bound::Unbounded));
        let (namespace, own) = later.chain(&self.by_namespace).next()?;
        let namespace = namespace.clone();
        let id = *own.requests.keys().next()?;
        let newest = *own.requests.keys().next_back()?;
        self.by_namespace.get_mut(&namespace)?.overtaken = newest;
        let sender = self.remove(&namespace, id);
        self.last_served = namespace;
        sender
    }
}

#[derive(Debug, Default)]
struct State {
    /// The requests that wait for a seat, by the hash of their node's name.
    queued: HashMap<u64, usize>,
    backlog: usize,
    /// The nodes' requests that have ended since the last admission, in units of 1 / `BACKLOG_STEP`.
    credit: usize,
    creates: Queue,
    bindings: Queue,
    turns: u64,
    last_id: u64,
}

impl State {
    fn queue(&mut self, stage: Stage) -> &mut Queue {
        match stage {
            Stage::Create => &mut self.creates,
            Stage::Binding => &mut self.bindings,
        }
    }

    fn has_waiters(&self) -> bool {
        self.creates.len + self.bindings.len > 0
    }

    fn admit_next(&mut self) {
        self.turns += 1;
        let (first, second) = if self.turns.is_multiple_of(TURNS_PER_CREATE) {
            (&mut self.creates, &mut self.bindings)
        } else {
            (&mut self.bindings, &mut self.creates)
        };
        if let Some(sender) = first.pop().or_else(|| second.pop()) {
            // A cancelled request hands its turn on when its `Ticket` is dropped.
            let _ = sender.send(());
        }
    }

    fn admit_without_backlog(&mut self, count: usize) {
        if self.backlog <= BACKLOG_FREE && self.has_waiters() {
            (0..count).for_each(|_| self.admit_next());
        }
    }
}

#[derive(Debug, Default)]
pub struct Backpressure(Mutex<State>);

/// Counts a node's request in the backlog until it is dropped.
pub struct Backlogged<'a> {
    backpressure: &'a Backpressure,
    node: u64,
}

impl Drop for Backlogged<'_> {
    fn drop(&mut self) {
        let mut state = self.backpressure.0.lock();
        let left = state.queued.remove(&self.node).unwrap_or(1) - 1;
        if left > 0 {
            state.queued.insert(self.node, left);
        }
        if left < BACKLOG_PER_NODE_MAX {
            state.backlog -= 1;
            if state.backlog == BACKLOG_FREE {
                state.admit_without_backlog(1);
            }
        }
    }
}

/// A request that has been held back. It is kept until the request ends, and then admits two more if the backlog is
/// gone. So the queues empty within a few round trips, but not in one burst that would renew the backlog.
#[derive(Debug)]
pub struct Ticket {
    backpressure: Arc<Backpressure>,
    stage: Stage,
    namespace: String,
    id: u64,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.backpressure.0.lock();
        if state.queue(self.stage).remove(&self.namespace, self.id).is_none() {
            state.admit_without_backlog(2);
        }
    }
}

impl Backpressure {
    /// `node` is the hash of the name of the node whose request waits for a seat.
    pub fn node_request_waits(&self, node: u64) -> Backlogged<'_> {
        let state = &mut *self.0.lock();
        let queued = state.queued.entry(node).or_default();
        state.backlog += usize::from(*queued < BACKLOG_PER_NODE_MAX);
        *queued += 1;
        Backlogged { backpressure: self, node }
    }

    pub fn node_request_ended(&self) {
        let mut state = self.0.lock();
        state.credit = if state.has_waiters() { state.credit + BACKLOG_STEP } else { 0 };
        let cost = REQUESTS_PER_ADMISSION_MIN * BACKLOG_STEP + state.backlog.saturating_sub(BACKLOG_FREE);
        if state.credit >= cost {
            state.credit -= cost;
            state.admit_next();
        }
    }

    /// Whether a new create or binding must [`wait`](Self::wait).
    pub fn is_on(&self) -> bool {
        let state = self.0.lock();
        state.backlog > BACKLOG_FREE || state.has_waiters()
    }

    /// Waits for the request's turn. One that proceeds after `WAIT_MAX` gets no ticket.
    pub async fn wait(self: &Arc<Self>, stage: Stage, namespace: &str) -> Result<Option<Ticket>, Rejection> {
        let (id, admitted) = {
            let mut state = self.0.lock();
            state.last_id += 1;
            let id = state.last_id;
            let admitted = state.queue(stage).push(namespace, id)?;
            state.admit_without_backlog(1);
            (id, admitted)
        };
        let ticket = Ticket { backpressure: self.clone(), stage, namespace: namespace.to_owned(), id };
        // The nodes' requests may never end, as behind a webhook that hangs.
        match (timeout(WAIT_MAX, admitted).await, stage) {
            (Ok(_), _) => Ok(Some(ticket)),
            (Err(_), Stage::Binding) => Ok(None),
            (Err(_), Stage::Create) => {
                let is_due = self.0.lock().creates.claim_turn(namespace, id);
                if is_due { Ok(None) } else { Err(Rejection::TimeOut) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};

    use super::*;

    type Waiting<'a> = FuturesUnordered<BoxFuture<'a, (Stage, &'static str, Result<Option<Ticket>, Rejection>)>>;

    /// A backlog at which an admission waits for three requests.
    fn backlog(backpressure: &Backpressure) -> Vec<Backlogged<'_>> {
        (0..BACKLOG_FREE + BACKLOG_STEP).map(|node| backpressure.node_request_waits(node as u64)).collect()
    }

    fn enqueue<'a>(backpressure: &'a Arc<Backpressure>, requests: &[(Stage, &'static str, usize)]) -> Waiting<'a> {
        let waiting = Waiting::new();
        for &(stage, namespace, count) in requests {
            for _ in 0..count {
                let wait = async move { (stage, namespace, backpressure.wait(stage, namespace).await) };
                let mut request = tokio::task::coop::unconstrained(wait).boxed();
                assert!((&mut request).now_or_never().is_none());
                waiting.push(request);
            }
        }
        waiting
    }

    #[test]
    fn a_few_nodes_hold_nothing_back_however_much_they_send() {
        let backpressure = Backpressure::default();
        let flood: Vec<_> = (0..3000).map(|request| backpressure.node_request_waits(request % 3)).collect();
        assert!(!backpressure.is_on());
        let other = backpressure.node_request_waits(3);
        assert!(backpressure.is_on());
        drop((flood, other));
        let state = backpressure.0.lock();
        assert_eq!((state.backlog, state.queued.len()), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn stages_and_namespaces_take_turns() {
        use Stage::{Binding, Create};
        let backpressure = Arc::new(Backpressure::default());
        let _backlog = backlog(&backpressure);
        let mut waiting =
            enqueue(&backpressure, &[(Create, "flood", 500), (Binding, "flood", 3), (Create, "quiet", 1)]);
        for expected in
            [Binding, Binding, Create, Binding].map(|stage| (stage, "flood")).into_iter().chain([(Create, "quiet")])
        {
            (0..3).for_each(|_| backpressure.node_request_ended());
            let (stage, namespace, ticket) = waiting.next().await.unwrap();
            assert_eq!((stage, namespace), expected);
            assert!(ticket.unwrap().is_some());
        }
        assert_eq!(backpressure.0.lock().creates.len, 499);
    }

    #[tokio::test(start_paused = true)]
    async fn full_queues_reject_only_the_namespaces_that_fill_them() {
        let backpressure = Arc::new(Backpressure::default());
        let _backlog = backlog(&backpressure);
        let floods = ["a", "b", "c", "d", "e", "f", "g", "h"].map(|name| (Stage::Create, name, 512));
        let waiting = (enqueue(&backpressure, &floods), enqueue(&backpressure, &[(Stage::Create, "quiet", 64)]));
        for namespace in ["a", "quiet"] {
            assert_eq!(backpressure.wait(Stage::Create, namespace).await.err(), Some(Rejection::QueueFull));
        }
        drop(waiting);
        assert!(backpressure.0.lock().creates.by_namespace.is_empty());
    }

    #[test]
    fn a_queue_is_bounded_however_many_namespaces_wait() {
        let mut queue = Queue::default();
        let accepted = (0..400_000_u64).filter(|id| queue.push(&(id / 100).to_string(), *id).is_ok()).count();
        assert_eq!((accepted, queue.len), (8192, 8192));
    }

    #[tokio::test(start_paused = true)]
    async fn the_queues_empty_without_delay_when_the_backlog_is_gone() {
        let backpressure = Arc::new(Backpressure::default());
        let began = tokio::time::Instant::now();
        let backlog = backlog(&backpressure);
        let cancelled = enqueue(&backpressure, &[(Stage::Binding, "a", 1)]);
        let mut waiting = enqueue(&backpressure, &[(Stage::Create, "a", 100), (Stage::Create, "b", 100)]);
        drop(backlog);
        drop(cancelled);
        while let Some((_, _, ticket)) = waiting.next().await {
            assert!(ticket.unwrap().is_some());
        }
        assert!(began.elapsed().is_zero() && !backpressure.is_on());
    }

    #[tokio::test(start_paused = true)]
    async fn a_backlog_that_does_not_move_lets_bindings_and_one_create_of_each_namespace_pass() {
        let backpressure = Arc::new(Backpressure::default());
        let _backlog = backlog(&backpressure);
        let mut waiting = enqueue(&backpressure, &[(Stage::Create, "served", 3)]);
        (0..3).for_each(|_| backpressure.node_request_ended());
        waiting.extend(enqueue(&backpressure, &[(Stage::Create, "flood", 20), (Stage::Create, "webhook", 1)]));
        let mut passed = Vec::new();
        while let Some((_, namespace, result)) = waiting.next().await {
            match result {
                Ok(_) => passed.push(namespace),
                Err(why) => assert_eq!(why, Rejection::TimeOut),
            }
        }
        passed.sort_unstable();
        assert_eq!(passed, ["flood", "served", "webhook"]);
        assert!(backpressure.wait(Stage::Binding, "a").await.unwrap().is_none());
        assert!(!backpressure.0.lock().has_waiters());
    }
}
