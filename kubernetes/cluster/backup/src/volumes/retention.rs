//! What is old enough to go. All times are the target's, in seconds: a node's clock and a snapshot's own time never
//! count. A jump of that clock ages nothing by more than a day.

pub const DAY: i64 = 86_400;

/// The indexes of the snapshots that no moment of the last `days` needs, given when each was stored.
///
/// Ages are counted back from the newest snapshot, so nothing expires while backups fail, and the time between two
/// snapshots counts as a day at most. A snapshot from the future stays, and ages no other.
pub fn expired(stored: &[i64], now: i64, days: u16) -> Vec<usize> {
    let mut past: Vec<(i64, usize)> = stored.iter().copied().zip(0..).filter(|(time, _)| *time <= now).collect();
    past.sort_unstable_by(|a, b| b.cmp(a));
    let mut age = 0;
    for pair in past.windows(2) {
        let (newer, older) = (pair[0].0, pair[1].0);
        age += newer.saturating_sub(older).min(DAY);
        if age >= i64::from(days) * DAY {
            return past.iter().filter(|(time, _)| *time < older).map(|(_, index)| *index).collect();
        }
    }
    Vec::new()
}

/// What to do with the repository of a volume that does not exist.
#[derive(Debug, PartialEq, Eq)]
pub enum Deleted {
    Wait,
    /// Record that the volume has been gone for this many days.
    Mark(u16),
    Remove,
}

/// `mark` is the recorded number of days and its time, and `newest` the time of the last snapshot. A snapshot after the
/// mark shows that the volume was back, or that another copy of the cluster has it.
pub fn deleted(mark: Option<(u16, i64)>, newest: Option<i64>, now: i64, days: u16) -> Deleted {
    match mark {
        None => Deleted::Mark(0),
        Some((_, marked)) if newest.is_some_and(|newest| marked < newest && newest <= now) => Deleted::Mark(0),
        Some((count, marked)) if marked > now + DAY => Deleted::Mark(count),
        Some((count, _)) if count >= days => Deleted::Remove,
        Some((count, marked)) if now - marked >= DAY => Deleted::Mark(count + 1),
        Some(_) => Deleted::Wait,
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    const HOUR: i64 = 3600;

    fn expire(stored: &mut Vec<i64>, now: i64, days: u16) {
        let mut old = expired(stored, now, days);
        old.sort_unstable();
        for index in old.into_iter().rev() {
            stored.remove(index);
        }
    }

    #[test]
    fn every_moment_of_the_retention_keeps_its_snapshot() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let (days, mut now) = (random.random_range(1..8), 0);
            let (mut all, mut kept) = (Vec::new(), Vec::new());
            for _ in 0..100 {
                now += [0, 1, HOUR, HOUR, 7 * HOUR, 3 * DAY, 40 * DAY][random.random_range(0..7)];
                if random.random_bool(0.8) {
                    all.push(now);
                    kept.insert(random.random_range(0..=kept.len()), now);
                }
                expire(&mut kept, now, days);
                let start = now - i64::from(days) * DAY;
                let first = all.iter().copied().filter(|time| *time <= start).max().unwrap_or(0);
                let needed = |times: &[i64]| times.iter().filter(|time| **time >= first).count();
                assert_eq!(needed(&kept), needed(&all), "seed {seed}");
            }
        }
    }

    #[test]
    fn a_wrong_clock_costs_a_day_at_most() {
        let hours = |hours: std::ops::RangeInclusive<i64>| hours.map(|hour| hour * HOUR).collect::<Vec<_>>();
        let mut stored = hours(0..=100);
        expire(&mut stored, 100 * HOUR, 3);
        assert_eq!(stored, hours(28..=100));
        expire(&mut stored, 999 * DAY, 3);
        assert_eq!(stored, hours(28..=100));
        stored.push(999 * DAY);
        expire(&mut stored, 999 * DAY, 3);
        assert_eq!(stored, [hours(52..=100), vec![999 * DAY]].concat());
        stored.extend(hours(101..=130));
        expire(&mut stored, 130 * HOUR, 3);
        assert_eq!(stored, [hours(58..=100), vec![999 * DAY], hours(101..=130)].concat());
    }

    #[test]
    fn a_deleted_volumes_repository_goes_after_as_many_days_as_were_counted() {
        for step in [HOUR, DAY, 999 * DAY] {
            let (mut mark, mut now) = (None, 0);
            let removed = (0..200).find(|_| {
                now += step;
                let plan = deleted(mark, Some(0), now, 3);
                if let Deleted::Mark(count) = plan {
                    mark = Some((count, now));
                }
                plan == Deleted::Remove
            });
            assert_eq!(removed, Some(3 * (DAY / step).max(1) + 1));
        }
        assert_eq!(deleted(Some((3, DAY)), Some(DAY + 1), 2 * DAY, 3), Deleted::Mark(0));
        assert_eq!(deleted(Some((2, 999 * DAY)), None, DAY, 3), Deleted::Mark(2));
    }
}
