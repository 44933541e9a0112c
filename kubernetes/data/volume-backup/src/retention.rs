//! What is old enough to go. All ages are the target's, in seconds: a node's clock and a snapshot's own time never
//! count. A jump of that clock ages nothing by more than a day.

use std::collections::HashSet;

pub const DAY: i64 = 86_400;

/// The indexes of the snapshots that no moment of the last `days` needs, newest first, given when each was stored.
///
/// Ages are counted back from the newest snapshot, so nothing expires while backups fail, and the time between two
/// snapshots counts as a day at most. A snapshot from the future stays, and ages no other.
fn expired(stored: &[i64], now: i64, days: u16) -> Vec<usize> {
    let mut past: Vec<(i64, usize)> = stored.iter().copied().zip(0..).filter(|(time, _)| *time <= now).collect();
    past.sort_unstable_by(|a, b| b.cmp(a));
    let mut age = 0;
    for pair in past.windows(2) {
        let newer = pair[0].0;
        let older = pair[1].0;
        age += newer.saturating_sub(older).min(DAY);
        if age >= i64::from(days) * DAY {
            return past.iter().filter(|(time, _)| *time < older).map(|(_, index)| *index).collect();
        }
    }
    Vec::new()
}

/// What decides whether a snapshot stays.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stored {
    pub stored: i64,
    /// By the node's clock. Unlike `stored` it is the same for the volumes of a set, which so keep the same moments.
    pub captured: i64,
    pub is_scheduled: bool,
    pub is_consistent: bool,
    pub is_of_set: bool,
}

/// The indexes of the snapshots that have [`expired`] or are thinned out. The newest consistent one always stays.
/// While the last copy `is_separate`, so does the newest consistent one of a set, which a partner may depend on.
///
/// After a day, the first scheduled one of every six hours stays, and after three days the first of each day. An
/// inconsistent snapshot displaces no consistent one, and a separate one none of a set.
pub fn unwanted(all: &[Stored], now: i64, days: u16, is_separate: bool) -> HashSet<usize> {
    let stored: Vec<i64> = all.iter().map(|one| one.stored).collect();
    let mut unwanted = HashSet::from_iter(expired(&stored, now, days));
    for (age, window) in [(1, DAY / 4), (3, DAY)] {
        let mut taken = HashSet::new();
        for index in expired(&stored, now, age).into_iter().rev() {
            let one = &all[index];
            let kind = (one.captured / window, one.is_consistent, one.is_of_set);
            if one.is_scheduled && !unwanted.contains(&index) && !taken.insert(kind) {
                unwanted.insert(index);
            }
        }
    }
    let consistent = (0..all.len()).filter(|index| all[*index].is_consistent);
    let of_set = consistent.clone().filter(|index| is_separate && all[*index].is_of_set);
    let kept = [consistent.max_by_key(|index| stored[*index]), of_set.max_by_key(|index| stored[*index])];
    unwanted.retain(|index| !kept.contains(&Some(*index)));
    unwanted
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
            let days = random.random_range(1..8);
            let mut now = 0;
            let mut all = Vec::new();
            let mut kept = Vec::new();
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
            let mut mark = None;
            let mut now = 0;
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

    /// The hours whose copies are left after twenty days with a daily expiry.
    fn hours_kept(change: impl Fn(i64, &mut Stored)) -> Vec<i64> {
        let mut kept = Vec::new();
        for hour in 0..=480 {
            let time = hour * HOUR;
            let mut new =
                Stored { stored: time, captured: time, is_scheduled: true, is_consistent: true, is_of_set: false };
            change(hour, &mut new);
            kept.push(new);
            if hour % 24 == 0 {
                let old = unwanted(&kept, new.stored, 7, false);
                kept = (0..kept.len()).filter(|index| !old.contains(index)).map(|index| kept[index]).collect();
            }
        }
        kept.iter().map(|one| one.captured / HOUR).collect()
    }

    #[test]
    fn scheduled_copies_are_thinned_with_age_and_the_last_consistent_one_stays() {
        let usual: Vec<i64> = (312..408).step_by(24).chain((408..456).step_by(6)).chain(456..=480).collect();
        assert_eq!(hours_kept(|_, _| {}), usual);
        assert_eq!(hours_kept(|_, one| one.stored += 2 * HOUR), usual, "a slow upload keeps the same moments");
        assert!(hours_kept(|hour, one| one.is_scheduled = hour != 333).contains(&333));
        assert!(hours_kept(|hour, one| one.is_consistent = hour != 336).contains(&337));
        assert_eq!(hours_kept(|hour, one| one.is_consistent = hour <= 5), [vec![5], usual].concat());
    }

    #[test]
    fn the_last_common_moment_stays_while_a_set_is_split() {
        let copy =
            |day: i64| Stored { stored: day * DAY, is_consistent: true, is_of_set: day < 2, ..Stored::default() };
        let all: Vec<Stored> = (0..=10).map(copy).collect();
        assert_eq!(unwanted(&all, 10 * DAY, 7, true), HashSet::from([0, 2]));
        assert_eq!(unwanted(&all, 10 * DAY, 7, false), HashSet::from([0, 1, 2]));
    }
}
