//! The account of bytes: all memory that requests, unread responses and open streams take, by flow.
//!
//! A flow may hold as much as is still free (a dynamic threshold, as in a switch's shared buffer). So one flow gets half
//! of the account, two get a third each, and something is always left for the next. Whatever the others hold, a flow has
//! a small guarantee for each [`Purpose`], so that its uploads do not stop its reads, nor its logs its watches.
//!
//! Within the server, no request waits for one that waits for it:
//!
//! - A new request waits while it holds nothing.
//! - A request that needs more goes before new ones. If there is no room, it gets its flow's overdraft, and does not
//!   wait again while it has that.
//! - Output is charged without waiting, and sending it needs no further bytes. While a flow has too much, its requests
//!   wait and its streams pause, until the clients read it or [`super::unsent`] closes their responses.
//! - Streams do not end by themselves, so nothing waits for them: one that does not fit is refused.
//!
//! A write keeps its bytes while it calls a webhook, so the webhook's own requests in the same flow can wait until that
//! call times out. Token and access reviews therefore have a separate flow.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// Enough for the largest body.
const GUARANTEED_BYTES: usize = 4 << 20;
/// Up to this size, as for a heartbeat, the guarantee holds even if the account is exhausted.
const SMALL_BYTES: usize = 128 << 10;
/// A tenant is often two flows: a user, and the service accounts of a namespace.
const OVERDRAFTS_MAX: usize = 3;
/// A request that waits is not charged for its headers and its connection.
pub const QUEUE_LENGTH_MAX: usize = 512;

/// Identifies the requests that share one part of the memory and of the threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FlowId(pub(super) u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Purpose {
    Read,
    Write,
    /// What waits for a client to read it.
    Output,
    /// Output that no wait precedes. Anyone can pile it up, so it takes no room from the flows.
    Unowned,
    Watch,
    /// A log, exec, attach, port-forward or proxied request.
    Session,
    /// The right to exceed the account. Its amount is 1.
    Overdraft,
}

#[derive(Default, Clone, Copy, PartialEq)]
struct Held([usize; 7]);

impl Held {
    fn of(&self, purpose: Purpose) -> usize {
        self.0[purpose as usize]
    }

    fn streams(&self) -> usize {
        self.of(Purpose::Watch) + self.of(Purpose::Session)
    }

    fn in_flight(&self) -> usize {
        self.of(Purpose::Read) + self.of(Purpose::Write) + self.of(Purpose::Output)
    }

    fn total(&self) -> usize {
        self.streams() + self.in_flight()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Turn {
    /// The request holds bytes already.
    More,
    New,
}

type Key = (FlowId, Purpose);
type Place = (Turn, u64);
type Waiter = (usize, oneshot::Sender<Reservation>);

#[derive(Default)]
struct State {
    limit: usize,
    all: Held,
    flows: HashMap<FlowId, Held>,
    /// None is empty.
    queues: HashMap<Key, BTreeMap<Place, Waiter>>,
    last_number: u64,
    paused: HashMap<FlowId, Vec<Waker>>,
}

impl State {
    fn held(&self, flow: FlowId) -> Held {
        self.flows.get(&flow).copied().unwrap_or_default()
    }

    fn free(&self) -> usize {
        self.limit.saturating_sub(self.all.total())
    }

    fn guarantee(&self) -> usize {
        GUARANTEED_BYTES.min(self.limit / 16)
    }

    fn output_max(&self) -> usize {
        self.free().max(self.guarantee())
    }

    fn has_output_room(&self, flow: FlowId) -> bool {
        self.held(flow).of(Purpose::Output) <= self.output_max()
    }

    /// Whether the guarantees of many flows have added up to half as much again as the limit.
    fn is_exhausted(&self) -> bool {
        self.all.in_flight() / 3 > self.limit / 2
    }

    fn fits(&self, (flow, purpose): Key, bytes: usize) -> bool {
        let held = self.held(flow);
        let is_guaranteed = held.of(purpose) + bytes <= self.guarantee();
        if matches!(purpose, Purpose::Watch | Purpose::Session) {
            // Only other streams count, so that a burst of requests gets no stream refused.
            return is_guaranteed || held.streams() + 2 * bytes <= self.limit.saturating_sub(self.all.streams());
        }
        let is_first = held.of(purpose) == 0 && bytes <= GUARANTEED_BYTES;
        held.total() + 2 * bytes <= self.free()
            || (is_guaranteed || is_first)
                && self.has_output_room(flow)
                && (bytes <= SMALL_BYTES || !self.is_exhausted())
    }

    /// What the first request of a queue can have now.
    fn offer(&self, key @ (flow, _): Key, turn: Turn, bytes: usize) -> Option<(Key, usize)> {
        if self.fits(key, bytes) {
            return Some((key, bytes));
        }
        let is_free = self.held(flow).of(Purpose::Overdraft) == 0 && self.all.of(Purpose::Overdraft) < OVERDRAFTS_MAX;
        (turn == Turn::More && is_free && self.has_output_room(flow)).then_some(((flow, Purpose::Overdraft), 1))
    }

    fn dequeue(&mut self, key: Key, place: Place) -> Option<Waiter> {
        let queue = self.queues.get_mut(&key)?;
        let waiter = queue.remove(&place);
        if queue.is_empty() {
            self.queues.remove(&key);
        }
        waiter
    }

    /// Dequeues the oldest request that can proceed, and returns what it gets.
    fn next(&mut self) -> Option<(oneshot::Sender<Reservation>, (Key, usize))> {
        let offers = self.queues.iter().filter_map(|(key, queue)| {
            let (place, (bytes, _)) = queue.first_key_value()?;
            Some((*place, *key, self.offer(*key, place.0, *bytes)?))
        });
        let (place, key, offer) = offers.min_by_key(|(place, ..)| *place)?;
        Some((self.dequeue(key, place)?.1, offer))
    }
}

#[derive(Default)]
pub struct Account {
    state: Mutex<State>,
    /// Whether more than half is taken. Until then no flow has too much output, and watches need not take the lock.
    is_tight: AtomicBool,
    tightened: Notify,
}

/// Bytes that are charged until this is dropped.
#[must_use]
pub struct Reservation {
    account: Arc<Account>,
    key: Key,
    bytes: usize,
}

/// Leaves the queue when it is dropped.
struct Queued<'a>(&'a Arc<Account>, Key, Place);

impl Account {
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(State { limit, ..State::default() }), ..Self::default() })
    }

    pub fn limit(&self) -> usize {
        self.state.lock().limit
    }

    /// The bytes of requests and responses, which are free again soon.
    pub fn in_flight(&self) -> usize {
        self.state.lock().all.in_flight()
    }

    fn add(self: &Arc<Self>, state: &mut State, key @ (flow, purpose): Key, bytes: usize) -> Reservation {
        if bytes > 0 {
            state.flows.entry(flow).or_default().0[purpose as usize] += bytes;
            state.all.0[purpose as usize] += bytes;
            self.note_pressure(state);
        }
        Reservation { account: self.clone(), key, bytes }
    }

    fn note_pressure(&self, state: &State) {
        let is_tight = state.all.total() + state.all.of(Purpose::Unowned) > state.limit / 2;
        if self.is_tight.load(Relaxed) != is_tight {
            self.is_tight.store(is_tight, Relaxed);
            self.tightened.notify_one();
        }
    }

    /// Applies `change`, and serves those that can proceed after it.
    fn change(self: &Arc<Self>, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        let mut granted = Vec::new();
        change(&mut state);
        self.note_pressure(&state);
        // All streams of a flow are woken together, so there must be room for more than one.
        let relieved = state.output_max() / 2;
        let State { paused, flows, .. } = &mut *state;
        let is_relieved = |flow: &FlowId| flows.get(flow).is_none_or(|held| held.of(Purpose::Output) <= relieved);
        let resumed: Vec<Waker> = paused.extract_if(|flow, _| is_relieved(flow)).flat_map(|(_, all)| all).collect();
        while let Some((waiter, (key, bytes))) = state.next() {
            granted.push((waiter, self.add(&mut state, key, bytes)));
        }
        // The reservation of a request that was just cancelled is dropped, which takes the lock.
        drop(state);
        resumed.into_iter().for_each(Waker::wake);
        for (waiter, reservation) in granted {
            drop(waiter.send(reservation));
        }
    }

    /// Charges memory that is in use already.
    pub fn charge(self: &Arc<Self>, key: Key, bytes: usize) -> Reservation {
        self.add(&mut self.state.lock(), key, bytes)
    }

    /// `None` if the request would have to wait.
    pub(crate) fn try_take(self: &Arc<Self>, key: Key, turn: Turn, bytes: usize) -> Option<Reservation> {
        let mut state = self.state.lock();
        let is_next = turn == Turn::More || !state.queues.contains_key(&key);
        (is_next && state.fits(key, bytes)).then(|| self.add(&mut state, key, bytes))
    }

    /// Takes bytes that a request can do without, if that leaves most of its flow's room.
    pub(crate) fn take_spare(self: &Arc<Self>, key: Key, bytes: usize) -> Option<Reservation> {
        let mut state = self.state.lock();
        (state.held(key.0).total() + bytes <= state.free() / 4).then(|| self.add(&mut state, key, bytes))
    }

    /// Waits for the bytes, or for the overdraft. `None` if the request is new and its queue is full.
    pub async fn take(self: &Arc<Self>, key: Key, turn: Turn, bytes: usize) -> Option<Reservation> {
        let (waiter, granted) = oneshot::channel();
        let mut queued = None;
        self.change(|state| {
            state.last_number += 1;
            let queue = state.queues.entry(key).or_default();
            let place = (turn, state.last_number);
            if turn == Turn::More || queue.len() < QUEUE_LENGTH_MAX {
                queue.insert(place, (bytes, waiter));
                queued = Some(Queued(self, key, place));
            }
        });
        let _queued = queued?;
        granted.await.ok()
    }

    /// Waits until the flow's streams may produce more output.
    pub(crate) fn poll_output_room(&self, flow: FlowId, cx: &Context<'_>) -> Poll<()> {
        if self.is_tight.load(Relaxed) {
            let mut state = self.state.lock();
            if !state.has_output_room(flow) {
                state.paused.entry(flow).or_default().push(cx.waker().clone());
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    /// Whether the flow's output keeps requests waiting, or is unowned and too much.
    pub(crate) fn is_congested(&self, flow: FlowId) -> bool {
        let state = self.state.lock();
        !state.has_output_room(flow) || state.is_exhausted() || state.held(flow).of(Purpose::Unowned) > state.limit / 2
    }

    /// Lets the paused streams look for room again, and waits until a flow may be congested.
    pub(super) async fn pressure(&self) {
        let paused = std::mem::take(&mut self.state.lock().paused);
        paused.into_values().flatten().for_each(Waker::wake);
        if !self.is_tight.load(Relaxed) {
            self.tightened.notified().await;
        }
    }
}

impl Reservation {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_overdraft(&self) -> bool {
        self.key.1 == Purpose::Overdraft
    }

    /// Returns false if the flow has no room for the further bytes.
    pub fn grow(&mut self, bytes: usize) -> bool {
        let Some(mut more) = self.account.try_take(self.key, Turn::More, bytes) else { return false };
        self.bytes += std::mem::take(&mut more.bytes);
        true
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let ((flow, purpose), bytes @ 1..) = (self.key, self.bytes) else { return };
        self.account.change(|state| {
            let held = state.flows.get_mut(&flow).expect("a flow is kept while it holds bytes");
            held.0[purpose as usize] -= bytes;
            state.all.0[purpose as usize] -= bytes;
            if *held == Held::default() {
                state.flows.remove(&flow);
            }
        });
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.change(|state| drop(state.dequeue(self.1, self.2)));
    }
}
