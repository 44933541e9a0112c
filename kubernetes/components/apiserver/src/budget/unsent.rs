//! Charges the bytes that wait for clients to read them, and closes the stalled streams of a flow that has too many.
//!
//! `server/edge.rs` takes a [`Charge`] for whatever it hands to a connection.
//!
//! A stream is identified by the task that writes it: hyper has one for each HTTP/2 stream and HTTP/1 connection.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    task,
    time::{Instant, sleep},
};
use tracing::warn;

use super::account::{Account, FlowId, Purpose, Reservation};
use crate::metrics::Refusal;

/// A stream is stalled if its client has taken nothing for this long.
pub const STALLED_AFTER: Duration = Duration::from_secs(15);
/// The same for the responses that no wait for memory precedes, and that would pile up meanwhile.
const UNOWNED_STALLED_AFTER: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A response extension that says whose memory the response takes.
#[derive(Debug, Clone, Copy)]
pub struct Owner {
    pub flow: FlowId,
    /// Whether the body is not read while the flow has too much output. Such a body must hold no output itself.
    pub pauses: bool,
}

impl Owner {
    /// The owner of all responses that name none, such as refusals and discovery.
    pub const NONE: Owner = Owner { flow: FlowId(0), pauses: false };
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
    pub(crate) fn set_blocked(&self, writer: Option<&Waker>) {
        let mut blocked = self.blocked.lock();
        *blocked = writer.map(|writer| (blocked.take().map_or_else(Instant::now, |(since, _)| since), writer.clone()));
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    /// Whether the stream of the current task must end.
    pub(crate) fn is_reset(&self) -> bool {
        let reset = self.reset.lock();
        !reset.is_empty() && reset.contains(&task::id())
    }
}

pub struct Unsent {
    pub account: Arc<Account>,
    /// Only those that have a charge.
    streams: Mutex<HashMap<task::Id, Stream>>,
}

struct Stream {
    owner: Owner,
    connection: Arc<Connection>,
    task: Waker,
    charges: usize,
    _overhead: Reservation,
    progressed_at: Instant,
    awaits_end: bool,
}

impl Stream {
    fn patience(&self) -> Duration {
        if self.owner.flow == Owner::NONE.flow { UNOWNED_STALLED_AFTER } else { STALLED_AFTER }
    }

    /// A reset cannot pass a blocked socket, so then the connection is closed. Its client reads no other stream either.
    /// Returns false if this is not the first attempt.
    fn close(&self, id: task::Id, now: Instant) -> bool {
        let is_first = self.connection.reset.lock().insert(id);
        match &*self.connection.blocked.lock() {
            Some((since, writer)) if *since + self.patience() <= now => {
                self.connection.is_closed.store(true, Relaxed);
                writer.wake_by_ref();
            }
            _ => self.task.wake_by_ref(),
        }
        is_first
    }
}

/// Bytes that are counted until this is dropped.
pub struct Charge {
    unsent: Arc<Unsent>,
    stream: task::Id,
    _bytes: Reservation,
}

impl Unsent {
    pub fn new(account: Arc<Account>) -> Arc<Unsent> {
        Arc::new(Unsent { account, streams: Mutex::default() })
    }

    /// Counts `bytes` for the current task's stream. `overhead` is counted once while the stream has any charge.
    pub fn charge(
        self: &Arc<Self>,
        owner: Owner,
        connection: &Arc<Connection>,
        bytes: usize,
        overhead: usize,
        cx: &Context<'_>,
    ) -> Charge {
        let id = task::id();
        let now = Instant::now();
        let purpose = if owner.flow == Owner::NONE.flow { Purpose::Unowned } else { Purpose::Output };
        let charge = |bytes| self.account.charge((owner.flow, purpose), bytes);
        let bytes = charge(bytes);
        let mut streams = self.streams.lock();
        let stream = streams.entry(id).or_insert_with(|| Stream {
            owner,
            connection: connection.clone(),
            task: cx.waker().clone(),
            charges: 0,
            _overhead: charge(overhead),
            progressed_at: now,
            awaits_end: false,
        });
        stream.charges += 1;
        Charge { unsent: self.clone(), stream: id, _bytes: bytes }
    }

    /// Waits until the current task's stream has no charge.
    pub(crate) fn poll_sent(&self) -> Poll<()> {
        let mut streams = self.streams.lock();
        let Some(stream) = streams.get_mut(&task::id()) else { return Poll::Ready(()) };
        stream.awaits_end = true;
        Poll::Pending
    }

    /// Closes stalled streams whenever their flow is congested. It never returns.
    pub async fn enforce(&self) {
        loop {
            self.account.pressure().await;
            // A stall is the absence of events.
            sleep(CHECK_INTERVAL).await;
            let now = Instant::now();
            let mut streams = 0;
            for (id, stream) in self.streams.lock().iter() {
                if stream.progressed_at + stream.patience() <= now
                    && self.account.is_congested(stream.owner.flow)
                    && stream.close(*id, now)
                {
                    Refusal::RequestMemory.count();
                    streams += 1;
                }
            }
            if streams > 0 {
                warn!(streams, "closing responses that their clients do not read");
            }
        }
    }
}

impl Charge {
    /// Records that the client has taken some of the bytes.
    pub fn progress(&self) {
        let now = Instant::now();
        if let Some(stream) = self.unsent.streams.lock().get_mut(&self.stream) {
            stream.progressed_at = now;
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut streams = self.unsent.streams.lock();
        let Some(stream) = streams.get_mut(&self.stream) else { return };
        (stream.charges, stream.progressed_at) = (stream.charges - 1, now);
        let ended = if stream.charges == 0 { streams.remove(&self.stream) } else { None };
        drop(streams);
        if let Some(stream) = ended {
            stream.connection.reset.lock().remove(&self.stream);
            if stream.awaits_end {
                stream.task.wake();
            }
        }
    }
}
