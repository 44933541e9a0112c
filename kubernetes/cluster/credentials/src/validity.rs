//! From when to when certificates are valid, given a clock that may be wrong in either direction.
//!
//! The start of a validity period protects nothing, so it is as early as possible. A renewal never ends a period earlier.
//! Whatever the clock says at one start, what was valid before stays valid.

use time::{Duration, OffsetDateTime};

/// The lifetime of an authority that Rudder generates.
pub(crate) const LIFETIME: Duration = Duration::days(3650);
/// Verifiers reject earlier dates.
const EPOCH: OffsetDateTime = OffsetDateTime::UNIX_EPOCH;
/// 2026-01-01, after 1970. A clock before it is certainly wrong, as that of a board without a battery.
const EARLIEST_TRUE_TIME: Duration = Duration::days(20_454);
/// The clocks of other machines may be behind by this much.
const BACKDATE: Duration = Duration::days(1);

/// The first and the last moment at which a certificate is valid.
pub(crate) type Period = (OffsetDateTime, OffsetDateTime);

pub(crate) fn of_new_authority(now: OffsetDateTime) -> Period {
    (EPOCH, now.max(EPOCH + EARLIEST_TRUE_TIME) + LIFETIME)
}

/// The period to renew an authority with, if it is not valid yet or half of its lifetime has passed.
pub(crate) fn of_renewed_authority((from, until): Period, now: OffsetDateTime) -> Option<Period> {
    let (new_from, new_until) = of_new_authority(now);
    (now < from || until - now <= LIFETIME / 2).then_some((from.min(new_from), until.max(new_until)))
}

/// The period of a certificate that an authority issues. Without a `lifetime` it lasts as long as the authority.
pub(crate) fn of_issued((from, until): Period, lifetime: Option<Duration>, now: OffsetDateTime) -> Period {
    (from.min(now - BACKDATE).max(EPOCH), lifetime.map_or(until, |lifetime| until.min(now + lifetime)))
}

/// Whether a certificate is valid, and has at least half of the time left that a `new` one would have.
pub(crate) fn is_current((from, until): Period, new: Period, now: OffsetDateTime) -> bool {
    from <= now && (until - now) * 2 > new.1 - now
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn no_sequence_of_clocks_invalidates_an_authority_or_what_it_issued() {
        let year = Duration::days(365);
        for seed in 0..2000 {
            let mut rng = StdRng::seed_from_u64(seed);
            let truth = EPOCH + EARLIEST_TRUE_TIME + Duration::days(rng.random_range(0..3000));
            let contains = |(from, until): Period, moment| from <= moment && moment < until;
            let mut clock = || match rng.random_range(0..4) {
                0 => EPOCH + Duration::seconds(rng.random_range(0..100_000)),
                1 => truth,
                _ => truth + Duration::days(rng.random_range(-7000..7000)),
            };
            // Earlier releases began an authority's period a day before its creation.
            let mut authority =
                if seed % 2 == 0 { of_new_authority(clock()) } else { (truth - year, truth - year + LIFETIME) };
            for _ in 0..6 {
                let now = clock();
                let before = authority;
                authority = of_renewed_authority(authority, now).unwrap_or(authority);
                assert!(authority.0 <= before.0 && before.1 <= authority.1, "seed {seed}");
                assert_eq!(of_renewed_authority(authority, now), None, "seed {seed}");
                let lasting = of_issued(authority, None, now);
                let brief = of_issued(authority, Some(year), now);
                assert!(contains(lasting, now) && contains(lasting, truth), "seed {seed}");
                assert!(contains(brief, now) && brief.0 <= truth && brief.0 >= EPOCH, "seed {seed}");
                assert!(is_current(brief, brief, now), "seed {seed}");
                let is_kept = is_current(brief, of_issued(authority, Some(year), truth), truth);
                assert!(!is_kept || contains(brief, truth), "seed {seed}");
            }
        }
    }
}
