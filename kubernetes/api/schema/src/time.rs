//! Timestamps and durations in Kubernetes' formats: `metav1.Time`, `metav1.MicroTime`, Go's durations.

pub use go_duration::{format as format_duration, parse as parse_duration};
use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, UtcOffset};

/// A point in time.
pub type Time = OffsetDateTime;

/// The current time. No other function in this crate reads the clock.
pub fn now() -> Time {
    OffsetDateTime::now_utc()
}

/// Parses RFC 3339, with or without fractional seconds. The year in UTC must be from 0 to 9999, because no other time
/// can be read again after [`format()`].
pub fn parse(text: &str) -> Option<Time> {
    // RFC 3339 allows a lowercase `t` and `z`, but Go does not.
    if text.as_bytes().get(10) != Some(&b'T') || text.ends_with('z') {
        return None;
    }
    OffsetDateTime::parse(text, &Rfc3339).ok()?.checked_to_offset(UtcOffset::UTC).filter(|time| time.year() >= 0)
}

/// `2026-01-02T03:04:05Z`, as `metav1.Time`.
pub fn format(time: Time) -> String {
    let time = time.to_offset(UtcOffset::UTC);
    let date = time.date();
    let clock = time.time();
    format!(
        "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}Z",
        date.year(),
        u8::from(date.month()),
        date.day(),
        clock.hour(),
        clock.minute(),
        clock.second()
    )
}

/// `2026-01-02T03:04:05.678901Z`, as `metav1.MicroTime`.
pub fn format_micro(time: Time) -> String {
    let mut text = format(time);
    text.truncate(text.len() - 1);
    text + &format!(".{:06}Z", time.microsecond())
}

/// Formats an age as `kubectl get` does (upstream's `HumanDuration`): `90s`, `5m30s`, `3d4h`, `2y10d`.
pub fn human_duration(seconds: i64) -> String {
    let minutes = seconds / 60;
    let hours = seconds / 3600;
    let days = hours / 24;
    let years = hours / 24 / 365;
    let pair = |whole: i64, unit: char, rest: i64, part: char| {
        if rest == 0 { format!("{whole}{unit}") } else { format!("{whole}{unit}{rest}{part}") }
    };
    match seconds {
        i64::MIN..-1 => "<invalid>".to_owned(),
        -1 => "0s".to_owned(),
        0..120 => format!("{seconds}s"),
        _ if minutes < 10 => pair(minutes, 'm', seconds % 60, 's'),
        _ if minutes < 180 => format!("{minutes}m"),
        _ if hours < 8 => pair(hours, 'h', minutes % 60, 'm'),
        _ if hours < 48 => format!("{hours}h"),
        _ if hours < 192 => pair(days, 'd', hours % 24, 'h'),
        _ if hours < 24 * 365 * 2 => format!("{days}d"),
        _ if hours < 24 * 365 * 8 => pair(years, 'y', days % 365, 'd'),
        _ => format!("{years}y"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_in_utc_and_whole_seconds() {
        let time = parse("2026-01-02T03:04:05.678901234+02:00").unwrap();
        assert_eq!(format(time), "2026-01-02T01:04:05Z");
        assert_eq!(format_micro(time), "2026-01-02T01:04:05.678901Z");
        assert_eq!([parse("2026-01-02 03:04:05Z"), parse("2026-01-02"), parse("")], [None; 3]);
    }

    #[test]
    fn ages_are_as_short_as_kubectls() {
        let shown = [-5, 119, 130, 600, 3 * 3600 + 60, 9 * 3600, 3 * 86400 + 3600, 800 * 86400].map(human_duration);
        assert_eq!(shown, ["<invalid>", "119s", "2m10s", "10m", "3h1m", "9h", "3d1h", "2y70d"]);
    }
}
