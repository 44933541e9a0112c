//! How fast a port accepts connections when memory is short.
//!
//! Until its backend answers, a visitor's request looks like those of a flood, so no ranking can protect it. A flood that
//! enters faster than the backend answers would fill the budget and push out every request before its turn. It waits in
//! the kernel's queue instead. The rate does not depend on any backend, so a hung one cannot stop the port.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::{Instant, sleep_until};

use super::{
    Budget,
    account::{CONNECTION, REQUEST},
};

/// The time in which new connections, each with one request, may take the whole budget.
const TURNOVER: Duration = Duration::from_secs(1);
/// Timers fire late by more than one connection's turn. This much of the delay is made up for.
const SLACK: Duration = Duration::from_millis(10);

pub struct Pace {
    next: Instant,
}

impl Pace {
    pub fn new() -> Self {
        Self { next: Instant::now() }
    }

    /// Returns when the port may accept its next connection.
    pub async fn wait(&mut self, budget: &Budget) {
        let limit = budget.limit.load(Relaxed);
        if budget.used.load(Relaxed) > limit / 2 {
            let turn = TURNOVER.mul_f64((CONNECTION + REQUEST) as f64 / limit as f64);
            self.next = self.next.max(Instant::now() - SLACK) + turn;
            sleep_until(self.next).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

    use super::{
        super::{MIN_MEMORY, Use},
        *,
    };

    /// A flood that is never answered leaves a visitor's backend 0.3 s, and still enters at the promised rate.
    #[tokio::test(start_paused = true)]
    async fn a_flood_does_not_push_out_a_request_before_its_backend_can_answer() {
        for seed in 0..30 {
            let mut random = StdRng::seed_from_u64(seed);
            let budget = Budget::new();
            budget.set_limit(Some(random.random_range(MIN_MEMORY..8 * MIN_MEMORY)));
            let capacity = budget.usage().limit as usize / (CONNECTION + REQUEST);
            let request = |extra| {
                let account = budget.open();
                account.grow(extra);
                (account.charge(Use::Request, 0), account, Instant::now())
            };
            let (mut pace, mut open, began) = (Pace::new(), Vec::new(), Instant::now());
            for _ in 0..3 * capacity {
                // One in twenty has a TLS session, and is therefore closed sooner.
                open.push(request(if random.random_ratio(1, 20) { 24 * 1024 } else { 0 }));
                for (.., since) in open.extract_if(.., |(_, account, _)| account.is_shed()) {
                    assert!(since.elapsed() > Duration::from_millis(300), "seed {seed}: {:?}", since.elapsed());
                }
                pace.wait(&budget).await;
            }
            assert!(budget.usage().shed as usize >= 2 * capacity, "seed {seed}");
            assert!(began.elapsed() < 3 * TURNOVER, "seed {seed}: {:?}", began.elapsed());
        }
    }
}
