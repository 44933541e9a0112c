//! The weekly window of `--reboot-window`.

use std::str::FromStr;

use anyhow::{Context as _, ensure};
use jiff::{
    Timestamp,
    civil::{Date, Time, Weekday},
    tz::TimeZone,
};

const EXPECTED: &str = "expected days, hours and perhaps a time zone, as in \"Sat,Sun 03:00-05:00 Europe/Berlin\"";
const DAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// It opens on each of its days, and closes on the next day if it ends before it starts.
#[derive(Clone, Debug)]
pub struct Window {
    days: Vec<Weekday>,
    start: Time,
    end: Time,
    zone: TimeZone,
}

impl FromStr for Window {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (days, rest) = text.split_at(text.find(|it: char| it.is_ascii_digit()).context(EXPECTED)?);
        let days = days.split([',', ' ']).filter(|day| !day.is_empty()).map(day).collect::<anyhow::Result<Vec<_>>>()?;
        let (hours, zone) =
            rest.trim().split_once(' ').map_or((rest.trim(), None), |(hours, zone)| (hours, Some(zone)));
        let (start, end) = hours.split_once('-').filter(|_| !days.is_empty()).context(EXPECTED)?;
        let time =
            |text: &str| Time::strptime("%H:%M", text).ok().with_context(|| format!("{text:?} is no time of day"));
        let start = time(start)?;
        let end = time(end)?;
        ensure!(start != end, "the window ends when it starts");
        let zone = zone.map_or_else(|| Ok(TimeZone::system()), |zone| TimeZone::get(zone.trim()))?;
        Ok(Self { days, start, end, zone })
    }
}

fn day(text: &str) -> anyhow::Result<Weekday> {
    let lower = text.to_ascii_lowercase();
    let found = (0..).zip(DAYS).find(|(_, name)| lower.len() >= 2 && name.starts_with(&lower));
    let (offset, _) = found.with_context(|| format!("{text:?} is no day of the week, such as Sun"))?;
    Ok(Weekday::from_monday_zero_offset(offset)?)
}

impl Window {
    /// When the window closes, if it is open. Both are in seconds since the epoch.
    pub fn end_after(&self, now: i64) -> Option<i64> {
        let today = self.zone.to_datetime(Timestamp::from_second(now).ok()?).date();
        let at = |date: Date, time| Some(self.zone.to_timestamp(date.to_datetime(time)).ok()?.as_second());
        let end_of = |date: Date| {
            let end = at(if self.end < self.start { date.tomorrow().ok()? } else { date }, self.end)?;
            (self.days.contains(&date.weekday()) && (at(date, self.start)?..end).contains(&now)).then_some(end)
        };
        end_of(today).or_else(|| end_of(today.yesterday().ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(window: &str, now: &str) -> Option<String> {
        let end = window.parse::<Window>().unwrap().end_after(now.parse::<Timestamp>().unwrap().as_second());
        end.map(|end| Timestamp::from_second(end).unwrap().to_string())
    }

    #[test]
    fn a_window_follows_its_zone_past_midnight_and_through_a_change_of_the_clocks() {
        let window = "fri, Saturday 23:00-4:00 Europe/Berlin";
        assert_eq!(end(window, "2027-01-08T21:59:59Z"), None);
        assert_eq!(end(window, "2027-01-08T22:00:00Z").unwrap(), "2027-01-09T03:00:00Z");
        assert_eq!(end(window, "2027-01-10T02:59:59Z").unwrap(), "2027-01-10T03:00:00Z");
        assert_eq!(end(window, "2027-01-10T03:00:00Z"), None);
        assert_eq!(end(window, "2027-01-10T22:30:00Z"), None);
        assert_eq!(end(window, "2027-03-27T23:00:00Z").unwrap(), "2027-03-28T02:00:00Z");
    }

    #[test]
    fn a_mistake_is_named() {
        let mistakes = [
            ("Sun", "expected days"),
            ("03:00-05:00", "expected days"),
            ("Son 03:00-05:00", "\"Son\" is no day"),
            ("Sun 03:00-25:00", "\"25:00\" is no time"),
            ("Sun 03:00-03:00", "ends when it starts"),
            ("Sun 03:00-05:00 Mars/Olympus", "Mars/Olympus"),
        ];
        for (text, named) in mistakes {
            let error = text.parse::<Window>().unwrap_err().to_string();
            assert!(error.contains(named), "{text}: {error}");
        }
    }
}
