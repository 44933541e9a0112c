//! The order of a work queue's keys: groups take turns, and the keys of a group keep their order.

use std::collections::{BTreeMap, HashMap};

/// Each round has one key of each group that waits.
pub(crate) struct Turns<K> {
    group_of: fn(&K) -> &str,
    /// By round, and then by order of arrival.
    keys: BTreeMap<(u64, u64), K>,
    /// The round of the last key of each group that waits.
    last_rounds: HashMap<String, u64>,
    round: u64,
    arrivals: u64,
}

impl<K> Turns<K> {
    pub(crate) fn new(group_of: fn(&K) -> &str) -> Self {
        Self { group_of, keys: BTreeMap::new(), last_rounds: HashMap::new(), round: 0, arrivals: 0 }
    }

    pub(crate) fn push_back(&mut self, key: K) {
        let round = self.last_rounds.entry((self.group_of)(&key).to_owned()).or_insert(self.round);
        *round += 1;
        self.arrivals += 1;
        self.keys.insert((*round, self.arrivals), key);
    }

    pub(crate) fn pop_front(&mut self) -> Option<K> {
        let ((round, _), key) = self.keys.pop_first()?;
        self.round = round;
        let group = (self.group_of)(&key);
        if self.last_rounds.get(group) == Some(&round) {
            self.last_rounds.remove(group);
        }
        Some(key)
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_does_not_wait_for_the_backlog_of_another_group() {
        let mut turns = Turns::<&'static str>::new(|key| &key[..1]);
        for key in ["a1", "a2", "a3", "a4", "a5"] {
            turns.push_back(key);
        }
        assert_eq!(turns.pop_front(), Some("a1"));
        turns.push_back("b1");
        turns.push_back("b2");
        let order: Vec<_> = std::iter::from_fn(|| turns.pop_front()).collect();
        assert_eq!(order, ["a2", "b1", "a3", "b2", "a4", "a5"]);
        assert!(turns.last_rounds.is_empty());
    }
}
