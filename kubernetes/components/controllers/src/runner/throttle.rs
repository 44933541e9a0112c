//! Batches the syncs of a key that changes constantly.
//!
//! When the 100 pods of a ReplicaSet become ready together, each event would cause a sync that reads all 100 and a
//! status update. A token bucket for each key lets the first few through at once. Later syncs wait for a token, and
//! then cover all events in between. The wait grows with the number of objects that a sync reads, so a key takes a
//! bounded share of the CPU however large it is, and a burst of events costs time in proportion to its length.
//!
//! When thousands of small keys change together, their updates can outnumber the writes of the pods themselves. A
//! second bucket counts the updates of all keys. While it is empty, each key pauses after an update.

use std::{collections::HashMap, hash::Hash, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// How many syncs of a key may run without a pause.
const BURST: u32 = 3;
/// The period for each object that a sync reads. Reading it takes about a twentieth of this.
const PERIOD_PER_OBJECT: Duration = Duration::from_micros(20);
/// With this many objects the period for each is doubled: they no longer fit the processor's caches, and reading one
/// costs that much more.
const CACHED_OBJECTS: u32 = 40_000;
/// Shorter periods are not worth a timer.
const PERIOD_MIN: Duration = Duration::from_millis(10);
/// This is also the longest delay.
const PERIOD_MAX: Duration = Duration::from_secs(10);
/// The shortest period for syncs that update a summary.
const UPDATE_PERIOD: Duration = Duration::from_millis(50);
/// The bucket for the updates of all keys: 100 a second, after a burst of 100.
const SHARED_PERIOD: Duration = Duration::from_millis(10);
const SHARED_BURST: u32 = 100;
/// The longest pause of a key while that bucket is empty.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The period for syncs that read this many objects. It is counted and not timed, so that runs are repeatable.
pub fn period_for(objects: usize) -> Duration {
    let objects = objects.try_into().unwrap_or(u32::MAX);
    let period = PERIOD_PER_OBJECT.saturating_mul(objects);
    (period + period.saturating_mul(objects) / CACHED_OBJECTS).min(PERIOD_MAX)
}

#[derive(Default)]
pub struct Throttle<K> {
    /// A key without an entry has a full bucket.
    buckets: Mutex<HashMap<K, Bucket>>,
    shared_full_at: Mutex<Option<Instant>>,
}

struct Bucket {
    full_at: Instant,
    /// The longest period since the bucket was last full.
    period: Duration,
}

impl<K: Clone + Eq + Hash> Throttle<K> {
    /// Takes a token that is back after `period`.
    pub fn take(&self, key: &K, period: Duration) {
        if period < PERIOD_MIN {
            return;
        }
        let mut buckets = self.buckets.lock();
        let now = Instant::now();
        // Dropping the full buckets before the map would grow keeps it as small as the set of busy keys.
        if buckets.len() == buckets.capacity() {
            buckets.retain(|_, bucket| bucket.full_at > now);
        }
        let bucket = match buckets.get(key).filter(|bucket| bucket.full_at > now) {
            Some(last) => Bucket { full_at: last.full_at + period, period: period.max(last.period) },
            None => Bucket { full_at: now + period, period },
        };
        buckets.insert(key.clone(), bucket);
    }

    /// Like [`Throttle::take`], for a sync that updated a summary of many pods.
    pub fn take_for_update(&self, key: &K, period: Duration) {
        self.take(key, period.max(UPDATE_PERIOD));
        let mut shared = self.shared_full_at.lock();
        let now = Instant::now();
        let empty_from = now + SHARED_PERIOD * SHARED_BURST;
        let full_at = (shared.map_or(now, |at| at.max(now)) + SHARED_PERIOD).min(empty_from + PAUSE_MAX);
        *shared = Some(full_at);
        if let Some(bucket) = self.buckets.lock().get_mut(key) {
            bucket.full_at = bucket.full_at.max(now + full_at.saturating_duration_since(empty_from));
        }
    }

    /// The time until the key has a token, if it has none.
    pub fn delay(&self, key: &K) -> Option<Duration> {
        let buckets = self.buckets.lock();
        let bucket = buckets.get(key)?;
        let until_full = bucket.full_at.saturating_duration_since(Instant::now());
        until_full.checked_sub(bucket.period * (BURST - 1)).filter(|delay| !delay.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many objects the syncs of one key read while each of its objects changes, one in each millisecond.
    async fn objects_read(objects: usize) -> usize {
        let throttle = Throttle::default();
        let end = Instant::now() + Duration::from_millis(objects as u64);
        let mut read = 0;
        while Instant::now() < end {
            throttle.take(&(), period_for(objects));
            read += objects;
            tokio::time::sleep(throttle.delay(&()).unwrap_or(Duration::from_millis(1))).await;
        }
        read
    }

    #[tokio::test(start_paused = true)]
    async fn ten_times_the_objects_cost_at_most_eleven_times_the_work() {
        let small = objects_read(15_000).await;
        let large = objects_read(150_000).await;
        assert!(large <= 11 * small, "{small} {large}");
    }

    #[tokio::test(start_paused = true)]
    async fn keys_pause_after_an_update_only_while_many_are_updated() {
        let throttle = Throttle::default();
        let update = |key: u32| {
            throttle.take_for_update(&key, Duration::ZERO);
            throttle.delay(&key)
        };
        assert!((0..SHARED_BURST).all(|key| update(key).is_none()));
        let longest = (SHARED_BURST..1000).filter_map(update).max().unwrap();
        assert!(longest > PAUSE_MAX / 2 && longest <= PAUSE_MAX);
        assert_eq!(throttle.delay(&1000), None);
        tokio::time::sleep(PAUSE_MAX).await;
        assert_eq!(update(999), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_change_of_a_large_key_is_not_delayed() {
        let throttle = Throttle::default();
        for _ in 0..BURST {
            assert_eq!(throttle.delay(&()), None);
            throttle.take(&(), period_for(usize::MAX));
        }
        assert_eq!(throttle.delay(&()), Some(PERIOD_MAX));
    }
}
