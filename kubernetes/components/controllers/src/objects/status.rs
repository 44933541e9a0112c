//! Conversions for the counts and times in a status.

use std::time::Duration;

use time::OffsetDateTime;

/// A number of objects as an API field.
pub fn count(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

/// The time from `now` until `then`, or `None` if `then` is not in the future.
pub fn until(then: OffsetDateTime, now: OffsetDateTime) -> Option<Duration> {
    Duration::try_from(then - now).ok().filter(|left| !left.is_zero())
}
