//! Counts the bytes that wait for clients to read them, and limits them for the whole server.
//!
//! `server/edge.rs` takes a [`Charge`] for whatever it hands to a connection. While the server is over its limit:
//!
//! - a flow that holds a large part gets 429 for new requests, and its watches pause;
//! - stalled streams are closed, first those of the flow whose stalled streams hold most.
//!
//! A stream is identified by the task that writes it: hyper has one for each HTTP/2 stream and HTTP/1 connection.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task,
    time::{Instant, sleep, timeout},
};
use tracing::warn;

use super::FlowId;

pub const BYTES_MAX: usize = 128 << 20;
/// A flow that holds no more than this is served as usual, whatever the others hold.
const GUARANTEED_BYTES: usize = 16 << 20;
/// A stream is stalled if its client has taken nothing for this long.
pub const STALLED_AFTER: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A response extension that says whose memory the response takes.
#[derive(Debug, Clone, Copy)]
pub struct Owner {
    pub flow: FlowId,
    /// Whether the response keeps a reservation, for which other requests of the flow may wait.
    pub has_reservation: bool,
}

/// What a connection shares with [`Unsent`], so that it can be closed, or one of its streams.
#[derive(Default)]
pub struct Connection {
    /// Since when the socket takes no more bytes, and the task that waits for it.
    blocked: Mutex<Option<(Instant, Waker)>>,
    is_closed: AtomicBool,
    /// The streams that must end.
    reset: Mutex<HashSet<task::Id>>,
}

impl Connection {
    /// Records whether a write has to wait.
    pub fn set_blocked(&self, writer: Option<&Waker>) {
        let mut blocked = self.blocked.lock();
        *blocked = writer.map(|writer| (blocked.take().map_or_else(Instant::now, |(since, _)| since), writer.clone()));
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    /// Whether the stream of the current task must end.
    pub fn is_reset(&self) -> bool {
        let reset = self.reset.lock();
        !reset.is_empty() && reset.contains(&task::id())
    }
}

#[derive(Default)]
pub struct Unsent {
    state: Mutex<State>,
    /// Changes only under the lock of `state`.
    bytes: AtomicUsize,
    exceeded: Notify,
}

#[derive(Default)]
struct State {
    /// Only those that have a charge.
    streams: HashMap<task::Id, Stream>,
    flows: HashMap<FlowId, usize>,
    paused_watches: Vec<Waker>,
}

struct Stream {
    owner: Owner,
    connection: Arc<Connection>,
    task: Waker,
    charges: usize,
    bytes: usize,
    progressed_at: Instant,
    awaits_end: bool,
}

impl Stream {
    fn is_stalled(&self, now: Instant) -> bool {
        self.progressed_at + STALLED_AFTER <= now
    }

    /// A reset cannot pass a blocked socket, so then the connection is closed. Its client reads no other stream either.
    fn close(&self, id: task::Id, now: Instant) {
        match &*self.connection.blocked.lock() {
            Some((since, writer)) if *since + STALLED_AFTER <= now => {
                self.connection.is_closed.store(true, Relaxed);
                writer.wake_by_ref();
            }
            _ => {
                self.connection.reset.lock().insert(id);
                self.task.wake_by_ref();
            }
        }
    }
}

/// Bytes that are counted until this is dropped.
pub struct Charge {
    unsent: Arc<Unsent>,
    stream: task::Id,
    bytes: usize,
}

impl Unsent {
    /// Counts `bytes` for the current task's stream. `overhead` is counted once while the stream has any charge.
    pub fn charge(
        self: &Arc<Self>,
        owner: Owner,
        connection: &Arc<Connection>,
        bytes: usize,
        overhead: usize,
        cx: &Context<'_>,
    ) -> Charge {
        let (id, now) = (task::id(), Instant::now());
        let State { streams, flows, .. } = &mut *self.state.lock();
        let stream = streams.entry(id).or_insert_with(|| Stream {
            owner,
            connection: connection.clone(),
            task: cx.waker().clone(),
            charges: 0,
            bytes: 0,
            progressed_at: now,
            awaits_end: false,
        });
        let added = if stream.charges == 0 { bytes + overhead } else { bytes };
        stream.charges += 1;
        stream.bytes += added;
        *flows.entry(stream.owner.flow).or_default() += added;
        if self.bytes.fetch_add(added, Relaxed) + added > BYTES_MAX {
            self.exceeded.notify_one();
        }
        Charge { unsent: self.clone(), stream: id, bytes }
    }

    /// Waits until the current task's stream has no charge.
    pub fn poll_sent(&self) -> Poll<()> {
        let mut state = self.state.lock();
        let Some(stream) = state.streams.get_mut(&task::id()) else { return Poll::Ready(()) };
        stream.awaits_end = true;
        Poll::Pending
    }

    fn is_exceeded(&self) -> bool {
        self.bytes.load(Relaxed) > BYTES_MAX
    }

    /// Whether the flow may produce more output.
    pub fn has_room(&self, flow: FlowId) -> bool {
        !self.is_exceeded() || self.state.lock().flows.get(&flow).is_none_or(|bytes| *bytes <= GUARANTEED_BYTES)
    }

    pub fn poll_room(&self, flow: FlowId, cx: &Context<'_>) -> Poll<()> {
        if self.has_room(flow) {
            return Poll::Ready(());
        }
        self.state.lock().paused_watches.push(cx.waker().clone());
        // The limit may have been met again meanwhile, and then nothing else would cause another check.
        self.exceeded.notify_one();
        Poll::Pending
    }

    /// Closes stalled streams whenever the server is over its limit. It never returns.
    pub async fn enforce(&self) {
        loop {
            self.exceeded.notified().await;
            loop {
                // A stall is the absence of events.
                sleep(CHECK_INTERVAL).await;
                let paused = std::mem::take(&mut self.state.lock().paused_watches);
                paused.into_iter().for_each(Waker::wake);
                if !self.is_exceeded() {
                    break;
                }
                self.close_stalled();
            }
        }
    }

    /// Leaves half of the limit to stalled streams, so that a paused client is not closed for what others read slowly.
    fn close_stalled(&self) {
        let (state, now) = (self.state.lock(), Instant::now());
        let mut stalled: Vec<_> = state.streams.iter().filter(|(_, stream)| stream.is_stalled(now)).collect();
        let mut flows = HashMap::<FlowId, usize>::new();
        for (_, stream) in &stalled {
            *flows.entry(stream.owner.flow).or_default() += stream.bytes;
        }
        // Each stream is ranked by what its flow still holds when the flow's older streams are gone.
        stalled.sort_unstable_by_key(|(_, stream)| stream.progressed_at);
        let mut left: usize = flows.values().sum();
        let mut ranked = Vec::with_capacity(stalled.len());
        for (id, stream) in stalled {
            let of_flow = flows.entry(stream.owner.flow).or_default();
            ranked.push((*of_flow, *id, stream));
            *of_flow -= stream.bytes;
        }
        ranked.sort_unstable_by_key(|(of_flow, ..)| Reverse(*of_flow));
        let mut streams = 0;
        for (_, id, stream) in ranked {
            if left <= BYTES_MAX / 2 {
                break;
            }
            stream.close(id, now);
            (left, streams) = (left - stream.bytes, streams + 1);
        }
        drop(state);
        if streams > 0 {
            warn!(streams, "closing responses that their clients do not read");
        }
    }

    /// Waits for memory of the flow, and meanwhile closes its stalled streams that keep a reservation. The pods of a
    /// DaemonSet are one flow, and a few that hang would otherwise hold up the rest until the request timeout.
    pub async fn reclaim_for<T>(&self, flow: FlowId, memory: impl Future<Output = T>) -> T {
        let mut memory = pin!(memory);
        loop {
            // A stall is the absence of events.
            if let Ok(memory) = timeout(2 * CHECK_INTERVAL, memory.as_mut()).await {
                return memory;
            }
            let (state, now) = (self.state.lock(), Instant::now());
            for (id, stream) in &state.streams {
                if stream.owner.flow == flow && stream.owner.has_reservation && stream.is_stalled(now) {
                    stream.close(*id, now);
                }
            }
        }
    }
}

impl Charge {
    /// Records that the client has taken some of the bytes.
    pub fn progress(&self) {
        let now = Instant::now();
        if let Some(stream) = self.unsent.state.lock().streams.get_mut(&self.stream) {
            stream.progressed_at = now;
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let (now, mut state) = (Instant::now(), self.unsent.state.lock());
        let Some(stream) = state.streams.get_mut(&self.stream) else { return };
        stream.charges -= 1;
        let (flow, is_last) = (stream.owner.flow, stream.charges == 0);
        let freed = if is_last { stream.bytes } else { self.bytes };
        (stream.bytes, stream.progressed_at) = (stream.bytes - freed, now);
        if let Some(bytes) = state.flows.get_mut(&flow) {
            *bytes -= freed;
            if *bytes == 0 {
                state.flows.remove(&flow);
            }
        }
        let is_relieved = self.unsent.bytes.fetch_sub(freed, Relaxed) - freed <= BYTES_MAX * 3 / 4;
        let paused = if is_relieved { std::mem::take(&mut state.paused_watches) } else { Vec::new() };
        let ended = if is_last { state.streams.remove(&self.stream) } else { None };
        drop(state);
        paused.into_iter().for_each(Waker::wake);
        if let Some(stream) = ended {
            stream.connection.reset.lock().remove(&self.stream);
            if stream.awaits_end {
                stream.task.wake();
            }
        }
    }
}
