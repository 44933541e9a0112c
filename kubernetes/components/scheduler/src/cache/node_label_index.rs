//! Finds the volumes or storage capacities that a node may reach without trying all of them.

use std::collections::{BTreeMap, HashMap};

use api_types::{ApiObject, Str, core::Node};
use foldhash::fast::RandomState;

/// A label key, and the values of which a node must have one.
pub struct RequiredLabel<'a> {
    pub key: &'a str,
    pub values: Vec<&'a str>,
}

/// Entries in ordered buckets: one for each value of a node label, and one for those that require no label.
pub struct NodeLabelIndex<K, V> {
    by_label: Vec<(Str, HashMap<Str, BTreeMap<K, V>, RandomState>)>,
    others: BTreeMap<K, V>,
}

impl<K, V> Default for NodeLabelIndex<K, V> {
    fn default() -> Self {
        Self { by_label: Vec::new(), others: BTreeMap::new() }
    }
}

impl<K: Ord + Clone, V: Clone> NodeLabelIndex<K, V> {
    pub fn insert(&mut self, label: Option<RequiredLabel<'_>>, key: K, value: V) {
        let Some(label) = label else {
            self.others.insert(key, value);
            return;
        };
        let at = self.by_label.iter().position(|(own, _)| own == label.key).unwrap_or_else(|| {
            self.by_label.push((label.key.into(), HashMap::default()));
            self.by_label.len() - 1
        });
        for label_value in label.values {
            self.by_label[at].1.entry(label_value.into()).or_default().insert(key.clone(), value.clone());
        }
    }

    /// Takes the label that the entry was inserted with.
    pub fn remove(&mut self, label: Option<RequiredLabel<'_>>, key: &K) {
        let Some(label) = label else {
            self.others.remove(key);
            return;
        };
        let Some((_, buckets)) = self.by_label.iter_mut().find(|(own, _)| own == label.key) else { return };
        for label_value in label.values {
            if buckets.get_mut(label_value).is_some_and(|bucket| bucket.remove(key).is_some() && bucket.is_empty()) {
                buckets.remove(label_value);
            }
        }
        self.by_label.retain(|(_, buckets)| !buckets.is_empty());
    }

    pub fn is_empty(&self) -> bool {
        self.by_label.is_empty() && self.others.is_empty()
    }

    /// The entries that the node can reach are in these buckets.
    pub(crate) fn buckets<'a>(&'a self, node: &Node) -> impl Iterator<Item = &'a BTreeMap<K, V>> {
        self.by_label.iter().filter_map(|(key, buckets)| buckets.get(node.label(key)?)).chain([&self.others])
    }
}
