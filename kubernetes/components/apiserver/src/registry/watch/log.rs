//! All events of a resource between two revisions.

use std::{collections::VecDeque, sync::Arc};

use tokio::time::Instant;

use super::{Event, Topic};

/// The number of events per read. A batch is extended to the end of a revision.
const BATCH: usize = 128;
/// A batch also ends at this size, because a watcher keeps it for as long as its client does not read.
const BATCH_BYTES: usize = 512 << 10;

/// The revision and topics are inline, so that a search for one topic does not touch the events of others.
#[derive(Debug)]
pub struct Entry {
    pub revision: i64,
    pub topics: [Topic; 5],
    pub received: Instant,
    pub event: Arc<Event>,
}

impl Entry {
    fn has(&self, topic: Topic) -> bool {
        matches!(topic, Topic::ALL | Topic::PROGRESS | Topic::UNPACED) || self.topics.contains(&topic)
    }
}

/// One response of the store: its events, and the revision up to which nothing else will follow.
pub struct Batch {
    pub entries: Vec<Entry>,
    pub revision: i64,
}

#[derive(Debug, Default)]
pub struct Log {
    entries: VecDeque<Entry>,
    /// The number of the oldest entries whose caches have been cleared.
    cleared: usize,
    bytes: usize,
    floor: i64,
    reached: i64,
}

impl Log {
    pub fn after(revision: i64) -> Log {
        Log { floor: revision, reached: revision, ..Log::default() }
    }

    /// The log has every event after this revision.
    pub fn floor(&self) -> i64 {
        self.floor
    }

    /// The log has every event up to this revision.
    pub fn reached(&self) -> i64 {
        self.reached
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn append(&mut self, batch: Batch) {
        self.bytes += batch.entries.iter().map(|entry| entry.event.bytes()).sum::<usize>();
        self.entries.extend(batch.entries);
        self.reached = self.reached.max(batch.revision);
    }

    /// Evicts the oldest events while the log is larger than `bytes_max` or they have expired.
    pub fn trim(&mut self, bytes_max: usize, is_expired: impl Fn(Instant) -> bool) {
        while let Some(first) = self.entries.front().filter(|it| self.bytes > bytes_max || is_expired(it.received)) {
            self.bytes -= first.event.bytes();
            self.floor = first.revision;
            self.entries.pop_front();
            self.cleared = self.cleared.saturating_sub(1);
        }
        if self.entries.is_empty() {
            self.entries.shrink_to_fit();
        }
    }

    /// Clears the [caches](Event::clear_caches) of old events, once for each.
    pub fn clear_caches(&mut self, is_old: impl Fn(Instant) -> bool) {
        while let Some(entry) = self.entries.get(self.cleared).filter(|entry| is_old(entry.received)) {
            entry.event.clear_caches();
            self.cleared += 1;
        }
    }

    /// The next events of `topic` after `revision`, which must not be below the floor. Advances `revision` past them.
    pub fn read(&self, topic: Topic, revision: &mut i64) -> Vec<Arc<Event>> {
        assert!(*revision >= self.floor, "events after revision {revision} have been evicted");
        let first = self.entries.partition_point(|entry| entry.revision <= *revision);
        let mut events = Vec::new();
        let mut bytes = 0;
        for entry in self.entries.range(first..).filter(|entry| entry.has(topic)) {
            // A reader resumes after a revision, so the events of one revision must stay together.
            if (events.len() >= BATCH || bytes >= BATCH_BYTES) && entry.revision > *revision {
                return events;
            }
            *revision = entry.revision;
            bytes += entry.event.bytes();
            events.push(entry.event.clone());
        }
        *revision = self.reached.max(*revision);
        events
    }
}
