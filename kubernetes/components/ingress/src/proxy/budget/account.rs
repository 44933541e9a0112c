//! What one client's connection holds, and when it last made progress.

use std::{
    os::fd::RawFd,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Budget, Queues, Standing};

/// A connection's task, buffers and socket.
const CONNECTION: usize = 24 * 1024;
/// A request's state, and its connection to the backend.
const REQUEST: usize = 32 * 1024;
/// Moving this many bytes counts as progress, so that a trickle does not.
const PROGRESS: u64 = 64 * 1024;
/// The time that a connection waits for backends is divided by this. A flood of stalled clients also slows their backend
/// down, and its other visitors would otherwise be closed before them.
const BACKEND_WAIT_DIVISOR: u32 = 8;

#[derive(Clone, Copy, PartialEq)]
pub enum Use {
    /// A request or stream, from its head to its end.
    Request,
    /// Data that waits for the client. It keeps the connection from being idle, and must move.
    Download,
    /// A request's body, from its head to its end, and other data.
    Upload,
}

pub struct Account {
    budget: Arc<Budget>,
    id: u64,
    state: Mutex<State>,
}

struct State {
    group: u64,
    held: usize,
    /// The parts of charges that are not due yet, by the number of ticks that they have lasted.
    deferred: [usize; 2],
    ticks: u64,
    /// The client's socket while it is open, and its last measurement, which is part of `held`.
    socket: Option<RawFd>,
    queues: Queues,
    requests: usize,
    downloads: usize,
    uploads: usize,
    /// The bytes of downloads, and of all data.
    sent: u64,
    moved: u64,
    progressed_at: Instant,
    is_reading_head: bool,
    is_shed: bool,
    /// The task that serves the connection.
    waker: Option<Waker>,
}

pub struct Charge {
    account: Arc<Account>,
    use_: Use,
    bytes: usize,
    deferred: usize,
    /// Whether `deferred` was added ahead of its tick.
    is_due: AtomicBool,
    /// The account's ticks when the charge began.
    began: u64,
    written: AtomicU64,
}

impl Account {
    pub(super) fn new(budget: Arc<Budget>, id: u64) -> Arc<Self> {
        let progressed_at = Instant::now();
        let state = State {
            group: 0,
            held: 0,
            deferred: [0; 2],
            ticks: 0,
            socket: None,
            queues: Queues::default(),
            requests: 0,
            downloads: 0,
            uploads: 0,
            sent: 0,
            moved: 0,
            progressed_at,
            is_reading_head: false,
            is_shed: false,
            waker: None,
        };
        let account = Arc::new(Self { budget, id, state: Mutex::new(state) });
        account.grow(CONNECTION);
        account
    }

    /// Charges memory that the connection keeps until it ends.
    pub fn grow(&self, bytes: usize) {
        self.add(|_| bytes);
    }

    pub(crate) fn charge(self: &Arc<Self>, use_: Use, bytes: usize) -> Charge {
        self.charge_waiting(use_, bytes, 0)
    }

    /// `deferred` is added if the charge lasts for a whole tick. It is for buffers that fill only if data keeps waiting.
    pub(crate) fn charge_waiting(self: &Arc<Self>, use_: Use, bytes: usize, deferred: usize) -> Charge {
        let bytes = bytes + if use_ == Use::Request { REQUEST } else { 0 };
        let mut began = 0;
        self.add(|state| {
            match use_ {
                Use::Request => {
                    state.requests += 1;
                    (state.progressed_at, state.is_reading_head) = (Instant::now(), false);
                }
                Use::Download => state.downloads += 1,
                Use::Upload => state.uploads += 1,
            }
            state.deferred[0] += deferred;
            began = state.ticks;
            bytes
        });
        if use_ == Use::Request {
            self.budget.take_descriptor();
        }
        let (is_due, written) = Default::default();
        Charge { account: self.clone(), use_, bytes, deferred, is_due, began, written }
    }

    pub(super) fn tick(&self) {
        self.add(|state| {
            let [new, due] = state.deferred;
            (state.deferred, state.ticks) = ([0, new], state.ticks + 1);
            due + if state.requests + state.queues.total() > 0 { self.measure(state) } else { 0 }
        });
    }

    /// The socket must be replaced before it is closed.
    pub(crate) fn set_socket(&self, socket: Option<RawFd>) {
        self.state.lock().socket = socket;
    }

    /// Charges what the kernel holds for the socket now. Ticks do so too, until that is nothing.
    pub(crate) fn measure_socket(&self) {
        self.add(|state| self.measure(state));
    }

    /// Releases the last measurement, and returns the new one.
    fn measure(&self, state: &mut State) -> usize {
        let queues = state.socket.map(Queues::of).unwrap_or_default();
        let earlier = std::mem::replace(&mut state.queues, queues);
        self.release(state, earlier.total());
        queues.total()
    }

    /// Whether the kernel had data for the client at the last measurement.
    pub(crate) fn has_queued_data(&self) -> bool {
        self.state.lock().queues.sending > 0
    }

    /// `change` returns the bytes to add.
    fn add(&self, change: impl FnOnce(&mut State) -> usize) {
        let mut state = self.state.lock();
        let bytes = change(&mut state);
        state.held += bytes;
        if state.is_shed {
            self.budget.leaving.fetch_add(bytes, Relaxed);
        }
        drop(state);
        self.budget.take(bytes);
    }

    fn release(&self, state: &mut State, bytes: usize) {
        state.held -= bytes;
        self.budget.used.fetch_sub(bytes, Relaxed);
        if state.is_shed {
            self.budget.leaving.fetch_sub(bytes, Relaxed);
        }
    }

    pub(crate) fn set_group(&self, group: u64) {
        self.state.lock().group = group;
    }

    /// Returns whether the connection was idle both at the last read and since, so that the bytes of both are one head.
    pub(crate) fn note_read(&self) -> bool {
        let mut state = self.state.lock();
        let is_idle = state.requests == 0;
        std::mem::replace(&mut state.is_reading_head, is_idle)
    }

    pub fn sent(&self) -> u64 {
        self.state.lock().sent
    }

    pub fn requests(&self) -> usize {
        self.state.lock().requests
    }

    pub(crate) fn has_unsent_data(&self) -> bool {
        self.state.lock().downloads > 0
    }

    /// How long the connection has had neither a request nor data to send.
    pub(crate) fn idle_time(&self) -> Duration {
        let state = self.state.lock();
        if state.requests + state.downloads == 0 { state.progressed_at.elapsed() } else { Duration::ZERO }
    }

    /// Whether the budget has closed the connection.
    pub(crate) fn is_shed(&self) -> bool {
        self.state.lock().is_shed
    }

    /// Runs the future unless the budget closes the connection. One task at a time may wait here.
    pub(crate) async fn unless_shed<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        std::future::poll_fn(|context| {
            let mut state = self.state.lock();
            state.waker.get_or_insert_with(|| context.waker().clone()).clone_from(context.waker());
            // Checked first, so that a connection on its way out begins no request.
            if state.is_shed {
                return Poll::Ready(None);
            }
            drop(state);
            future.as_mut().poll(context).map(Some)
        })
        .await
    }

    pub(super) fn standing(&self) -> Option<Standing> {
        let state = self.state.lock();
        let waited = state.progressed_at.elapsed().saturating_sub(grace(state.moved));
        let awaits_backend = state.requests > 0 && state.downloads + state.uploads + state.queues.sending == 0;
        let stalled = if awaits_backend { waited / BACKEND_WAIT_DIVISOR } else { waited };
        (!state.is_shed).then_some(Standing { group: state.group, held: state.held, stalled })
    }

    pub(super) fn shed(&self) {
        let mut state = self.state.lock();
        state.is_shed = true;
        self.budget.leaving.fetch_add(state.held, Relaxed);
        let waker = state.waker.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }
}

/// In a flood the proxy is behind, and all connections look stalled. One that has moved much data has shown that its
/// client is fast, so up to 3 s do not count for it.
fn grace(moved: u64) -> Duration {
    Duration::from_millis((moved.saturating_sub(2 * PROGRESS) / 256).min(3000))
}

impl Drop for Account {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        let held = state.held;
        self.release(&mut state, held);
        self.budget.close(self.id);
    }
}

impl Charge {
    /// Adds the deferred part now.
    pub fn make_due(&self) {
        if !self.is_due.load(Relaxed) {
            self.account.add(|state| {
                let is_deferred = self.withdraw(state);
                self.is_due.store(true, Relaxed);
                if is_deferred { self.deferred } else { 0 }
            });
        }
    }

    /// Takes the deferred part from those that ticks will add. Returns false if it has been added.
    fn withdraw(&self, state: &mut State) -> bool {
        let age = (state.ticks - self.began) as usize;
        let waiting = state.deferred.get_mut(age).filter(|_| !self.is_due.load(Relaxed));
        waiting.map(|sum| *sum -= self.deferred).is_some()
    }

    pub fn written(&self) -> u64 {
        self.written.load(Relaxed)
    }

    pub fn note_written(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Relaxed);
        let mut state = self.account.state.lock();
        let before = state.moved;
        state.moved += bytes as u64;
        if self.use_ == Use::Download {
            state.sent += bytes as u64;
        }
        if state.moved / PROGRESS != before / PROGRESS {
            state.progressed_at = Instant::now();
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let mut state = self.account.state.lock();
        let added = if self.withdraw(&mut state) { 0 } else { self.deferred };
        self.account.release(&mut state, self.bytes + added);
        match self.use_ {
            Use::Request => {
                state.requests -= 1;
                self.account.budget.descriptors.fetch_sub(1, Relaxed);
            }
            Use::Download => state.downloads -= 1,
            Use::Upload => {
                state.uploads -= 1;
                return;
            }
        }
        if state.requests + state.downloads == 0 {
            state.progressed_at = Instant::now();
        }
    }
}
