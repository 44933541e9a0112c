//! The age of a member's full backups, measured so that a wrong clock cannot make them old.
//!
//! A member takes a full backup every interval. So the step from one to the next counts for one interval at most,
//! forwards or backwards, and a clock that jumps and returns adds nothing. The full backups after gaps count only for
//! the time between them.

use std::{path::Path, time::Duration};

use super::{
    BackupError, Time,
    archive::{CHAIN_MANIFEST, bases, chains, reason},
    base::MANIFEST,
    manifest::{BaseManifest, ChainManifest, read_json},
};

/// How many full backups stay for their age beyond the configured number. It bounds a directory without a size limit.
const EXTRA_MAX: usize = 100;

/// When the readable full backups of a member were taken, in the order in which they were.
pub fn base_times(member_dir: &Path) -> Result<Vec<Time>, BackupError> {
    let mut times = Vec::new();
    for (_, chain) in chains(member_dir)? {
        for (_, base) in bases(&chain)? {
            times.extend(read_json::<BaseManifest>(&base.join(MANIFEST)).ok().flatten().map(|base| base.time));
        }
    }
    Ok(times)
}

/// How many of the newest full backups it takes to reach `intervals` back. None if all of them do not.
pub fn reaching_back(times: &[Time], intervals: usize, interval: Duration) -> Option<usize> {
    let interval = interval.as_millis() as i128;
    // Half an interval is left for the difference between the timer and the clock.
    let mut left = intervals as i128 * interval - interval / 2;
    let mut steps = times.windows(2).rev().map(|pair| i128::from(pair[1].unix_ms) - i128::from(pair[0].unix_ms));
    let mut count = 1;
    while left > 0 {
        left -= steps.next()?.clamp(-interval, interval);
        count += 1;
    }
    Some(count)
}

/// How many full backups stay so that they reach as far back as `keep` regular ones. Those of empty data directories
/// never take another's place.
pub fn to_keep(member_dir: &Path, keep: usize, interval: Option<Duration>) -> Result<usize, BackupError> {
    let began_empty = |chain: &Path| {
        let manifest = read_json::<ChainManifest>(&chain.join(CHAIN_MANIFEST));
        manifest.is_ok_and(|manifest| manifest.is_some_and(|manifest| manifest.reason == reason::EMPTY))
    };
    let empty = chains(member_dir)?.iter().skip(1).filter(|(_, chain)| began_empty(chain)).count();
    let times = base_times(member_dir)?;
    let by_age =
        interval.map(|interval| reaching_back(&times, keep.saturating_sub(1), interval).unwrap_or(times.len()));
    Ok(by_age.unwrap_or(0).clamp(keep, keep.saturating_add(EXTRA_MAX)).saturating_add(empty))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DAY: i64 = 86_400_000;

    proptest! {
        /// Each day has its regular full backup, and maybe others: after gaps, or from a start with a wrong clock.
        #[test]
        fn gaps_and_wrong_clocks_do_not_shorten_the_retention(
            days in prop::collection::vec(prop::collection::vec(prop_oneof![Just(0), -20_000..20_000i64], 0..4), 9..20),
        ) {
            let mut real = Vec::new();
            let mut dated = Vec::new();
            for (day, errors) in (0..).zip(days) {
                // A corrected clock begins a chain, with a full backup.
                let errors = [0].into_iter().chain(errors.into_iter().flat_map(|error| [error, 0]));
                for (second, error) in (0..).zip(errors) {
                    real.push(day * DAY + second * 1000);
                    dated.push(Time { unix_ms: day * DAY + second * 1000 + error * DAY });
                }
            }
            for end in 1..=real.len() {
                let Some(count) = reaching_back(&dated[..end], 7, Duration::from_millis(DAY as u64)) else {
                    prop_assert!(real[end - 1] < 8 * DAY + DAY / 2, "old backups go");
                    continue;
                };
                // One day may be lost to a wrong clock now, and one to a wrong date on the oldest backup.
                let days = (real[end - 1] - real[end - count] + DAY / 2) / DAY;
                let is_right = |at: usize| dated[at].unix_ms == real[at];
                prop_assert!(days >= 5 + i64::from(is_right(end - 1)) + i64::from(is_right(end - count)));
            }
        }
    }
}
