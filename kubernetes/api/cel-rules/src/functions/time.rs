//! Timestamp and duration functions.

use std::sync::LazyLock;

use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};
use regex::Regex;

use crate::failure::Failure;
use crate::value::{Result, Val, parse_time};

/// The start of the year 1, which is also the zero value of times.
pub const EARLIEST: SignedDuration = SignedDuration::from_secs(-62_135_596_800);

/// Parses strict RFC 3339. On its own, jiff also accepts much of ISO 8601.
fn parse(text: &str) -> Option<Timestamp> {
    static FORM: LazyLock<Regex> = LazyLock::new(|| {
        let form = r"^[0-9-]{10}T[0-9]{2}:[0-9]{2}:[0-5][0-9]([.,][0-9]+)?(Z|[+-]([01][0-9]|2[0-4]):[0-9]{2})$";
        Regex::new(form).expect("the pattern is valid")
    });
    parse_time(text).filter(|_| FORM.is_match(text))
}

/// Fails for the result of a calculation that has overflowed, or that is before the year 1.
pub fn in_range<'a>(time: Option<Timestamp>) -> Result<'a> {
    let time = time.filter(|time| time.as_duration() >= EARLIEST);
    time.map(Val::Time).ok_or_else(|| Failure::new("timestamp overflow"))
}

fn conversion_error(kind: &str) -> Failure {
    Failure::new(format!("type conversion error from 'string' to 'google.protobuf.{kind}'"))
}

fn zone(name: &str) -> std::result::Result<TimeZone, Failure> {
    let (is_negative, digits) = match name.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, name.strip_prefix('+').unwrap_or(name)),
    };
    let unknown = || Failure::new(format!("unknown time zone {name}"));
    match digits.split_once(':') {
        Some((hours, minutes)) => {
            let (hours, minutes): (i32, i32) = hours.parse().ok().zip(minutes.parse().ok()).ok_or_else(unknown)?;
            let seconds = hours.saturating_mul(3600).saturating_add(minutes.saturating_mul(60));
            let offset = Offset::from_seconds(if is_negative { -seconds } else { seconds });
            offset.map(TimeZone::fixed).map_err(|_| unknown())
        }
        None if name.is_empty() => Ok(TimeZone::UTC),
        None if name == "Local" => Ok(TimeZone::system()),
        None => TimeZone::get(name).map_err(|_| unknown()),
    }
}

pub fn call<'a>(name: &str, args: &[Val<'a>]) -> Option<Result<'a>> {
    match (name, args) {
        ("duration", [Val::Duration(_)]) | ("timestamp", [Val::Time(_)]) => Some(Ok(args[0].clone())),
        ("duration", [Val::Text(text)]) => {
            let duration = schema::time::parse_duration(text).map(SignedDuration::from_nanos);
            Some(duration.map(Val::Duration).ok_or_else(|| conversion_error("Duration")))
        }
        ("timestamp", [Val::Text(text)]) => {
            Some(parse(text).ok_or_else(|| conversion_error("Timestamp")).and_then(|time| in_range(Some(time))))
        }
        ("timestamp", [Val::Int(seconds)]) => Some(in_range(Timestamp::from_second(*seconds).ok())),
        (_, [Val::Duration(duration)]) => {
            let whole = match name {
                "getHours" => duration.as_secs() / 3600,
                "getMinutes" => duration.as_secs() / 60,
                "getSeconds" => duration.as_secs(),
                "getMilliseconds" => i64::try_from(duration.as_millis()).ok()?,
                _ => return None,
            };
            Some(Ok(Val::Int(whole)))
        }
        (_, [Val::Time(time), rest @ ..]) if name.starts_with("get") => {
            let zone = match rest {
                [Val::Text(name)] => zone(name),
                [] => Ok(TimeZone::UTC),
                _ => return None,
            };
            Some(zone.and_then(|zone| part(name, *time, zone)))
        }
        _ => None,
    }
}

fn part<'a>(name: &str, time: Timestamp, zone: TimeZone) -> Result<'a> {
    let time = time.to_zoned_datetime(zone);
    Ok(Val::Int(match name {
        "getFullYear" => i64::from(time.year()),
        "getMonth" => i64::from(time.month()) - 1,
        "getDate" => i64::from(time.day()),
        "getDayOfMonth" => i64::from(time.day()) - 1,
        "getDayOfWeek" => i64::from(time.weekday().to_sunday_zero_offset()),
        "getDayOfYear" => i64::from(time.day_of_year()) - 1,
        "getHours" => i64::from(time.hour()),
        "getMinutes" => i64::from(time.minute()),
        "getSeconds" => i64::from(time.second()),
        "getMilliseconds" => i64::from(time.millisecond()),
        _ => return Err(Failure::no_overload()),
    }))
}
