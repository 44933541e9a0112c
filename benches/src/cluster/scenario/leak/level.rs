//! When a quantity is level: the last fifth of the lives must come back to a value that the second fifth has had.
//!
//! The scatter of the samples is the only yardstick. If both fifths scatter alike and independently, all of the last
//! lie above all of the second in 1 of 12,870 runs. The lives double between the two, so a table that doubles its size
//! when it is full cannot leak unseen between two of its steps.

use crate::report::Spread;

/// The samples in each of the two fifths.
pub const SAMPLES: u32 = 8;
/// With fewer, two samples would follow the same life.
pub const LIVES_MIN: u32 = 5 * (SAMPLES - 1);

/// After how many lives the samples are taken: evenly over the second fifth and over the last, with their ends.
pub fn checkpoints(lives: u32) -> impl Iterator<Item = usize> {
    let steps = SAMPLES as usize - 1;
    let fifth = move |start: usize| (0..=steps).map(move |step| lives as usize * (start * steps + step) / (5 * steps));
    fifth(1).chain(fifth(4))
}

pub struct Trend {
    pub second: Spread,
    pub last: Spread,
    /// The lives from a sample of the second fifth to the same sample of the last.
    distance: f64,
}

impl Trend {
    /// `samples` has a value for each of the [`checkpoints`].
    pub fn of(samples: &[f64], lives: u32) -> Trend {
        let (second, last) = samples.split_at(SAMPLES as usize);
        let spread = |fifth: &[f64]| Spread::of(fifth.iter().copied()).expect("each fifth has samples");
        Trend { second: spread(second), last: spread(last), distance: f64::from(lives) * 3.0 / 5.0 }
    }

    pub fn is_level(&self) -> bool {
        self.last.min <= self.second.max
    }

    /// The growth for each life, between the medians.
    pub fn growth(&self) -> f64 {
        (self.last.median - self.second.median) / self.distance
    }

    /// The most growth for each life that the samples allow. A level quantity shows no more than that its leak is less.
    pub fn growth_bound(&self) -> f64 {
        (self.last.max - self.second.min) / self.distance
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIVES: u32 = 200_000;

    fn trend(value: impl Fn(f64) -> f64) -> Trend {
        Trend::of(&checkpoints(LIVES).map(|lives| value(lives as f64)).collect::<Vec<_>>(), LIVES)
    }

    /// Up to 1 MB, like a buffer that fills and is flushed.
    fn sawtooth(lives: f64) -> f64 {
        lives * 77.0 % 1e6
    }

    #[test]
    fn samples_span_the_second_fifth_and_the_last() {
        let all: Vec<usize> = checkpoints(LIVES).collect();
        assert_eq!([all[0], all[7], all[8], all[15], all.len()], [40_000, 80_000, 160_000, 200_000, 16]);
        assert!(checkpoints(LIVES_MIN).is_sorted_by(|earlier, later| earlier < later));
    }

    #[test]
    fn what_is_bounded_is_level() {
        assert!(trend(|_| 43.0).is_level());
        assert!(trend(sawtooth).is_level());
        assert!(trend(|lives| lives.min(40_000.0)).is_level(), "a cache that is full after the first fifth");
        assert!(trend(|lives| -lives).is_level());
    }

    #[test]
    fn a_leak_is_not_level_however_small() {
        assert!(!trend(|lives| 43.0 + (lives / 100_000.0).floor()).is_level(), "two descriptors in all");
        assert!(!trend(|lives| 1e9 + lives).is_level(), "a byte for each life");
        assert!(!trend(|lives| sawtooth(lives) + 16.0 * lives).is_level());
        for entries in [1.0, 1.3, 1.7] {
            assert!(!trend(|lives| (lives * entries).log2().ceil().exp2()).is_level(), "a table that doubles");
        }
    }

    #[test]
    fn a_leak_that_the_scatter_hides_is_within_the_bound() {
        let hidden = trend(|lives| sawtooth(lives) + 2.0 * lives);
        assert!(hidden.is_level() && hidden.growth_bound() >= 2.0);
        assert_eq!(trend(|lives| 8.0 * lives).growth().round(), 8.0);
    }
}
