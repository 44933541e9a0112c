use std::time::Duration;

/// Parses a duration in Go's syntax: `1h15m30.5s`, `300ms`, `0`. Returns `None` if it is malformed or negative.
pub fn duration(text: &str) -> Option<Duration> {
    let nanos = u128::try_from(go_duration::parse_wide(text)?).ok()?;
    Some(Duration::new((nanos / 1_000_000_000).try_into().ok()?, (nanos % 1_000_000_000).try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_use_go_syntax_and_are_not_negative() {
        let cases = [
            ("1h15m30.5s", Some(4530.5)),
            ("300ms", Some(0.3)),
            ("9999999h", Some(35_999_996_400.0)),
            ("0", Some(0.0)),
            ("0s", Some(0.0)),
            ("", None),
            ("10", None),
            ("-1s", None),
            ("1d", None),
            ("s", None),
        ];
        for (text, seconds) in cases {
            assert_eq!(duration(text).map(|found| found.as_secs_f64()), seconds, "{text:?}");
        }
    }
}
