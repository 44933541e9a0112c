//! The exponential backoff between a pod's scheduling attempts.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    pub initial: Duration,
    pub max: Duration,
}

impl Backoff {
    /// The backoff after this number of failed attempts.
    pub fn after(self, attempts: u32) -> Duration {
        host::backoff::delay(self.initial, self.max, attempts.saturating_sub(1))
    }
}
