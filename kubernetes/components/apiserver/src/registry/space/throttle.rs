//! Slows the writer that fills the store with history: a token bucket of bytes for each writer in each namespace.
//!
//! Writes wait in the order of their arrival. The rate is more than etcd takes from a whole cluster, whose quota must
//! hold ten minutes of history, and half of what the compaction by size keeps up with.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;

use super::{Target, Write, Writer};
use crate::api::Status;

/// The burst and the rate per second as fractions of the quota, and their least values.
const BURST_DIVISOR: u64 = 8;
const BURST_BYTES_MIN: u64 = 64 << 20;
const RATE_DIVISOR: u64 = 512;
const RATE_BYTES_MIN: u64 = 4 << 20;
/// A write that would wait longer is refused, because it might miss its deadline.
const DELAY_MAX: Duration = Duration::from_secs(30);
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Throttle {
    /// When each bucket will be full again. A bucket that is not here is full. Leases cannot wait, and have their own.
    full_at: HashMap<(Writer, String, bool), Instant>,
    swept_at: Option<Instant>,
}

impl Throttle {
    /// Takes the write's bytes from its bucket, and returns how long it must wait.
    pub(super) fn admit(&mut self, write: &Write<'_>, quota: u64, now: Instant) -> Result<Duration, Status> {
        if self.swept_at.is_none_or(|at| now > at + SWEEP_INTERVAL) {
            self.full_at.retain(|_, at| *at > now);
            self.swept_at = Some(now);
        }
        let burst = (quota / BURST_DIVISOR).max(BURST_BYTES_MIN);
        let rate = (quota / RATE_DIVISOR).max(RATE_BYTES_MIN);
        let refill = |bytes: u64| Duration::from_secs_f64(bytes as f64 / rate as f64);
        let bucket = (write.writer.clone(), write.namespace.to_owned(), write.target == Target::Lease);
        let full_at = self.full_at.entry(bucket).or_insert(now);
        let missing = full_at.saturating_duration_since(now);
        let delay = missing.saturating_sub(refill(burst.saturating_sub(write.bytes)));
        // A controller's workers serve all namespaces, so they must not wait for one.
        let delay_max = if write.writer == Writer::Component { Duration::ZERO } else { DELAY_MAX };
        if delay > delay_max {
            let message = format!(
                "this client writes too much to the store: after a burst of {} MiB it may write {} MiB a second to a \
                 namespace. Try again later",
                burst >> 20,
                rate >> 20
            );
            return Err(Status::new(429, "TooManyRequests", message).retry_after(delay.as_secs_f64().ceil() as u32));
        }
        *full_at = now + missing + refill(write.bytes);
        Ok(delay)
    }
}
