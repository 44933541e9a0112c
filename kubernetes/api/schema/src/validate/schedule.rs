//! Validation of a CronJob's `schedule` and `timeZone`.

use super::at::At;
use crate::cron::{self, Schedule, ScheduleError, TimeZone};

/// Checks the syntax of a schedule, which does not depend on the time zone.
pub fn parse(text: &str) -> Result<(), ScheduleError> {
    Schedule::parse(text, TimeZone::UTC).map(drop)
}

/// Upstream's `validateTimeZone`.
pub fn time_zone(at: At<'_>) {
    let text = at.text();
    if text.is_empty() {
        return at.invalid("timeZone must be nil or non-empty string");
    }
    let is_valid_segment = |part: &str| {
        !part.is_empty()
            && part.len() <= 14
            && ![".", ".."].contains(&part)
            && !part.starts_with('-')
            && part.chars().all(|c| c.is_ascii_alphanumeric() || ".-_+".contains(c))
    };
    if !text.split('/').all(is_valid_segment) {
        return at.invalid(&format!("unknown time zone {text}"));
    }
    if text.eq_ignore_ascii_case("local") {
        at.invalid("timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones");
    }
    if let Err(error) = cron::check_time_zone(text) {
        at.invalid(&error.to_string());
    }
}
