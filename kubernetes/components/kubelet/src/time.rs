//! Timestamps as the container runtime reports them, and their conversion to the API's.

use std::{ops::Add, time::Duration};

use ::time::{OffsetDateTime, format_description::well_known::Rfc3339};

/// A clock that goes back by less does no harm: the API server accepts tokens that are a minute ahead.
const SET_BACK_MIN: Duration = Duration::from_secs(30);
/// Timers do not notice that the clock is set.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Nanoseconds since the Unix epoch. Zero means unset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub i64);

impl Time {
    pub fn now() -> Self {
        Self(i64::try_from(OffsetDateTime::now_utc().unix_timestamp_nanos()).unwrap_or(i64::MAX))
    }

    /// An absent timestamp becomes `Time(0)`.
    pub(crate) fn from_api(time: Option<api_types::Time>) -> Self {
        Self(time.and_then(|time| i64::try_from(time.datetime().unix_timestamp_nanos()).ok()).unwrap_or(0))
    }

    /// Truncates to whole seconds.
    pub fn api(self) -> api_types::Time {
        self.datetime().into()
    }

    pub(crate) fn api_micro(self) -> api_types::MicroTime {
        self.datetime().into()
    }

    fn datetime(self) -> OffsetDateTime {
        OffsetDateTime::UNIX_EPOCH + ::time::Duration::nanoseconds(self.0)
    }

    /// Returns `Time(0)` if the text is not in RFC 3339 format.
    pub fn parse(text: &str) -> Self {
        let parsed = OffsetDateTime::parse(text, &Rfc3339).map_or(0, OffsetDateTime::unix_timestamp_nanos);
        Self(i64::try_from(parsed).unwrap_or_default())
    }

    /// Formats whole seconds, like `metav1.Time`.
    pub fn rfc3339(self) -> String {
        self.api().to_string()
    }

    /// Whether the clock has been set back since it showed this time.
    pub(crate) fn is_ahead_of_clock(self) -> bool {
        self.since(Self::now()) > SET_BACK_MIN
    }

    /// Returns once [`Self::is_ahead_of_clock`] holds.
    pub(crate) async fn ahead_of_clock(self) {
        while !self.is_ahead_of_clock() {
            // Poll, because the runtime has no event for a clock that is set.
            tokio::time::sleep(CLOCK_POLL_INTERVAL).await;
        }
    }

    /// Returns zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0))
    }
}

/// Formats a duration in whole milliseconds as Go does: `1m30s`.
pub fn duration_text(duration: Duration) -> String {
    schema::time::format_duration(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX).saturating_mul(1_000_000))
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_formatted_as_in_the_api() {
        let time = Time::parse("2026-01-02T03:04:05Z") + Duration::from_micros(70);
        assert_eq!(time.rfc3339(), "2026-01-02T03:04:05Z");
        assert_eq!(time.api_micro().to_string(), "2026-01-02T03:04:05.000070Z");
        assert_eq!(Time::parse("soon"), Time(0));
    }
}
