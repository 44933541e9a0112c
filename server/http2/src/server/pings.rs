//! How often a client may ping, by gRPC's rules: one that pings more often than `--grpc-keepalive-min-time`, or without a
//! call open more often than every two hours, gets a strike each time, and is sent away after two. What the server has
//! sent of an answer since the last ping clears them: pings that measure the connection come with data.
//! Source: grpc-go, `internal/transport/http2_server.go` (handlePing).

use std::time::Duration;

use tokio::time::Instant;

const STRIKES_MAX: u32 = 2;
const WITHOUT_CALLS: Duration = Duration::from_secs(2 * 60 * 60);

#[derive(Debug)]
pub struct Pings {
    min_time: Duration,
    last: Option<Instant>,
    strikes: u32,
    /// Whether a part of an answer has gone out since the last ping.
    has_answered: bool,
}

impl Pings {
    pub fn new(min_time: Duration) -> Pings {
        Pings { min_time, last: None, strikes: 0, has_answered: false }
    }

    /// Notes that a part of an answer has gone out.
    pub fn answered(&mut self) {
        self.has_answered = true;
    }

    /// Takes a ping. False when it is one too many.
    #[must_use]
    pub fn take(&mut self, has_calls: bool, now: Instant) -> bool {
        let last = self.last.replace(now);
        if std::mem::take(&mut self.has_answered) {
            self.strikes = 0;
            return true;
        }
        let apart = if has_calls { self.min_time } else { WITHOUT_CALLS };
        if last.is_some_and(|last| now.duration_since(last) < apart) {
            self.strikes += 1;
        }
        self.strikes <= STRIKES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: Duration = Duration::from_secs(5);

    /// How many pings of ten in a row are let through.
    fn let_through(has_calls: bool, apart: Duration) -> usize {
        let mut pings = Pings::new(MIN);
        let begin = Instant::now();
        (0..10).take_while(|i| pings.take(has_calls, begin + apart * *i)).count()
    }

    #[test]
    fn two_strikes_are_let_through() {
        assert_eq!(let_through(true, MIN / 2), 3);
        assert_eq!(let_through(true, MIN), 10);
    }

    #[test]
    fn without_a_call_pings_are_rarer() {
        assert_eq!(let_through(false, 2 * MIN), 3);
        assert_eq!(let_through(false, WITHOUT_CALLS), 10);
    }

    #[test]
    fn answers_clear_strikes() {
        let mut pings = Pings::new(MIN);
        let now = Instant::now();
        for _ in 0..10 {
            assert!(pings.take(true, now));
            pings.answered();
        }
    }
}
