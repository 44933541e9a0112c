//! The changes that wait for one subscriber.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use api_types::{ApiObject, Str};
use foldhash::fast::RandomState;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Cached, Informer, store::Object};
use crate::Key;

/// Up to this many waiting changes, each is delivered. A merged change hides a state that was reverted since, which a
/// worker may have read from the cache.
const UNMERGED_MAX: usize = 1024;
/// How many more changes than cached objects may wait before short-lived objects are left out.
const BACKLOG_MAX: usize = 4096;

pub type NamespacedName = (Str, Str);

pub fn name_of(object: &dyn ApiObject) -> NamespacedName {
    (object.metadata().namespace.clone(), object.metadata().name.clone())
}

/// An object before and after a change. An update has both, and then they have the same uid.
#[derive(Debug)]
pub struct Delta<K: ?Sized> {
    pub old: Option<Arc<K>>,
    pub new: Option<Arc<K>>,
}

impl<K: ?Sized> Clone for Delta<K> {
    fn clone(&self) -> Self {
        Self { old: self.old.clone(), new: self.new.clone() }
    }
}

impl<K: ApiObject + ?Sized> Delta<K> {
    /// The new state, or the last state of a deleted object.
    pub fn object(&self) -> &Arc<K> {
        self.new.as_ref().or(self.old.as_ref()).expect("a delta has an old or a new state")
    }

    /// The old state and the new one, as far as they exist.
    pub fn states(&self) -> impl Iterator<Item = &K> {
        self.old.iter().chain(&self.new).map(|object| &**object)
    }

    pub fn key(&self) -> Key {
        Key::from_object(&**self.object())
    }
}

impl Delta<dyn ApiObject> {
    /// The typed form of a delta from the erased informer of `K`. Panics for any other kind.
    pub fn downcast<K: Cached + ?Sized>(self) -> Delta<K> {
        Delta { old: self.old.map(K::downcast), new: self.new.map(K::downcast) }
    }
}

/// The changes of an informer, for one subscriber. It keeps the informer running.
///
/// The queue is bounded by the size of the cache, and a slow subscriber never delays the others. A subscriber that is far
/// behind sees what it would see after a relist: the changes of one object merge into one, from the first old to the last
/// new state, and later objects that were created and deleted in the meantime are left out.
pub struct Subscription<K: ?Sized> {
    /// The objects that were cached at the start and are not delivered yet. They take far less memory here than queued.
    cached: std::vec::IntoIter<Object>,
    queue: Arc<DeltaQueue>,
    _informer: Informer<K>,
}

impl<K: Cached + ?Sized> Subscription<K> {
    pub(super) fn new(informer: Informer<K>, cached: Vec<Object>, queue: Arc<DeltaQueue>) -> Self {
        Self { cached: cached.into_iter(), queue, _informer: informer }
    }

    /// Waits for the next change. Cancelling the wait loses nothing.
    pub async fn recv(&mut self) -> Delta<K> {
        // A long backlog must not keep the runtime's other tasks from running.
        tokio::task::consume_budget().await;
        loop {
            if let Some(delta) = self.try_recv() {
                return delta;
            }
            self.queue.filled.notified().await;
        }
    }

    pub fn try_recv(&mut self) -> Option<Delta<K>> {
        if let Some(object) = self.cached.next() {
            return Some(Delta { old: None, new: Some(K::downcast(object)) });
        }
        // This frees the emptied list.
        self.cached = Default::default();
        self.queue.pop().map(Delta::downcast)
    }
}

#[derive(Default)]
pub struct DeltaQueue {
    pending: Mutex<Pending>,
    filled: Notify,
}

#[derive(Default)]
struct Pending {
    /// By sequence number.
    deltas: BTreeMap<u64, Delta<dyn ApiObject>>,
    next: u64,
    /// The sequence number of each object's last waiting addition or update. It is kept only during a backlog.
    mergeable: HashMap<NamespacedName, u64, RandomState>,
}

impl DeltaQueue {
    /// `cached` is the number of objects in the informer.
    pub fn push(&self, delta: Delta<dyn ApiObject>, cached: usize) {
        let pending = &mut *self.pending.lock();
        let needs_merge = pending.deltas.len() >= UNMERGED_MAX || !pending.mergeable.is_empty();
        let Some(delta) = (if needs_merge { pending.merge(delta, cached) } else { Some(delta) }) else { return };
        pending.deltas.insert(pending.next, delta);
        pending.next += 1;
        self.filled.notify_one();
    }

    fn pop(&self) -> Option<Delta<dyn ApiObject>> {
        let pending = &mut *self.pending.lock();
        let Some((sequence, delta)) = pending.deltas.pop_first() else {
            pending.mergeable.shrink_to(64);
            return None;
        };
        if !pending.mergeable.is_empty() {
            let name = name_of(&**delta.object());
            if pending.mergeable.get(&name) == Some(&sequence) {
                pending.mergeable.remove(&name);
            }
        }
        Some(delta)
    }
}

impl Pending {
    /// Merges the change with a waiting one, or returns it to be queued next.
    fn merge(&mut self, delta: Delta<dyn ApiObject>, cached: usize) -> Option<Delta<dyn ApiObject>> {
        let name = name_of(&**delta.object());
        if delta.new.is_some() {
            let sequence = self.mergeable.entry(name).or_insert(self.next);
            if self.deltas.len() >= UNMERGED_MAX
                && let Some(waiting) = self.deltas.get_mut(sequence)
            {
                waiting.new = delta.new;
                return None;
            }
            *sequence = self.next;
        } else if let Some(sequence) = self.mergeable.remove(&name)
            && self.deltas.len() > cached + BACKLOG_MAX
            && self.deltas[&sequence].old.is_none()
        {
            self.deltas.remove(&sequence);
            return None;
        }
        Some(delta)
    }
}

#[cfg(test)]
mod tests {
    use api_types::{core::Pod, meta::ObjectMeta};

    use super::*;

    fn pod(name: &str, version: &str) -> Option<Arc<dyn ApiObject>> {
        let metadata = ObjectMeta { resource_version: version.into(), ..ObjectMeta::named("a", name) };
        Some(Arc::new(Pod { metadata, ..Pod::default() }))
    }

    fn drain(queue: &DeltaQueue) -> Vec<String> {
        let version = |state: &Option<Arc<dyn ApiObject>>| {
            state.as_ref().map_or(String::new(), |state| state.resource_version().to_owned())
        };
        let deltas = std::iter::from_fn(|| queue.pop());
        deltas.map(|delta| format!("{} {}>{}", delta.key(), version(&delta.old), version(&delta.new))).collect()
    }

    #[test]
    fn updates_merge_only_in_a_backlog_and_not_across_a_deletion() {
        let after_backlog = |backlog: usize| {
            let queue = DeltaQueue::default();
            (0..backlog)
                .for_each(|number| queue.push(Delta { old: None, new: pod(&number.to_string(), "1") }, backlog));
            let changes =
                [("x", "1", "2"), ("y", "", "3"), ("x", "2", "4"), ("x", "5", ""), ("x", "", "6"), ("x", "6", "7")];
            for (name, old, new) in changes {
                let state = |version: &str| pod(name, version).filter(|_| !version.is_empty());
                queue.push(Delta { old: state(old), new: state(new) }, backlog);
            }
            drain(&queue).split_off(backlog)
        };
        assert_eq!(after_backlog(0), ["a/x 1>2", "a/y >3", "a/x 2>4", "a/x 5>", "a/x >6", "a/x 6>7"]);
        assert_eq!(after_backlog(UNMERGED_MAX), ["a/x 1>4", "a/y >3", "a/x 5>", "a/x >7"]);
    }

    #[test]
    fn the_queue_of_a_stalled_subscriber_is_bounded() {
        let queue = DeltaQueue::default();
        queue.push(Delta { old: pod("known", "1"), new: pod("known", "2") }, 1);
        for name in (0..3 * BACKLOG_MAX).map(|number| number.to_string()) {
            queue.push(Delta { old: None, new: pod(&name, "1") }, 2);
            queue.push(Delta { old: pod(&name, "2"), new: None }, 1);
        }
        queue.push(Delta { old: pod("known", "3"), new: None }, 0);
        let received = drain(&queue);
        assert!(received.len() <= BACKLOG_MAX + 4);
        assert_eq!(received[..3], ["a/known 1>2", "a/0 >1", "a/0 2>"]);
        assert_eq!(received.last().unwrap(), "a/known 3>");
    }
}
