//! When a CronJob runs: five fields, `@daily` and the like, or `@every 90s`, as `robfig/cron` reads them.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp, Unit, ZonedDateTime, civil::Weekday, tz::TimeZone};
use schema::time::{Time, parse_duration};

#[derive(Clone, Debug)]
pub enum Schedule {
    Fields(Box<Fields>),
    Every(Duration),
}

#[derive(Clone, Debug)]
pub struct Fields {
    minutes: Field,
    hours: Field,
    days: Field,
    months: Field,
    weekdays: Field,
    zone: TimeZone,
    /// Whether it names times of day. When clocks go back, such a time runs once; an interval goes on in both hours.
    has_fixed_times: bool,
}

/// The values that a field allows.
#[derive(Clone, Copy, Debug)]
struct Field {
    bits: u64,
    /// Written with a star: it does not restrict.
    is_open: bool,
}

impl Field {
    fn has(self, value: i8) -> bool {
        self.bits & (1 << value) != 0
    }
}

const MONTHS: [&str; 12] = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
/// A schedule that does not come up in so many years never does.
const YEARS_MAX: i16 = 5;

/// The zone of this name, or the process's own.
pub fn zone(name: Option<&str>) -> Result<TimeZone, String> {
    match name {
        None => Ok(TimeZone::system()),
        Some("" | "UTC") => Ok(TimeZone::UTC),
        Some("Local") => Ok(TimeZone::system()),
        Some(name) => TimeZone::get(name).map_err(|_| format!("unknown time zone {name}")),
    }
}

impl Schedule {
    /// `TZ=Europe/Berlin` in front of the fields counts more than `zone`.
    pub fn parse(text: &str, mut zone: TimeZone) -> Result<Self, String> {
        let mut text = text;
        if let Some(rest) = text.strip_prefix("CRON_TZ=").or_else(|| text.strip_prefix("TZ=")) {
            let (name, rest) = rest.split_once(' ').ok_or("no fields behind the time zone")?;
            zone = self::zone(Some(name)).map_err(|error| format!("provided bad location {name}: {error}"))?;
            text = rest.trim();
        }
        if text.is_empty() {
            return Err("empty spec string".into());
        }
        if let Some(every) = text.strip_prefix("@every ") {
            let nanos = parse_duration(every).ok_or_else(|| format!("failed to parse duration {text}"))?;
            let seconds = u64::try_from(nanos / 1_000_000_000).unwrap_or(0).max(1);
            return Ok(Self::Every(Duration::from_secs(seconds)));
        }
        let text = match text {
            "@yearly" | "@annually" => "0 0 1 1 *",
            "@monthly" => "0 0 1 * *",
            "@weekly" => "0 0 * * 0",
            "@daily" | "@midnight" => "0 0 * * *",
            "@hourly" => "0 * * * *",
            text if text.starts_with('@') => return Err(format!("unrecognized descriptor: {text}")),
            text => text,
        };
        let fields: Vec<_> = text.split_whitespace().collect();
        let [minutes, hours, days, months, weekdays] = fields[..] else {
            let found = fields.len();
            return Err(format!("expected exactly 5 fields, found {found}: [{}]", fields.join(" ")));
        };
        let is_interval = minutes.starts_with(['*', '?']);
        let (minutes, hours) = (field(minutes, 0, 59, &[])?, field(hours, 0, 23, &[])?);
        Ok(Self::Fields(Box::new(Fields {
            has_fixed_times: !is_interval && hours.bits.count_ones() < 24,
            minutes,
            hours,
            days: field(days, 1, 31, &[])?,
            months: field(months, 1, 12, &MONTHS)?,
            weekdays: field(weekdays, 0, 6, &WEEKDAYS)?,
            zone,
        })))
    }

    /// The first time after `time`.
    pub fn next(&self, time: Time) -> Option<Time> {
        let time = time.replace_nanosecond(0).ok()?;
        match self {
            Self::Every(pause) => Some(time + *pause),
            Self::Fields(fields) => {
                let start = Timestamp::from_second(time.unix_timestamp() + 1).ok()?;
                let next = fields.next(start.to_zoned_datetime(fields.zone.clone()))?;
                Time::from_unix_timestamp(next.timestamp().as_second()).ok()
            }
        }
    }
}

impl Fields {
    /// From the start of the next minute, or this one if it has just begun.
    fn next(&self, mut at: ZonedDateTime) -> Option<ZonedDateTime> {
        let last_year = at.year() + YEARS_MAX;
        if at.second() != 0 {
            at = &at + SignedDuration::from_secs(i64::from(60 - at.second()));
        }
        while at.year() <= last_year {
            if !self.months.has(at.month()) {
                at = at.last_of_month().ok()?.tomorrow().ok()?.start_of_day().ok()?;
            } else if !self.has_day(&at) {
                at = at.tomorrow().ok()?.start_of_day().ok()?;
            } else if !self.hours.has(at.hour()) {
                // By the clock on the wall there may be no such hour, or two.
                at = &at + SignedDuration::from_mins(i64::from(60 - at.minute()));
            } else if !self.minutes.has(at.minute()) || self.has_fixed_times && is_repeated(&at) {
                at = &at + SignedDuration::from_mins(1);
            } else {
                return at.round(Unit::Second).ok();
            }
        }
        None
    }

    /// Restricted days of the month and of the week are alternatives.
    fn has_day(&self, at: &ZonedDateTime) -> bool {
        let day = self.days.has(at.day());
        let weekday = self.weekdays.has(Weekday::to_sunday_zero_offset(at.weekday()));
        if self.days.is_open || self.weekdays.is_open { day && weekday } else { day || weekday }
    }
}

/// Whether the wall clock shows this time for the second time.
fn is_repeated(at: &ZonedDateTime) -> bool {
    at.time_zone().to_ambiguous_timestamp(at.datetime()).earlier().is_ok_and(|first| first < at.timestamp())
}

fn field(text: &str, min: u32, max: u32, names: &[&str]) -> Result<Field, String> {
    let mut field = Field { bits: 0, is_open: false };
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let (bits, is_open) = range(part, min, max, names)?;
        field.bits |= bits;
        field.is_open |= is_open;
    }
    Ok(field)
}

fn range(text: &str, min: u32, max: u32, names: &[&str]) -> Result<(u64, bool), String> {
    let number = |text: &str| -> Result<u32, String> {
        let name = text.to_lowercase();
        if let Some(at) = names.iter().position(|known| *known == name) {
            return u32::try_from(at).map(|at| at + min).map_err(|error| error.to_string());
        }
        text.parse().map_err(|error| format!("failed to parse int from {text}: {error}"))
    };
    let (values, step) = match text.split_once('/') {
        None => (text, None),
        Some((_, step)) if step.contains('/') => return Err(format!("too many slashes: {text}")),
        Some((values, step)) => (values, Some(number(step)?)),
    };
    let is_star = matches!(values, "*" | "?");
    let (start, end) = match values.split_once('-') {
        _ if is_star => (min, max),
        Some((_, end)) if end.contains('-') => return Err(format!("too many hyphens: {text}")),
        Some((start, end)) => (number(start)?, number(end)?),
        // `5/10` goes on to the end.
        None => (number(values)?, if step.is_some() { max } else { number(values)? }),
    };
    let step = step.unwrap_or(1);
    if start < min {
        return Err(format!("beginning of range ({start}) below minimum ({min}): {text}"));
    }
    if end > max {
        return Err(format!("end of range ({end}) above maximum ({max}): {text}"));
    }
    if start > end {
        return Err(format!("beginning of range ({start}) beyond end of range ({end}): {text}"));
    }
    if step == 0 {
        return Err(format!("step of range should be a positive number: {text}"));
    }
    let bits = (start..=end).step_by(step as usize).fold(0, |bits, value| bits | 1 << value);
    Ok((bits, is_star && step == 1))
}

#[cfg(test)]
mod tests {
    use schema::time::{format, parse};

    use super::*;

    fn next(schedule: &str, zone: &str, after: &str) -> String {
        let schedule = Schedule::parse(schedule, self::zone(Some(zone)).unwrap()).unwrap();
        schedule.next(parse(after).unwrap()).map_or("never".into(), format)
    }

    #[test]
    fn schedules_say_the_next_time() {
        for (schedule, zone, after, expected) in [
            ("* * * * *", "UTC", "2026-01-05T10:00:00Z", "2026-01-05T10:01:00Z"),
            ("*/15 9-17 * * mon-fri", "UTC", "2026-01-02T17:45:00Z", "2026-01-05T09:00:00Z"),
            ("0 0 13 * 5", "UTC", "2026-01-05T10:00:00Z", "2026-01-09T00:00:00Z"),
            ("0 0 29 2 *", "UTC", "2026-01-05T10:00:00Z", "2028-02-29T00:00:00Z"),
            ("0 0 31 2 *", "UTC", "2026-01-05T10:00:00Z", "never"),
            ("@hourly", "UTC", "2026-01-05T10:59:59Z", "2026-01-05T11:00:00Z"),
            ("@every 90s", "UTC", "2026-01-05T10:00:00Z", "2026-01-05T10:01:30Z"),
            ("0 8 * * *", "Europe/Berlin", "2026-01-05T10:00:00Z", "2026-01-06T07:00:00Z"),
            ("0 8 * * *", "Europe/Berlin", "2026-07-05T10:00:00Z", "2026-07-06T06:00:00Z"),
            // That night has no half past two.
            ("30 2 * * *", "Europe/Berlin", "2026-03-28T12:00:00Z", "2026-03-30T00:30:00Z"),
            // That night has it twice.
            ("30 2 * * *", "Europe/Berlin", "2026-10-24T12:00:00Z", "2026-10-25T00:30:00Z"),
            ("30 2 * * *", "Europe/Berlin", "2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"),
            ("0,30 1,5 * * *", "America/New_York", "2026-11-01T05:30:00Z", "2026-11-01T10:00:00Z"),
            ("30 * * * *", "Europe/Berlin", "2026-10-25T00:30:00Z", "2026-10-25T01:30:00Z"),
            ("*/20 0-5 * * *", "Europe/Berlin", "2026-10-25T00:40:00Z", "2026-10-25T01:00:00Z"),
            ("TZ=Asia/Tokyo 0 9 * * *", "UTC", "2026-01-05T10:00:00Z", "2026-01-06T00:00:00Z"),
        ] {
            assert_eq!(next(schedule, zone, after), expected, "{schedule}");
        }
    }

    #[test]
    fn bad_schedules_are_refused_with_a_reason() {
        for (schedule, expected) in [
            ("* * * *", "expected exactly 5 fields, found 4: [* * * *]"),
            ("60 * * * *", "end of range (60) above maximum (59): 60"),
            ("*/0 * * * *", "step of range should be a positive number: */0"),
            ("5-1 * * * *", "beginning of range (5) beyond end of range (1): 5-1"),
            ("@sometimes", "unrecognized descriptor: @sometimes"),
        ] {
            assert_eq!(Schedule::parse(schedule, TimeZone::UTC).unwrap_err(), expected);
        }
        assert_eq!(zone(Some("Mars/Base")).unwrap_err(), "unknown time zone Mars/Base");
    }
}
