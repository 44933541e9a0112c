//! Durations in Go's syntax. API objects (`schema`) and command lines (`flags`) both use it, and neither crate depends
//! on the other.

use std::time::Duration;

/// The length of each unit in nanoseconds. Go accepts both the micro sign and the Greek letter mu.
const UNITS: [(&str, i128); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000),
    ("μs", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Parses `1h30m`, `1.5s` or `-2ms` into nanoseconds, as `time.ParseDuration` does.
pub fn parse(text: &str) -> Option<i64> {
    parse_wide(text)?.try_into().ok()
}

/// Like [`parse`], without Go's limit of 292 years. Flags accept such values, which users write to mean "never".
pub fn parse_wide(text: &str) -> Option<i128> {
    let is_negative = text.starts_with('-');
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Some(0);
    }
    let mut total = 0i128;
    if rest.is_empty() {
        return None;
    }
    while !rest.is_empty() {
        let number = rest.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count();
        let unit =
            rest[number..].find(|letter: char| letter.is_ascii_digit() || letter == '.').unwrap_or(rest.len() - number);
        let (whole, fraction) = rest[..number].split_once('.').unwrap_or((&rest[..number], ""));
        let (_, nanos) = UNITS.iter().find(|(name, _)| *name == &rest[number..number + unit])?;
        if whole.is_empty() && fraction.is_empty() || fraction.contains('.') {
            return None;
        }
        let whole: i128 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
        // Digits after the fourteenth are below a nanosecond in every unit.
        let fraction = &fraction[..fraction.len().min(14)];
        let part: i128 = if fraction.is_empty() { 0 } else { fraction.parse().ok()? };
        total = total.checked_add(whole.checked_mul(*nanos)?)?;
        total = total.checked_add(part * nanos / 10i128.pow(u32::try_from(fraction.len()).ok()?))?;
        rest = &rest[number + unit..];
    }
    Some(if is_negative { -total } else { total })
}

/// Formats nanoseconds as `Duration.String` does: `1h30m0s`, `1.5s`, `300ms`.
pub fn format(nanos: i64) -> String {
    let sign = if nanos < 0 { "-" } else { "" };
    let nanos = nanos.unsigned_abs();
    let decimal = |unit: u64, digits: usize| {
        let whole = nanos / unit;
        let part = nanos % unit;
        let text = format!("{whole}.{part:0digits$}");
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{sign}{nanos}ns"),
        1_000..1_000_000 => format!("{sign}{}µs", decimal(1_000, 3)),
        1_000_000..1_000_000_000 => format!("{sign}{}ms", decimal(1_000_000, 6)),
        _ => {
            let seconds = nanos / 1_000_000_000;
            let hours = seconds / 3600;
            let minutes = seconds / 60 % 60;
            let rest = Duration::from_nanos(nanos - (hours * 3600 + minutes * 60) * 1_000_000_000);
            let tail = format!("{}.{:09}", rest.as_secs(), rest.subsec_nanos());
            let tail = tail.trim_end_matches('0').trim_end_matches('.');
            match (hours, minutes) {
                (0, 0) => format!("{sign}{tail}s"),
                (0, _) => format!("{sign}{minutes}m{tail}s"),
                _ => format!("{sign}{hours}h{minutes}m{tail}s"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_and_formatted_as_in_go() {
        for (text, nanos, written) in [
            ("1h30m", 5_400_000_000_000, "1h30m0s"),
            ("1.5s", 1_500_000_000, "1.5s"),
            ("-2ms", -2_000_000, "-2ms"),
            ("100us", 100_000, "100µs"),
            ("0", 0, "0s"),
        ] {
            assert_eq!((parse(text), format(nanos)), (Some(nanos), written.to_owned()), "{text}");
        }
        assert_eq!(["", "1", "s", "1x", "1.2.3s", ".", "--1s", "2562048h"].map(parse), [None; 8]);
    }
}
