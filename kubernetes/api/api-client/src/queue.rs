//! The work queue. One worker at a time handles a key, and one pass covers all additions before it.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    hash::Hash,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use crate::turns::Turns;

const BASE_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_secs(1000);
/// A delay may come from a user's object, and a longer one could overflow the clock.
const DELAY_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// The token bucket that limits the retries of all keys together.
const RETRY_BURST: u32 = 100;
const RETRY_EVERY: Duration = Duration::from_millis(100);
/// For how many keys an idle queue keeps memory.
const IDLE_CAPACITY_MAX: usize = 1024;

pub struct Queue<K> {
    state: Mutex<State<K>>,
    changed: Notify,
    max_backoff: Duration,
}

struct State<K> {
    ready: Turns<K>,
    /// Keys that are in `ready`, or go there when their worker is done.
    dirty: HashSet<K>,
    processing: HashSet<K>,
    delayed: BTreeSet<(Instant, K)>,
    due: HashMap<K, Instant>,
    failures: HashMap<K, u32>,
    /// When the bucket of retries is full again.
    bucket_full_at: Instant,
    closed: bool,
}

impl<K: Clone + Eq + Hash + Ord> Default for Queue<K> {
    fn default() -> Self {
        Self {
            state: Mutex::new(State {
                ready: Turns::new(|_| ""),
                dirty: HashSet::new(),
                processing: HashSet::new(),
                delayed: BTreeSet::new(),
                due: HashMap::new(),
                failures: HashMap::new(),
                bucket_full_at: Instant::now(),
                closed: false,
            }),
            changed: Notify::new(),
            max_backoff: MAX_BACKOFF,
        }
    }
}

impl<K: Clone + Eq + Hash + Ord> Queue<K> {
    /// A queue in which the backoff of one key grows to `max_backoff` instead of 1000 s.
    pub fn with_max_backoff(max_backoff: Duration) -> Self {
        Self { max_backoff, ..Self::default() }
    }

    /// Lets the groups of keys take turns, so that the backlog of one does not delay the others. The queue must be new.
    pub fn taking_turns(mut self, group_of: fn(&K) -> &str) -> Self {
        self.state.get_mut().ready = Turns::new(group_of);
        self
    }

    pub fn add(&self, key: K) {
        self.state.lock().enqueue(key);
        self.changed.notify_one();
    }

    /// The earliest time wins if the key waits already.
    pub fn add_after(&self, key: K, delay: Duration) {
        if delay.is_zero() {
            return self.add(key);
        }
        self.state.lock().at(key, Instant::now() + delay.min(DELAY_MAX));
        self.changed.notify_one();
    }

    /// Requeues a key after a failure, with exponential backoff until `forget`.
    pub fn retry(&self, key: K) {
        let mut state = self.state.lock();
        let failures = state.failures.entry(key.clone()).or_default();
        let own = host::backoff::delay(BASE_BACKOFF, self.max_backoff, *failures);
        *failures = (*failures + 1).min(31);
        let now = Instant::now();
        state.bucket_full_at = state.bucket_full_at.max(now) + RETRY_EVERY;
        let shared = state.bucket_full_at.duration_since(now).saturating_sub(RETRY_EVERY * RETRY_BURST);
        state.at(key, now + own.max(shared));
        drop(state);
        self.changed.notify_one();
    }

    pub fn forget(&self, key: &K) {
        self.state.lock().failures.remove(key);
    }

    /// How often the key failed since it was forgotten.
    pub fn failures(&self, key: &K) -> u32 {
        self.state.lock().failures.get(key).copied().unwrap_or(0)
    }

    /// The next key to work on, `None` once the queue is closed. [`Queue::done`] must follow.
    pub async fn next(&self) -> Option<K> {
        // After a start, thousands of keys need no write, and their syncs would never yield.
        tokio::task::consume_budget().await;
        loop {
            let due = {
                let mut state = self.state.lock();
                if state.closed {
                    // Wakes the next worker that waits.
                    self.changed.notify_one();
                    return None;
                }
                state.wake(Instant::now());
                if let Some(key) = state.ready.pop_front() {
                    state.dirty.remove(&key);
                    state.processing.insert(key.clone());
                    if !state.ready.is_empty() || !state.delayed.is_empty() {
                        self.changed.notify_one();
                    }
                    return Some(key);
                }
                state.shrink();
                state.delayed.first().map(|(due, _)| *due)
            };
            match due {
                Some(due) => {
                    tokio::select! {
                        () = self.changed.notified() => {}
                        () = tokio::time::sleep_until(due) => {}
                    }
                }
                None => self.changed.notified().await,
            }
        }
    }

    pub fn done(&self, key: &K) {
        let mut state = self.state.lock();
        state.processing.remove(key);
        if state.dirty.contains(key) {
            state.ready.push_back(key.clone());
            drop(state);
            self.changed.notify_one();
        }
    }

    pub fn close(&self) {
        self.state.lock().closed = true;
        self.changed.notify_one();
    }

    /// Keys that could be worked on now.
    pub fn len(&self) -> usize {
        self.state.lock().ready.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<K: Clone + Eq + Hash + Ord> State<K> {
    fn enqueue(&mut self, key: K) {
        if self.dirty.insert(key.clone()) && !self.processing.contains(&key) {
            self.ready.push_back(key);
        }
    }

    /// Frees what a burst of keys has left. It is called when no key is ready.
    fn shrink(&mut self) {
        if self.dirty.capacity() > IDLE_CAPACITY_MAX {
            self.dirty.shrink_to_fit();
        }
    }

    fn at(&mut self, key: K, due: Instant) {
        match self.due.get(&key) {
            Some(earlier) if *earlier <= due => return,
            Some(later) => {
                self.delayed.remove(&(*later, key.clone()));
            }
            None => {}
        }
        self.due.insert(key.clone(), due);
        self.delayed.insert((due, key));
    }

    fn wake(&mut self, now: Instant) {
        while self.delayed.first().is_some_and(|(due, _)| *due <= now) {
            let Some((_, key)) = self.delayed.pop_first() else { return };
            self.due.remove(&key);
            self.enqueue(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_worker_a_key() {
        let queue = Queue::default();
        queue.add("a");
        queue.add("a");
        queue.add("b");
        assert_eq!(queue.next().await, Some("a"));
        queue.add("a");
        assert_eq!(queue.next().await, Some("b"));
        assert!(queue.is_empty());
        queue.done(&"a");
        assert_eq!(queue.next().await, Some("a"));
        queue.close();
        assert_eq!(queue.next().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn later_and_later() {
        let queue = Queue::default();
        let start = Instant::now();
        queue.add_after("slow", Duration::from_secs(60));
        queue.add_after("slow", Duration::from_secs(30));
        queue.add_after("slow", Duration::from_secs(90));
        for wait in [5, 10, 20, 40] {
            let before = Instant::now();
            queue.retry("a");
            assert_eq!(queue.next().await, Some("a"));
            assert_eq!(before.elapsed(), Duration::from_millis(wait));
            queue.done(&"a");
        }
        assert_eq!(queue.failures(&"a"), 4);
        queue.forget(&"a");
        assert_eq!(queue.failures(&"a"), 0);
        assert_eq!(queue.next().await, Some("slow"));
        assert_eq!(start.elapsed(), Duration::from_secs(30));
    }

    #[tokio::test(start_paused = true)]
    async fn backoff_stops_growing_at_the_maximum() {
        for (queue, seconds) in [(Queue::with_max_backoff(Duration::from_secs(60)), 60), (Queue::default(), 1000)] {
            let mut last = Duration::ZERO;
            for _ in 0..40 {
                let before = Instant::now();
                queue.retry("a");
                queue.done(&queue.next().await.unwrap());
                last = before.elapsed();
            }
            assert_eq!(last, Duration::from_secs(seconds));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retries_of_many_keys_are_spread() {
        let queue = Queue::default();
        (0..200).for_each(|key| queue.retry(key));
        let start = Instant::now();
        for _ in 0..200 {
            let key = queue.next().await.unwrap();
            queue.done(&key);
        }
        assert_eq!(start.elapsed(), Duration::from_secs(10));
    }

    #[tokio::test(start_paused = true)]
    async fn an_endless_delay_is_shortened() {
        let queue = Queue::default();
        let start = Instant::now();
        queue.add_after("a", Duration::MAX);
        assert_eq!((queue.next().await, start.elapsed()), (Some("a"), DELAY_MAX));
    }
}
