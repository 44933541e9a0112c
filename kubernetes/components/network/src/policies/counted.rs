//! Chains and sets that exist for as long as a policy or a pod uses them.

use std::collections::BTreeMap;

/// Values by name, each with the number of its users.
pub struct Counted<K, V> {
    entries: BTreeMap<K, (V, usize)>,
    /// What each name that was held or released stood for at the last [`Self::take_changes`].
    before: BTreeMap<K, Option<V>>,
}

pub struct Change<K, V> {
    pub name: K,
    pub old: Option<V>,
    pub new: Option<V>,
}

impl<K, V> Default for Counted<K, V> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), before: BTreeMap::new() }
    }
}

impl<K: Ord + Clone, V: Clone + PartialEq> Counted<K, V> {
    pub fn get(&self, name: &K) -> Option<&V> {
        self.entries.get(name).map(|(value, _)| value)
    }

    /// All users of a name must give it the same value.
    pub fn hold(&mut self, name: &K, value: &V) {
        self.remember(name);
        self.entries.entry(name.clone()).or_insert_with(|| (value.clone(), 0)).1 += 1;
    }

    pub fn release(&mut self, name: &K) {
        self.remember(name);
        let (_, users) = self.entries.get_mut(name).expect("only what is held is released");
        *users -= 1;
        if *users == 0 {
            self.entries.remove(name);
        }
    }

    fn remember(&mut self, name: &K) {
        if !self.before.contains_key(name) {
            self.before.insert(name.clone(), self.get(name).cloned());
        }
    }

    /// A value that was released and held again is no change.
    pub fn take_changes(&mut self) -> Vec<Change<K, V>> {
        let before = std::mem::take(&mut self.before).into_iter();
        let changed = before.filter(|(name, old)| old.as_ref() != self.get(name));
        changed.map(|(name, old)| Change { new: self.get(&name).cloned(), name, old }).collect()
    }
}
