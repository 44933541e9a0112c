//! Parses times and durations as Go does when decoding JSON, with the same errors.

use std::borrow::Cow;

use crate::time;

/// Why a time or duration is invalid. The messages are those of Go's `time` package.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum TimeError {
    #[error("time: missing unit in duration {0:?}")]
    MissingUnit(String),
    #[error("time: invalid duration {0:?}")]
    InvalidDuration(String),
    #[error("parsing time {text:?} as {layout:?}: cannot parse {rest:?} as {element:?}")]
    Layout { text: String, layout: String, rest: String, element: &'static str },
    #[error("parsing time {text:?}: {name} out of range")]
    OutOfRange { text: String, name: &'static str },
    #[error("parsing time {text:?}: extra text: {extra:?}")]
    ExtraText { text: String, extra: String },
}

/// Go's zero time.
const ZERO: &str = "0001-01-01T00:00:00Z";

/// Returns the canonical form of a `metav1.Time`, or `None` for the zero time.
pub(super) fn time(text: Cow<'_, str>) -> Result<Option<Cow<'_, str>>, TimeError> {
    // Go cannot parse a leap second, so it becomes the second before. Rejecting it would block every patch of an object
    // that an earlier release stored with one.
    if text.len() == ZERO.len() && text.ends_with('Z') && !text.ends_with("60Z") && time::parse(&text).is_some() {
        return Ok(Some(text).filter(|text| text != ZERO));
    }
    let read = time::parse(&text).ok_or_else(|| parse_error(&text, false))?;
    Ok(Some(time::format(read)).filter(|text| text != ZERO).map(Cow::Owned))
}

/// Like [`time()`] for a `metav1.MicroTime`, which requires exactly six fractional digits.
pub(super) fn micro_time(text: Cow<'_, str>) -> Result<Option<Cow<'_, str>>, TimeError> {
    let digits = text.get(20..).map_or(0, |rest| rest.bytes().take_while(u8::is_ascii_digit).count());
    let read = time::parse(&text).filter(|_| text.as_bytes().get(19) == Some(&b'.') && digits == 6);
    let read = read.ok_or_else(|| parse_error(&text, true))?;
    let written = time::format_micro(read);
    if written.starts_with("0001-01-01T00:00:00.000000") {
        return Ok(None);
    }
    Ok(Some(if written == text { text } else { Cow::Owned(written) }))
}

/// Returns the canonical form of a `metav1.Duration`.
pub(super) fn duration<'t>(text: &str) -> Result<Cow<'t, str>, TimeError> {
    let nanos = time::parse_duration(text).ok_or_else(|| {
        let rest = text.strip_prefix(['-', '+']).unwrap_or(text);
        let digits = rest.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count();
        if digits > 0 && digits == rest.len() && rest.parse::<f64>().is_ok() {
            TimeError::MissingUnit(text.to_owned())
        } else {
            TimeError::InvalidDuration(text.to_owned())
        }
    })?;
    Ok(Cow::Owned(time::format_duration(nanos)))
}

/// The elements of Go's RFC 3339 layout: text, number of digits (0 for a literal), name and maximum value.
const LAYOUT: [(&str, usize, &str, u32); 11] = [
    ("2006", 4, "year", 9999),
    ("-", 0, "", 0),
    ("01", 2, "month", 12),
    ("-", 0, "", 0),
    ("02", 2, "day", 31),
    ("T", 0, "", 0),
    ("15", 2, "hour", 23),
    (":", 0, "", 0),
    ("04", 2, "minute", 59),
    (":", 0, "", 0),
    ("05", 2, "second", 59),
];

/// Returns the error that Go's `time.Parse` gives for this invalid text.
fn parse_error(text: &str, is_micro: bool) -> TimeError {
    let fraction = if is_micro { ".000000" } else { "" };
    let layout = format!("2006-01-02T15:04:05{fraction}Z07:00");
    let cannot = |rest: &str, element: &'static str| TimeError::Layout {
        text: text.to_owned(),
        layout: layout.clone(),
        rest: rest.to_owned(),
        element,
    };
    let mut rest = text;
    for (piece, digits, name, most) in LAYOUT {
        if digits == 0 {
            let Some(next) = rest.strip_prefix(piece) else { return cannot(rest, piece) };
            rest = next;
            continue;
        }
        let number = rest.get(..digits).filter(|number| number.bytes().all(|byte| byte.is_ascii_digit()));
        let Some(value) = number.and_then(|number| number.parse::<u32>().ok()) else { return cannot(rest, piece) };
        if value > most || (value == 0 && matches!(name, "month" | "day")) {
            return TimeError::OutOfRange { text: text.to_owned(), name };
        }
        rest = &rest[digits..];
    }
    if let Some(digits) = rest.strip_prefix('.') {
        let count = digits.bytes().take_while(u8::is_ascii_digit).count();
        if is_micro && count != 6 {
            return cannot(rest, fraction);
        }
        rest = &digits[count..];
    } else if is_micro {
        return cannot(rest, fraction);
    }
    let zone = match rest.as_bytes() {
        [b'Z', ..] => 1,
        [b'+' | b'-', a, b, b':', c, d, ..] if [a, b, c, d].iter().all(|digit| digit.is_ascii_digit()) => 6,
        _ => return cannot(rest, "Z07:00"),
    };
    match &rest[zone..] {
        // The offset moves the time out of the years that have four digits.
        "" if text.starts_with("0000-01-01") || text.starts_with("9999-12-31") => {
            TimeError::OutOfRange { text: text.to_owned(), name: "year" }
        }
        "" => TimeError::OutOfRange { text: text.to_owned(), name: "day" },
        extra => TimeError::ExtraText { text: text.to_owned(), extra: extra.to_owned() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_times_are_explained_as_in_go() {
        let error = |text: &'static str| time(Cow::Borrowed(text)).unwrap_err().to_string();
        let layout = r#"as "2006-01-02T15:04:05Z07:00": cannot parse"#;
        assert_eq!(error("soon"), format!(r#"parsing time "soon" {layout} "soon" as "2006""#));
        assert_eq!(error("2026-01-02"), format!(r#"parsing time "2026-01-02" {layout} "" as "T""#));
        assert_eq!(error("2026-13-02T00:00:00Z"), r#"parsing time "2026-13-02T00:00:00Z": month out of range"#);
        assert_eq!(error("2026-02-30T00:00:00Z"), r#"parsing time "2026-02-30T00:00:00Z": day out of range"#);
        assert_eq!(
            micro_time(Cow::Borrowed("2026-01-02T00:00:00Z")).unwrap_err().to_string(),
            r#"parsing time "2026-01-02T00:00:00Z" as "2006-01-02T15:04:05.000000Z07:00": cannot parse "Z" as ".000000""#
        );
        assert_eq!(time(Cow::Borrowed(ZERO)), Ok(None));
    }

    #[test]
    fn no_leap_second_is_written() {
        for text in ["2016-12-31T23:59:60Z", "2016-12-31T23:59:60.5Z", "2017-01-01T00:59:60+01:00"] {
            assert_eq!(time(text.into()), Ok(Some("2016-12-31T23:59:59Z".into())));
        }
        assert_eq!(micro_time("2016-12-31T23:59:60.000000Z".into()), Ok(Some("2016-12-31T23:59:59.999999Z".into())));
    }

    #[test]
    fn durations_are_written_as_go_writes_them() {
        assert_eq!(duration("90s").unwrap(), "1m30s");
        assert_eq!(duration("5").unwrap_err().to_string(), r#"time: missing unit in duration "5""#);
    }
}
