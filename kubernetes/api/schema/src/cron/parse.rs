//! The parser of cron schedules.

use std::time::Duration;

use super::{Field, Fields, Kind, TimeZone, UnknownTimeZone, check_time_zone, time_zone};
use crate::time::parse_duration;

/// Why a schedule is invalid. The messages are those of `robfig/cron`, which users see in errors and events.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    #[error("empty spec string")]
    Empty,
    #[error("provided bad location {}: {source}", source.0)]
    TimeZone {
        #[from]
        source: UnknownTimeZone,
    },
    #[error("unrecognized descriptor: {0}")]
    Descriptor(String),
    #[error("failed to parse duration @every {0}: time: invalid duration {0:?}")]
    Duration(String),
    #[error("expected exactly 5 fields, found {}: [{}]", .0.len(), .0.join(" "))]
    FieldCount(Vec<String>),
    #[error("failed to parse int from {0}: strconv.Atoi: parsing {0:?}: invalid syntax")]
    NotANumber(String),
    #[error("negative number ({number}) not allowed: {text}")]
    Negative { number: i64, text: String },
    #[error("too many hyphens: {0}")]
    TooManyHyphens(String),
    #[error("too many slashes: {0}")]
    TooManySlashes(String),
    #[error("beginning of range ({start}) below minimum ({min}): {range}")]
    BelowMinimum { start: usize, min: usize, range: String },
    #[error("end of range ({end}) above maximum ({max}): {range}")]
    AboveMaximum { end: usize, max: usize, range: String },
    #[error("beginning of range ({start}) beyond end of range ({end}): {range}")]
    Reversed { start: usize, end: usize, range: String },
    #[error("step of range should be a positive number: {0}")]
    ZeroStep(String),
}

/// The values that a field accepts. `names` are aliases for the values from `min` up.
struct Bounds {
    min: usize,
    max: usize,
    names: &'static [&'static str],
}

const MINUTES: Bounds = Bounds { min: 0, max: 59, names: &[] };
const HOURS: Bounds = Bounds { min: 0, max: 23, names: &[] };
const DAYS: Bounds = Bounds { min: 1, max: 31, names: &[] };
const MONTHS: Bounds = Bounds {
    min: 1,
    max: 12,
    names: &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"],
};
const WEEKDAYS: Bounds = Bounds { min: 0, max: 6, names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"] };

pub(super) fn schedule(mut text: &str, mut zone: TimeZone) -> Result<Kind, ScheduleError> {
    if text.is_empty() {
        return Err(ScheduleError::Empty);
    }
    if let Some(rest) = text.strip_prefix("CRON_TZ=").or_else(|| text.strip_prefix("TZ=")) {
        let (name, rest) = rest.split_once(' ').unwrap_or((rest, ""));
        check_time_zone(name)?;
        zone = time_zone(Some(name))?;
        text = rest.trim();
    }
    if let Some(delay) = text.strip_prefix("@every ") {
        let nanos = parse_duration(delay).ok_or_else(|| ScheduleError::Duration(delay.to_owned()))?;
        let seconds = u64::try_from(nanos / 1_000_000_000).unwrap_or(0).max(1);
        return Ok(Kind::ConstantDelay(Duration::from_secs(seconds)));
    }
    let text = match text {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        text if text.starts_with('@') => return Err(ScheduleError::Descriptor(text.to_owned())),
        text => text,
    };
    let fields: Vec<_> = text.split_whitespace().collect();
    let [minutes, hours, days, months, weekdays] = fields[..] else {
        return Err(ScheduleError::FieldCount(fields.into_iter().map(str::to_owned).collect()));
    };
    let is_interval = minutes.starts_with(['*', '?']);
    let minutes = MINUTES.field(minutes)?;
    let hours = HOURS.field(hours)?;
    Ok(Kind::Fields(Box::new(Fields {
        has_fixed_times: !is_interval && hours.bits.count_ones() < 24,
        minutes,
        hours,
        days: DAYS.field(days)?,
        months: MONTHS.field(months)?,
        weekdays: WEEKDAYS.field(weekdays)?,
        zone,
    })))
}

impl Bounds {
    /// Parses a comma-separated list of ranges.
    fn field(&self, text: &str) -> Result<Field, ScheduleError> {
        let mut field = Field::default();
        for range in text.split(',').filter(|range| !range.is_empty()) {
            let range = self.range(range)?;
            field.bits |= range.bits;
            field.is_wildcard |= range.is_wildcard;
        }
        Ok(field)
    }

    /// Parses `*`, `5` or `1-5`, each with an optional `/step`.
    fn range(&self, text: &str) -> Result<Field, ScheduleError> {
        let Self { min, max, .. } = *self;
        let range = text.to_owned();
        let (values, step) = text.split_once('/').map_or((text, None), |(values, step)| (values, Some(step)));
        let ends: Vec<&str> = values.split('-').collect();
        let is_star = matches!(ends[0], "*" | "?");
        let (start, end) = if is_star {
            (min, max)
        } else {
            let start = self.number(ends[0])?;
            match ends[1..] {
                // `5/10` means `5-max/10`.
                [] if step.is_some() => (start, max),
                [] => (start, start),
                [end] => (start, self.number(end)?),
                _ => return Err(ScheduleError::TooManyHyphens(range)),
            }
        };
        let step = match step {
            None => 1,
            Some(step) if step.contains('/') => return Err(ScheduleError::TooManySlashes(range)),
            Some(step) => self.number(step)?,
        };
        if start < min {
            return Err(ScheduleError::BelowMinimum { start, min, range });
        }
        if end > max {
            return Err(ScheduleError::AboveMaximum { end, max, range });
        }
        if start > end {
            return Err(ScheduleError::Reversed { start, end, range });
        }
        if step == 0 {
            return Err(ScheduleError::ZeroStep(range));
        }
        let bits = (start..=end).step_by(step).fold(0, |bits, value| bits | 1 << value);
        Ok(Field { bits, is_wildcard: is_star && step == 1 })
    }

    fn number(&self, text: &str) -> Result<usize, ScheduleError> {
        if let Some(index) = self.names.iter().position(|name| text.eq_ignore_ascii_case(name)) {
            return Ok(self.min + index);
        }
        let number: i64 = text.parse().map_err(|_| ScheduleError::NotANumber(text.to_owned()))?;
        usize::try_from(number).map_err(|_| ScheduleError::Negative { number, text: text.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_schedules_are_accepted() {
        for text in ["*/5 * * * *", "0 0 1 jan mon-fri", "@daily", "@every 1h30m", "1,2,3-9/2 0 ? * 0"] {
            assert!(schedule(text, TimeZone::UTC).is_ok(), "{text}");
        }
    }

    #[test]
    fn invalid_schedules_get_upstream_messages() {
        for (text, message) in [
            ("", "empty spec string"),
            ("* * *", "expected exactly 5 fields, found 3: [* * *]"),
            ("60 * * * *", "end of range (60) above maximum (59): 60"),
            ("* * 0 * *", "beginning of range (0) below minimum (1): 0"),
            ("5-1 * * * *", "beginning of range (5) beyond end of range (1): 5-1"),
            ("*/0 * * * *", "step of range should be a positive number: */0"),
            ("*/-1 * * * *", "negative number (-1) not allowed: -1"),
            ("1-2-3 * * * *", "too many hyphens: 1-2-3"),
            ("1/2/3 * * * *", "too many slashes: 1/2/3"),
            ("x * * * *", "failed to parse int from x: strconv.Atoi: parsing \"x\": invalid syntax"),
            ("@never", "unrecognized descriptor: @never"),
            ("@every 1.2.3s", "failed to parse duration @every 1.2.3s: time: invalid duration \"1.2.3s\""),
            ("TZ=Mars/Base @daily", "provided bad location Mars/Base: unknown time zone Mars/Base"),
        ] {
            assert_eq!(schedule(text, TimeZone::UTC).unwrap_err().to_string(), message);
        }
    }
}
