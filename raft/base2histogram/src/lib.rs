//! The histograms that openraft counts with. `Cargo.toml` puts this crate in the place of the one of the same name, which
//! makes tables for sixteen precisions with the first histogram: 25 MB, of which one is used.

use std::{fmt, marker::PhantomData};

/// A power of two is divided into so many steps, as bits.
const STEP_BITS: u32 = 2;
const STEPS: usize = 1 << STEP_BITS;
const BUCKETS: usize = STEPS * (u64::BITS - STEP_BITS + 1) as usize;

/// Counts values, each to a quarter of its size or nearer.
#[derive(Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: [u64; BUCKETS],
    /// openraft names it, and has none.
    slots: PhantomData<T>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PercentileStats { samples, p50, p90, p99, .. } = self;
        write!(f, "{samples} samples, p50 {p50}, p90 {p90}, p99 {p99}")
    }
}

impl<T> Histogram<T> {
    pub fn new() -> Self {
        Histogram { counts: [0; BUCKETS], slots: PhantomData }
    }

    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    pub fn record_n(&mut self, value: u64, times: u64) {
        self.counts[bucket(value)] += times;
    }

    /// The least value of the bucket in which a share of all values ends; 0 where there is none.
    fn percentile(&self, samples: u64, share: f64) -> u64 {
        let wanted = (samples as f64 * share).ceil().max(1.0) as u64;
        let mut seen = 0;
        let mut buckets = self.counts.iter();
        let found = buckets.position(|count| {
            seen += count;
            seen >= wanted
        });
        found.map_or(0, least)
    }

    pub fn percentile_stats(&self) -> PercentileStats {
        let samples = self.counts.iter().sum();
        let [p0_1, p1, p5, p10, p50, p90, p99, p99_9] =
            [0.001, 0.01, 0.05, 0.1, 0.5, 0.9, 0.99, 0.999].map(|share| self.percentile(samples, share));
        PercentileStats { samples, p0_1, p1, p5, p10, p50, p90, p99, p99_9 }
    }
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> fmt::Debug for Histogram<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.percentile_stats().fmt(f)
    }
}

fn bucket(value: u64) -> usize {
    if value < STEPS as u64 {
        return value as usize;
    }
    let doublings = value.ilog2() - STEP_BITS;
    STEPS * doublings as usize + (value >> doublings) as usize
}

fn least(bucket: usize) -> u64 {
    if bucket < STEPS {
        return bucket as u64;
    }
    ((STEPS + bucket % STEPS) as u64) << (bucket / STEPS - 1)
}

/// Histograms that are drawn together, by openraft's feature `runtime-stats`, which Pintle does without.
#[derive(Debug, Default)]
pub struct AsciiChart(Vec<(String, Histogram)>);

impl AsciiChart {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn add(mut self, name: impl Into<String>, histogram: Histogram) -> Self {
        self.0.push((name.into(), histogram));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_value_is_in_the_bucket_that_begins_before_it() {
        let near = (0..u64::BITS).flat_map(|bit| [(1 << bit) - 1, 1 << bit, (1 << bit) + 1]);
        for value in near.chain([5, 100, 30_000, u64::MAX]) {
            let at = bucket(value);
            assert!(least(at) <= value && value - least(at) <= value / 4, "{value}: {at}");
            assert!(at + 1 == BUCKETS || value < least(at + 1), "{value}: {at}");
        }
    }

    #[test]
    fn percentiles_are_those_of_what_was_recorded() {
        let mut histogram = Histogram::<()>::new();
        assert_eq!(histogram.percentile_stats(), PercentileStats::default());
        histogram.record_n(3, 99);
        histogram.record(1000);
        let stats = histogram.percentile_stats();
        assert_eq!((stats.samples, stats.p0_1, stats.p50, stats.p99, stats.p99_9), (100, 3, 3, 3, 896));
    }
}
