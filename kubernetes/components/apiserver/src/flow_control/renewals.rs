//! Groups the renewals of the nodes' Leases, which are nearly all that a large cluster does at rest.
//!
//! A renewal on its own pays for a sync of the log, a round of Raft, a watch response and the wakeups of several
//! threads. Renewals that start together share those. Only a node's own requests wait: it sends one in 10 s, so the
//! delay cannot limit its rate, as it would for a client that renews many Leases in turn.
//!
//! Invariants: a renewal waits less than [`INTERVAL`], the groups start at least that far apart, and a renewal that
//! comes [`INTERVAL`] after the last group does not wait.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

const INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub struct Renewals {
    /// When the latest group starts or has started.
    latest: Mutex<Option<Instant>>,
}

impl Renewals {
    /// Waits until the renewal's group starts.
    pub(crate) async fn join_group(&self) {
        let now = Instant::now();
        let start = self.start_for(now);
        if start > now {
            // The delay is the purpose: other renewals arrive meanwhile.
            sleep_until(start).await;
        }
    }

    fn start_for(&self, now: Instant) -> Instant {
        let mut latest = self.latest.lock();
        let start = match *latest {
            Some(open) if now <= open => open,
            Some(started) => now.max(started + INTERVAL),
            None => now,
        };
        *latest.insert(start)
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn groups_are_an_interval_apart_and_no_renewal_waits_that_long() {
        let mut rng = StdRng::seed_from_u64(1);
        for gap_micros_max in [1, 1_000, 50_000, 500_000] {
            let renewals = Renewals::default();
            let mut now = Instant::now();
            let mut previous = renewals.start_for(now);
            assert_eq!(previous, now);
            for _ in 0..10_000 {
                now += Duration::from_micros(rng.random_range(0..=gap_micros_max));
                let start = renewals.start_for(now);
                assert!((now..now + INTERVAL).contains(&start));
                assert!(start == previous || start >= previous + INTERVAL);
                assert!(start == now || now < previous + INTERVAL);
                previous = start;
            }
        }
    }
}
