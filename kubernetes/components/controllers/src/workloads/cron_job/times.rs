//! Finds and formats the scheduled times of a CronJob (`utils.go`).

use schema::{
    cron::{Schedule, TimeZone},
    time::format,
};
use time::{Duration, OffsetDateTime};

/// The last scheduled time up to `now`, and an estimate of how many there were since `earliest`.
pub fn most_recent(
    schedule: &Schedule,
    earliest: OffsetDateTime,
    now: OffsetDateTime,
) -> (Option<OffsetDateTime>, i64) {
    let Some(first) = schedule.next(earliest).filter(|first| *first <= now) else { return (None, 0) };
    let Some(second) = schedule.next(first).filter(|second| *second <= now) else { return (Some(first), 1) };
    let interval = (second - first).whole_seconds().max(1);
    let missed = (now - first).whole_seconds() / interval + 1;
    if schedule.is_constant_delay() {
        return (Some(first + Duration::seconds((missed - 1) * interval)), missed);
    }
    // Intervals may differ, so search backwards until a scheduled time is found, and forwards from there.
    let mut back = Duration::seconds(interval);
    while now - back > first && schedule.next(now - back).is_none_or(|time| time > now) {
        back *= 2;
    }
    let mut last = None;
    let mut next = schedule.next((now - back).max(first));
    while let Some(time) = next.filter(|time| *time <= now) {
        last = Some(time);
        next = schedule.next(time);
    }
    (last, missed)
}

/// RFC 3339 with the offset of the zone.
pub fn rfc3339(time: OffsetDateTime, zone: &TimeZone) -> String {
    let Ok(timestamp) = jiff::Timestamp::from_second(time.unix_timestamp()) else { return format(time) };
    let time = timestamp.to_zoned_datetime(zone.clone());
    let offset = if time.offset().is_zero() { "Z".to_owned() } else { time.strftime("%:z").to_string() };
    format!("{}{offset}", time.strftime("%Y-%m-%dT%H:%M:%S"))
}

#[cfg(test)]
mod tests {
    use schema::time::parse;

    use super::*;

    #[test]
    fn the_last_missed_time_is_found_between_uneven_intervals() {
        for (schedule, expected) in [("0 1,2 * * *", "2026-01-07T02:00:00Z"), ("@every 7h", "2026-01-07T08:00:00Z")] {
            let schedule = Schedule::parse(schedule, TimeZone::UTC).unwrap();
            let earliest = parse("2026-01-05T00:00:00Z").unwrap();
            let now = parse("2026-01-07T12:00:00Z").unwrap();
            assert_eq!(most_recent(&schedule, earliest, now).0, parse(expected));
        }
    }
}
