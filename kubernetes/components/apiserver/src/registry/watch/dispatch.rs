//! A hub's buffer of recent events, and the index that finds the readers to wake for each.

use std::{
    collections::BTreeMap,
    sync::Arc,
    task::{Poll, Waker},
};

use super::{
    Event, Topic,
    log::{Batch, Log},
};

/// So few readers can resume from the store's history at little cost.
const FEW_READERS: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReaderId {
    pub topic: Topic,
    number: u64,
}

#[derive(Debug)]
struct Reader {
    /// The reader has nothing to read up to this revision, but may have after it. `None` if it has read everything.
    unread_after: Option<i64>,
    waker: Option<Waker>,
}

impl Reader {
    fn notify(&mut self, after: i64, wakers: &mut Vec<Waker>) {
        self.unread_after.get_or_insert(after);
        wakers.extend(self.waker.take());
    }
}

/// The reader's next events may have been evicted. It must read the history up to this floor.
#[derive(Debug)]
pub struct Behind(pub i64);

/// The waiting readers that a batch is for.
#[derive(Debug, Default)]
pub struct Wakers {
    /// Of the readers of [`Topic::ALL`].
    pub of_all: Vec<Waker>,
    /// The number of those readers, also of the busy ones.
    pub readers_of_all: usize,
    pub of_others: Vec<Waker>,
}

/// Methods return the wakers, so that the caller can wake them after it has released its lock.
#[derive(Debug, Default)]
pub struct Dispatcher {
    pub log: Log,
    readers: BTreeMap<ReaderId, Reader>,
    last_number: u64,
}

impl Dispatcher {
    pub fn add(&mut self, topic: Topic) -> ReaderId {
        self.last_number += 1;
        let id = ReaderId { topic, number: self.last_number };
        self.readers.insert(id, Reader { unread_after: Some(0), waker: None });
        id
    }

    pub fn remove(&mut self, id: ReaderId) {
        self.readers.remove(&id);
    }

    /// The number of readers that may need history. Among many readers, others often resume at the same revision soon.
    pub fn readers_of_history(&self) -> usize {
        if self.readers.len() > FEW_READERS {
            return self.readers.len();
        }
        self.readers.values().filter(|reader| reader.unread_after.is_some()).count()
    }

    /// Whether there are few readers and all of them have read everything.
    pub fn is_read_by_few(&self) -> bool {
        self.readers.len() <= FEW_READERS && self.readers.values().all(|reader| reader.unread_after.is_none())
    }

    #[must_use]
    pub fn append(&mut self, batch: Batch) -> Wakers {
        let before = self.log.reached();
        let mut wakers = Wakers::default();
        if batch.revision > before {
            self.notify(Topic::PROGRESS, before, &mut wakers.of_others);
        }
        if let Some(first) = batch.entries.first() {
            wakers.readers_of_all = self.notify(Topic::ALL, first.revision - 1, &mut wakers.of_all);
            self.notify(Topic::UNPACED, first.revision - 1, &mut wakers.of_others);
        }
        // Each topic is notified once, with its first event.
        let mut topics: Vec<(Topic, i64)> =
            batch.entries.iter().flat_map(|entry| entry.topics.map(|topic| (topic, entry.revision))).collect();
        topics.sort_unstable();
        topics.dedup_by_key(|(topic, _)| *topic);
        for (topic, revision) in topics.into_iter().filter(|(topic, _)| *topic != Topic::ALL) {
            self.notify(topic, revision - 1, &mut wakers.of_others);
        }
        self.log.append(batch);
        wakers
    }

    /// Returns the number of the topic's readers.
    fn notify(&mut self, topic: Topic, after: i64, wakers: &mut Vec<Waker>) -> usize {
        let readers = self.readers.range_mut(ReaderId { topic, number: 0 }..);
        let mut count = 0;
        for (_, reader) in readers.take_while(|(id, _)| id.topic == topic) {
            reader.notify(after, wakers);
            count += 1;
        }
        count
    }

    /// Continues after `revision` with an empty buffer. Any reader may have missed events before it.
    #[must_use]
    pub fn restart(&mut self, revision: i64) -> Vec<Waker> {
        let before = self.log.reached();
        let mut wakers = Vec::new();
        self.readers.values_mut().for_each(|reader| reader.notify(before, &mut wakers));
        self.log = Log::after(revision);
        wakers
    }

    /// Advances a reader's `revision` as far as is possible without skipping an event of its topic.
    pub fn advance(&self, id: ReaderId, revision: &mut i64) {
        *revision = self.readers[&id].unread_after.unwrap_or(self.log.reached()).max(*revision);
    }

    /// A reader's next events, which may be none. Advances `revision` past them.
    pub fn poll(&mut self, id: ReaderId, revision: &mut i64, waker: &Waker) -> Poll<Result<Vec<Arc<Event>>, Behind>> {
        self.advance(id, revision);
        let reader = self.readers.get_mut(&id).expect("a reader is removed only when it is dropped");
        if reader.unread_after.is_none() {
            reader.waker = Some(waker.clone());
            return Poll::Pending;
        }
        if *revision < self.log.floor() {
            return Poll::Ready(Err(Behind(self.log.floor())));
        }
        let events = self.log.read(id.topic, revision);
        if *revision >= self.log.reached() {
            reader.unread_after = None;
        }
        Poll::Ready(Ok(events))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_readers_that_have_read_everything_need_no_history() {
        let mut dispatcher = Dispatcher::default();
        let ids: Vec<ReaderId> = (0..FEW_READERS).map(|_| dispatcher.add(Topic::ALL)).collect();
        for id in &ids[1..] {
            assert!(dispatcher.poll(*id, &mut 0, Waker::noop()).is_ready());
        }
        assert_eq!(dispatcher.readers_of_history(), 1);
        dispatcher.add(Topic::ALL);
        assert_eq!(dispatcher.readers_of_history(), FEW_READERS + 1);
    }
}
