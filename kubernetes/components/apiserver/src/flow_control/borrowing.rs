//! Limits the seats that priority levels borrow while the CPU is the bottleneck.
//!
//! The runtime has no priorities, so each request that executes delays all others, also Leases and exempt requests.
//! Once its threads are always busy, further seats add only that delay. A request that waits in its level's queue costs
//! nothing, and the levels' shares decide whose turn it is.
//!
//! The delay is measured on the nodes' writes, which are small and always present. A slow store or webhook delays them
//! too, but leaves the threads idle, and then further seats do help.

use std::time::Duration;

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    time::Instant,
};

/// A measurement takes at least this time and this many writes.
const PERIOD: Duration = Duration::from_millis(250);
const WRITES_MIN: u32 = 16;
/// The mean time of a write above which the limit falls. The slowest requests then stay under a second.
const LATENCY_TARGET: Duration = Duration::from_millis(300);
/// What one write counts for at most, so that a node with a slow connection does not decide the mean.
const LATENCY_MAX: Duration = Duration::from_secs(1);
/// The share of their time from which the threads count as always busy.
const BUSY_MIN: f64 = 0.8;
/// The limit falls by a quarter, or rises by this.
const INCREASE: usize = 16;

#[derive(Debug)]
pub struct Borrowing {
    seats: usize,
    limit: usize,
    began: Instant,
    busy_before: Duration,
    writes: u32,
    latency_sum: Duration,
}

/// How long the runtime's threads have been busy on average. Zero on a single thread, such as the simulation's, whose
/// course must not depend on real time.
pub fn busy_time() -> Duration {
    let runtime = Handle::try_current().ok().filter(|runtime| runtime.runtime_flavor() != RuntimeFlavor::CurrentThread);
    let Some(metrics) = runtime.map(|runtime| runtime.metrics()) else { return Duration::ZERO };
    let threads = metrics.num_workers();
    (0..threads).map(|thread| metrics.worker_total_busy_duration(thread)).sum::<Duration>() / threads as u32
}

impl Borrowing {
    pub fn new(seats: usize) -> Borrowing {
        let began = Instant::now();
        let busy_before = busy_time();
        Borrowing { seats, limit: seats, began, busy_before, writes: 0, latency_sum: Duration::ZERO }
    }

    /// Records how long a node's write has had its seat. At the end of a measurement, it returns how many seats a level
    /// may have beyond its nominal ones.
    pub fn record(&mut self, latency: Duration, busy_time: impl FnOnce() -> Duration) -> Option<usize> {
        self.writes += 1;
        self.latency_sum += latency.min(LATENCY_MAX);
        let elapsed = self.began.elapsed();
        if elapsed < PERIOD || self.writes < WRITES_MIN {
            return None;
        }
        let busy = busy_time();
        let is_congested = self.latency_sum / self.writes > LATENCY_TARGET
            && busy.saturating_sub(self.busy_before) >= elapsed.mul_f64(BUSY_MIN);
        self.limit = if is_congested {
            self.limit - self.limit.div_ceil(4)
        } else {
            self.limit.saturating_add(INCREASE).min(self.seats)
        };
        (self.began, self.busy_before, self.writes, self.latency_sum) = (Instant::now(), busy, 0, Duration::ZERO);
        Some(self.limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limits of 60 periods, in which the threads are busy for this share and a write takes `millis(limit)`.
    async fn limits(busy: f64, millis: impl Fn(usize) -> usize) -> Vec<usize> {
        let mut borrowing = Borrowing::new(600);
        let mut limits = Vec::new();
        let began = Instant::now();
        for _ in 0..60 {
            tokio::time::advance(PERIOD).await;
            let latency = Duration::from_millis(millis(borrowing.limit) as u64);
            limits.extend((0..WRITES_MIN).filter_map(|_| borrowing.record(latency, || began.elapsed().mul_f64(busy))));
        }
        limits
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_falls_only_if_writes_are_slow_for_lack_of_cpu() {
        assert_eq!(limits(0.5, |_| 900).await, [600; 60], "the store is slow");
        assert_eq!(limits(1.0, |_| 200).await, [600; 60], "the server is busy, but quick");
        // The target is met with 100 borrowed seats.
        let settled = limits(1.0, |limit| 100 + 2 * limit).await.split_off(10);
        assert!(settled.iter().all(|limit| (75..=116).contains(limit)), "{settled:?}");
    }
}
