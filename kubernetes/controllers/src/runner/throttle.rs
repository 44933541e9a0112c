//! Batches the syncs of a key that changes constantly.
//!
//! When the 100 pods of a ReplicaSet become ready together, each event would cause a status update. A token bucket for
//! each key lets the first few through at once. Later syncs wait for a token, and then cover all events in between.

use std::{collections::HashMap, time::Duration};

use api_client::Key;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How many syncs of a key may write without a pause.
const BURST: u32 = 3;
/// After the burst, one sync of the key may write in each period. This is also the longest delay.
const PERIOD: Duration = Duration::from_millis(50);

/// When the bucket of each key is full again. A key without an entry has a full bucket.
#[derive(Default)]
pub struct Throttle(Mutex<HashMap<Key, Instant>>);

impl Throttle {
    /// Takes a token for a sync that wrote.
    pub fn take(&self, key: &Key) {
        let (mut full_at, now) = (self.0.lock(), Instant::now());
        // Dropping the full buckets before the map would grow keeps it as small as the set of busy keys.
        if full_at.len() == full_at.capacity() {
            full_at.retain(|_, at| *at > now);
        }
        let at = full_at.entry(key.clone()).or_insert(now);
        *at = now.max(*at) + PERIOD;
    }

    /// The time until the key has a token, if it has none.
    pub fn delay(&self, key: &Key) -> Option<Duration> {
        let until_full = self.0.lock().get(key)?.saturating_duration_since(Instant::now());
        until_full.checked_sub(PERIOD * (BURST - 1)).filter(|delay| !delay.is_zero())
    }
}
