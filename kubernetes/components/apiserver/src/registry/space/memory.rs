//! Stops the growth of objects before they exhaust the server's memory.
//!
//! The quota cannot: the controllers cache decoded objects, whose size in memory does not follow from the stored one. So
//! the process is measured.
//!
//! | memory in use | |
//! |---|---|
//! | below 60 % | no limit |
//! | from 60 % only with the requests in progress | growth is not counted, but a used allowance stays used |
//! | from 60 % | each namespace may grow by an allowance. The one that causes the shortage is soon through it |
//! | from 90 % | no allowance |
//!
//! Without an allowance, a namespace gets what a full store takes ([`super::reserve`]).
//!
//! Deleting objects need not lower the measurement: the store's caches fill, and the allocator keeps partly used pages.
//! So deletions are read from the store's live data, which also shows those through other servers.

use std::{collections::HashMap, time::Duration};

use host::memory::Memory;
use tokio::time::Instant;
use tracing::warn;

use super::{Target, Write, reserve::Reserve};
use crate::{api::Status, budget};

const SHORT_PERCENT: u64 = 60;
const EXHAUSTED_PERCENT: u64 = 90;
/// A namespace's allowance, and what stands for the quota in the reserve, as fractions of the memory.
const ALLOWANCE_DIVISOR: u64 = 256;
const RESERVE_DIVISOR: u64 = 8;
/// Allowances that were not used up are renewed, so that slow growth is never stopped.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(600);
const MEASUREMENT_INTERVAL: Duration = Duration::from_millis(100);

pub struct Shortage {
    measure: Box<dyn Fn() -> Option<Memory> + Send>,
    measured: Option<(Instant, Option<Memory>)>,
    grown: HashMap<String, Growth>,
    renewed_at: Instant,
    reserve: Reserve,
}

/// How a namespace has grown since memory became short.
#[derive(Default)]
struct Growth {
    bytes: u64,
    /// The store's live data at the last charge, less what has been given back since.
    live: u64,
}

impl Growth {
    fn release(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.live = self.live.saturating_sub(bytes);
    }
}

impl Shortage {
    /// Nothing is refused while `measure` returns `None`.
    pub(super) fn new(measure: Box<dyn Fn() -> Option<Memory> + Send>) -> Shortage {
        Shortage {
            measure,
            measured: None,
            grown: HashMap::new(),
            renewed_at: Instant::now(),
            reserve: Reserve::default(),
        }
    }

    /// Returns the bytes that it has charged to the namespace's allowance.
    pub(super) fn admit(&mut self, write: &Write<'_>, live: u64, now: Instant) -> Result<u64, Status> {
        let Some(memory) = self.memory(now).filter(|memory| memory.percent() >= SHORT_PERCENT) else {
            self.grown.clear();
            self.reserve.renew();
            return Ok(0);
        };
        // No component caches Events. `kube-system` has the pods that the cluster itself needs, also to delete volumes.
        if write.is_status() || write.target == Target::Event || write.namespace == "kube-system" {
            return Ok(0);
        }
        if write.growth() == 0 {
            self.release(write.namespace, write.old_bytes.unwrap_or(0).saturating_sub(write.bytes));
            return Ok(0);
        }
        let allowance = memory.limit / ALLOWANCE_DIVISOR;
        if now >= self.renewed_at + RENEWAL_INTERVAL {
            self.grown.retain(|_, grown| grown.bytes >= allowance);
            self.renewed_at = now;
        }
        let grown = self.grown.entry(write.namespace.to_owned()).or_default();
        grown.release(grown.live.saturating_sub(live));
        if grown.bytes < allowance && !is_short(memory) {
            return Ok(0);
        }
        if memory.percent() < EXHAUSTED_PERCENT && grown.bytes < allowance {
            *grown = Growth { bytes: grown.bytes + write.growth(), live };
            if grown.bytes >= allowance {
                warn!(namespace = write.namespace, "the server is short of memory, and refuses further objects there");
            }
            return Ok(write.growth());
        }
        if self.reserve.take(write, memory.limit / RESERVE_DIVISOR) { Ok(0) } else { Err(refusal(memory)) }
    }

    /// Gives bytes back to a namespace's allowance.
    pub(super) fn release(&mut self, namespace: &str, bytes: u64) {
        if let Some(grown) = self.grown.get_mut(namespace) {
            grown.release(bytes);
        }
    }

    fn memory(&mut self, now: Instant) -> Option<Memory> {
        self.measured.take_if(|(at, _)| now >= *at + MEASUREMENT_INTERVAL);
        self.measured.get_or_insert_with(|| (now, (self.measure)())).1
    }
}

/// Deleting objects would not free the memory of requests. That is an estimate, so it excuses at most a fifth.
fn is_short(memory: Memory) -> bool {
    let passing = || (budget::in_flight() as u64).min(memory.limit / 5);
    memory.percent() >= SHORT_PERCENT && Memory { used: memory.used - passing(), ..memory }.percent() >= SHORT_PERCENT
}

/// The code is that of a ResourceQuota. After a 5xx a controller would list its objects to see what was stored.
fn refusal(memory: Memory) -> Status {
    let message = format!(
        "the server is short of memory: it uses {} of {} MiB, and takes no further objects here. Delete objects, and restart \
         the server if that does not help. Or give it more memory",
        memory.used >> 20,
        memory.limit >> 20
    );
    Status::new(403, "Forbidden", message)
}
