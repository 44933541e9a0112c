//! Limits the memory that a flow's watches hold for clients that have not read it yet.
//!
//! The pool owns that memory, because a response body is not polled while its client does not read. Nobody waits for
//! room: a flow that is over its limit loses its oldest backlogs, so a client that reads makes progress.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

use super::{FlowId, Pool};

const BYTES_PER_FLOW: usize = 64 << 20;

/// The address and size of an allocation. One that several backlogs of a flow share is counted once.
type Block = (usize, usize);

#[derive(Default)]
pub(super) struct Backlogs(Mutex<State>);

#[derive(Default)]
struct State {
    flows: HashMap<FlowId, Account>,
    last_number: u64,
}

#[derive(Default)]
struct Account {
    /// The oldest comes first.
    entries: BTreeMap<u64, Entry>,
    references: HashMap<Block, usize>,
    bytes: usize,
}

struct Entry {
    _value: Arc<dyn Send + Sync>,
    blocks: Vec<Block>,
}

impl Account {
    fn insert(&mut self, number: u64, entry: Entry) {
        for block in &entry.blocks {
            let references = self.references.entry(*block).or_default();
            self.bytes += if *references == 0 { block.1 } else { 0 };
            *references += 1;
        }
        self.entries.insert(number, entry);
    }

    fn remove(&mut self, number: u64) -> Option<Entry> {
        let entry = self.entries.remove(&number)?;
        for block in &entry.blocks {
            let references = self.references.get_mut(block).expect("the blocks of an entry are counted");
            *references -= 1;
            if *references == 0 {
                self.references.remove(block);
                self.bytes -= block.1;
            }
        }
        Some(entry)
    }
}

/// A value that is kept until this is dropped, or until newer backlogs of its flow need the memory.
pub struct Backlog<T> {
    value: Weak<T>,
    pool: Arc<Pool>,
    flow: FlowId,
    number: u64,
}

impl<T: Send + Sync + 'static> Backlog<T> {
    /// `blocks` are the allocations that `value` keeps alive. A new backlog is kept whatever its size.
    pub fn new(pool: &Arc<Pool>, flow: FlowId, value: T, blocks: Vec<Block>) -> Backlog<T> {
        let value = Arc::new(value);
        let weak = Arc::downgrade(&value);
        // These are freed after the lock is released.
        let mut evicted = Vec::new();
        let mut state = pool.backlogs.0.lock();
        state.last_number += 1;
        let number = state.last_number;
        let account = state.flows.entry(flow).or_default();
        account.insert(number, Entry { _value: value, blocks });
        while account.bytes > BYTES_PER_FLOW
            && let Some(oldest) = account.entries.keys().next().copied().filter(|oldest| *oldest != number)
        {
            evicted.push(account.remove(oldest));
        }
        drop(state);
        drop(evicted);
        Backlog { value: weak, pool: pool.clone(), flow, number }
    }

    /// `None` if the value has been evicted. The result must not be kept across an await.
    pub fn get(&self) -> Option<Arc<T>> {
        self.value.upgrade()
    }
}

impl<T> Drop for Backlog<T> {
    fn drop(&mut self) {
        let mut state = self.pool.backlogs.0.lock();
        let Some(account) = state.flows.get_mut(&self.flow) else { return };
        let entry = account.remove(self.number);
        if account.entries.is_empty() {
            state.flows.remove(&self.flow);
        }
        drop(state);
        drop(entry);
    }
}

#[cfg(test)]
mod tests {
    use super::{super::CPU_TIME_MAX, *};

    #[test]
    fn a_flow_loses_only_its_own_oldest_backlogs_and_shared_memory_counts_once() {
        let pool = Arc::new(Pool::new(2, CPU_TIME_MAX));
        let hold = |user: &str, block: Block| Backlog::new(&pool, pool.id(user), (), vec![block]);
        let kept = |all: &[Backlog<()>]| all.iter().filter(|it| it.get().is_some()).count();
        let shared: Vec<_> = (0..1000).map(|_| hold("bob", (0, 1 << 20))).collect();
        let unread: Vec<_> = (0..100).map(|address| hold("alice", (address, 1 << 20))).collect();
        assert_eq!((kept(&unread[..36]), kept(&unread[36..])), (0, 64));
        // A client that reads needs room for one batch at a time.
        assert!((100..1000).all(|address| hold("alice", (address, 1 << 20)).get().is_some()));
        assert_eq!(kept(&unread), 63);
        assert!(hold("alice", (0, 2 * BYTES_PER_FLOW)).get().is_some());
        assert_eq!((kept(&unread), kept(&shared)), (0, 1000));
        drop((shared, unread));
        assert!(pool.backlogs.0.lock().flows.is_empty());
    }
}
