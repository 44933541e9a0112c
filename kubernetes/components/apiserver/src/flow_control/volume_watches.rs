//! Paces the watches of Secrets and ConfigMaps that nodes resume.
//!
//! After a restart, 5,000 nodes resume over 100,000 of them at once. They are not urgent, but rejecting them again and
//! again takes the CPU that Leases and pods need. So each rejected watch is told its own time to come back.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

/// How many watches start in a second, for each CPU. Rejected ones come back at half that rate.
const RATE_PER_CPU: u32 = 1000;
/// Pacing ends this long after the start, so that a node cannot keep the watches of others out for longer.
const PACED_FOR: Duration = Duration::from_secs(240);
/// The watches of this much time may start at once.
const BURST: Duration = Duration::from_secs(1);
/// After a start, the watches wait until the Node authorizer has read the pods, and take much memory meanwhile.
const STARTING_MAX: usize = 2000;
/// The store keeps five minutes of history, and a watch that comes later must list again.
const DELAY_MAX: Duration = Duration::from_secs(180);

#[derive(Debug)]
pub struct VolumeWatches {
    period: Duration,
    paced_until: Instant,
    starting: Semaphore,
    schedule: Mutex<Schedule>,
}

#[derive(Debug)]
struct Schedule {
    /// When the token bucket is full again.
    full_at: Instant,
    /// The time that the last rejected watch was given.
    last_retry: Instant,
}

impl VolumeWatches {
    pub fn new(cpus: u32) -> VolumeWatches {
        let now = Instant::now();
        VolumeWatches {
            period: Duration::from_secs(1) / RATE_PER_CPU / cpus,
            paced_until: now + PACED_FOR,
            starting: Semaphore::new(STARTING_MAX),
            schedule: Mutex::new(Schedule { full_at: now, last_retry: now }),
        }
    }

    /// Returns a permit to hold until the response begins, or the seconds for `Retry-After`.
    pub fn start(&self, is_server_ready: bool) -> Result<Option<SemaphorePermit<'_>>, u32> {
        let now = Instant::now();
        if now >= self.paced_until {
            return Ok(None);
        }
        let mut schedule = self.schedule.lock();
        let has_token = schedule.full_at < now + BURST;
        if let Some(permit) = self.starting.try_acquire().ok().filter(|_| is_server_ready && has_token) {
            schedule.full_at = schedule.full_at.max(now) + self.period;
            return Ok(Some(permit));
        }
        let delay = schedule.last_retry.saturating_duration_since(now) + 2 * self.period;
        if delay >= DELAY_MAX {
            // All times are taken. The same time for all further watches would bring them back together.
            return Err(rand::random_range(1..=DELAY_MAX.as_secs() as u32));
        }
        schedule.last_retry = now + delay;
        Err(delay.as_secs() as u32 + 1)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn most_watches_of_a_large_cluster_are_rejected_only_once() {
        let watches = VolumeWatches::new(2);
        let mut due = BTreeMap::from([(0, 120_000)]);
        let mut rejections = 0;
        let began = Instant::now();
        while let Some((second, count)) = due.pop_first() {
            tokio::time::sleep_until(began + Duration::from_secs(second.into())).await;
            for delay in (0..count).filter_map(|_| watches.start(second >= 10).err()) {
                *due.entry(second + delay).or_default() += 1;
                rejections += 1;
            }
        }
        assert!((120_000..135_000).contains(&rejections), "{rejections}");
        assert!(began.elapsed() < Duration::from_secs(135));
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_cluster_waits_only_for_the_start() {
        let watches = VolumeWatches::new(1);
        assert!((0..400).all(|_| watches.start(false).err() == Some(1)));
        assert!((0..400).all(|_| watches.start(true).is_ok()));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_limited_number_waits_for_the_authorizer() {
        let watches = VolumeWatches::new(64);
        let mut waiting: Vec<_> = (0..2 * STARTING_MAX).filter_map(|_| watches.start(true).ok()).collect();
        assert_eq!(waiting.len(), STARTING_MAX);
        waiting.pop();
        assert!(watches.start(true).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_long_after_the_start_keeps_no_watch_out() {
        let watches = VolumeWatches::new(1);
        tokio::time::sleep(PACED_FOR).await;
        assert!((0..100_000).all(|_| watches.start(true).is_ok()));
    }
}
