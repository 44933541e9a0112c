//! The deadlines that clients set with `grpc-timeout`. Nearly all calls end earlier, so a connection has one timer for all.

use std::{pin::Pin, task::Context, time::Duration};

use http::{HeaderMap, header};
use tokio::time::{Instant, Sleep, sleep_until};

/// A call may outlast its deadline by this much. It limits how often the streams are searched for expired ones.
const SLACK: Duration = Duration::from_millis(20);

/// Parses a value of `grpc-timeout`, such as `500m`.
pub fn parse_timeout(text: &str) -> Option<Duration> {
    let unit = text.chars().next_back()?;
    let count: u64 = text.strip_suffix(unit)?.parse().ok()?;
    Some(match unit {
        'H' => Duration::from_secs(count.saturating_mul(3600)),
        'M' => Duration::from_secs(count.saturating_mul(60)),
        'S' => Duration::from_secs(count),
        'm' => Duration::from_millis(count),
        'u' => Duration::from_micros(count),
        'n' => Duration::from_nanos(count),
        _ => return None,
    })
}

/// The timeout of a gRPC call. The JSON gateway takes the same header, but reports the expiry in a response.
pub fn timeout(headers: &HeaderMap) -> Option<Duration> {
    let timeout = parse_timeout(headers.get("grpc-timeout")?.to_str().ok()?)?;
    let is_grpc = headers.get(header::CONTENT_TYPE)?.as_bytes().starts_with(b"application/grpc");
    // A longer one could overflow the clock.
    is_grpc.then_some(timeout.min(Duration::from_secs(u32::MAX.into())))
}

/// Fires once, after the earliest deadline that it was given.
#[derive(Default)]
pub struct Timer(Option<Pin<Box<Sleep>>>);

impl Timer {
    pub fn include(&mut self, deadline: Instant) {
        let at = deadline + SLACK;
        if self.0.as_ref().is_none_or(|timer| at < timer.deadline()) {
            self.0 = Some(Box::pin(sleep_until(at)));
        }
    }

    pub fn has_fired(&mut self, cx: &mut Context<'_>) -> bool {
        self.0.take_if(|timer| timer.as_mut().poll(cx).is_ready()).is_some()
    }
}
