//! A moment of the cluster's past, as users write it.

use std::time::Duration;

use offline::backup::{Time, catalog::Goal};

const FORMS: &str = "as in '10 minutes ago', '1h30m ago', 2026-11-21T18:00:00Z (with a time zone), or a revision";

pub fn parse(text: &str) -> Result<Goal, &'static str> {
    parse_at(text.trim(), Time::now()).ok_or(FORMS)
}

fn parse_at(text: &str, now: Time) -> Option<Goal> {
    if let Ok(revision) = text.parse() {
        return (revision > 0).then_some(Goal::Revision(revision));
    }
    if let Ok(time) = text.replacen(' ', "T", 1).parse() {
        return Some(Goal::Time(time));
    }
    let text = text.to_ascii_lowercase();
    if ["newest", "now"].contains(&text.as_str()) {
        return Some(Goal::Newest);
    }
    let age = i64::try_from(age(text.strip_suffix("ago")?)?.as_millis()).ok()?;
    Some(Goal::Time(Time { unix_ms: now.unix_ms.checked_sub(age)? }))
}

/// Reads one or more amounts with units, such as `1 hour 30 minutes` or `2d`.
fn age(text: &str) -> Option<Duration> {
    let mut rest = text.trim();
    let mut seconds = 0.0;
    loop {
        let (amount, after) = match rest.split_once(' ') {
            Some(("a" | "an", after)) => ("1", after),
            _ => rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.')?),
        };
        let after = after.trim_start();
        let (unit, after) = after.split_at(after.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(after.len()));
        let unit = match unit {
            "s" | "sec" | "secs" | "second" | "seconds" => 1,
            "m" | "min" | "mins" | "minute" | "minutes" => 60,
            "h" | "hour" | "hours" => 3600,
            "d" | "day" | "days" => 86_400,
            "w" | "week" | "weeks" => 604_800,
            _ => return None,
        };
        seconds += amount.parse::<f64>().ok()? * f64::from(unit);
        rest = after.trim_start();
        if rest.is_empty() {
            return Duration::try_from_secs_f64(seconds).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_times_and_revisions_are_read() {
        let now: Time = "2026-11-21T18:00:00Z".parse().unwrap();
        let cases = [
            ("10 minutes ago", "2026-11-21T17:50:00Z"),
            ("1h30m ago", "2026-11-21T16:30:00Z"),
            ("1.5 Hours ago", "2026-11-21T16:30:00Z"),
            ("an hour 5 s ago", "2026-11-21T16:59:55Z"),
            ("2 days ago", "2026-11-19T18:00:00Z"),
            ("2026-11-21 13:00:00+01:00", "2026-11-21T12:00:00Z"),
        ];
        for (text, time) in cases {
            assert_eq!(parse_at(text, now), Some(Goal::Time(time.parse().unwrap())), "{text}");
        }
        assert_eq!(parse_at("4711", now), Some(Goal::Revision(4711)));
        let huge = format!("{} days ago", "9".repeat(30));
        for bad in ["", "ago", "0", "-5", "10 minutes", "10 ago", "-1h ago", "2026-11-21T18:00:00", "1 é ago", &huge] {
            assert_eq!(parse_at(bad, now), None, "{bad}");
        }
    }
}
