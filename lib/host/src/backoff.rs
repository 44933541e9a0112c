//! Exponential backoff.

use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBackoff, ExponentialBuilder};

/// Delays that double up to a limit. They have no jitter, so a simulation follows from its seed.
#[derive(Debug)]
pub struct Backoff {
    builder: ExponentialBuilder,
    delays: ExponentialBackoff,
}

impl Backoff {
    pub fn new(first: Duration, max: Duration) -> Self {
        let builder = ExponentialBuilder::new().with_min_delay(first).with_max_delay(max).without_max_times();
        Self { builder, delays: builder.build() }
    }

    /// The delay before the next attempt, in whole milliseconds.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.delays.next().expect("the attempts are not limited");
        // backon multiplies in `f32`, and tokio would round 400.000006 ms up to 401.
        Duration::from_millis((delay.as_secs_f64() * 1000.0).round() as u64)
    }

    /// Starts again from the first delay.
    pub fn reset(&mut self) {
        self.delays = self.builder.build();
    }
}

/// The delay of a [`Backoff`] after it has doubled this often, for callers that keep the count of their failures.
pub fn delay(first: Duration, max: Duration, doublings: u32) -> Duration {
    let mut backoff = Backoff::new(first, max);
    // After 64 doublings, a millisecond has passed every limit.
    backoff.delays.by_ref().take(doublings.min(64) as usize).for_each(drop);
    backoff.next_delay().min(max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_exactly_up_to_the_limit_and_start_again_after_a_reset() {
        let max = Duration::from_secs(122);
        for first in [1, 20, 25, 200, 800].map(Duration::from_millis) {
            let mut backoff = Backoff::new(first, max);
            for doublings in 0..24 {
                assert_eq!(backoff.next_delay(), max.min(first * (1 << doublings)));
                assert_eq!(delay(first, max, doublings), max.min(first * (1 << doublings)));
            }
            assert_eq!((delay(first, max, u32::MAX), delay(max, first, 0)), (max, first));
            backoff.reset();
            assert_eq!(backoff.next_delay(), first);
        }
    }
}
