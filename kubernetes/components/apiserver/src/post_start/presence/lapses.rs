//! Recognizes overload: a server that is taken for dead again and again, although it runs.
//!
//! Each time, its clients and controllers move and list everything again, which adds to the load.

use std::time::Duration;

use tokio::time::Instant;

/// This many lapses within the window mean overload.
const LAPSES: usize = 3;
const WINDOW: Duration = Duration::from_secs(120);
/// How long after its last lapse a server counts as overloaded.
const RECOVERY: Duration = Duration::from_secs(300);

#[derive(Default)]
pub struct Lapses {
    recent: Vec<Instant>,
    overloaded_until: Option<Instant>,
}

impl Lapses {
    pub fn record(&mut self, now: Instant) {
        self.recent.retain(|at| now - *at < WINDOW);
        self.recent.push(now);
        if self.recent.len() >= LAPSES || self.is_overloaded(now) {
            self.overloaded_until = Some(now + RECOVERY);
        }
    }

    pub fn is_overloaded(&self, now: Instant) -> bool {
        self.overloaded_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_frequent_lapses_mean_overload_and_it_ends() {
        let mut lapses = Lapses::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for (seconds, is_overloaded) in [(0, false), (100, false), (200, false), (210, true), (500, true)] {
            lapses.record(at(seconds));
            assert_eq!(lapses.is_overloaded(at(seconds)), is_overloaded, "{seconds}");
        }
        assert!(lapses.is_overloaded(at(799)) && !lapses.is_overloaded(at(800)));
    }
}
