//! Bounds the rules that one namespace can cause. An object's rules grow with the product of its lists, so a few small
//! objects could otherwise exhaust the memory of every node.
//!
//! The most costly objects of a namespace are refused until the others fit. That does not depend on the order of
//! changes, so all nodes agree.

use std::collections::{BTreeSet, HashMap};

use api_client::Key;

/// The reason of the event about a refused object.
pub const REASON: &str = "LimitExceeded";

/// `LIMIT` is for each namespace.
#[derive(Default)]
pub struct Budget<const LIMIT: usize> {
    namespaces: HashMap<String, Usage>,
}

#[derive(Default)]
struct Usage {
    /// By name.
    costs: HashMap<String, usize>,
    /// Costs and names. Each of them is below all in `refused`.
    allowed: BTreeSet<(usize, String)>,
    refused: BTreeSet<(usize, String)>,
    /// The sum of the costs in `allowed`.
    spent: usize,
}

impl<const LIMIT: usize> Budget<LIMIT> {
    /// Records an object's cost, which is zero if it is deleted. Returns the other objects whose verdict may have changed.
    pub fn set(&mut self, key: &Key, cost: usize) -> Vec<Key> {
        let usage = self.namespaces.entry(key.namespace.clone()).or_default();
        if let Some((name, old)) = usage.costs.remove_entry(&key.name) {
            let entry = (old, name);
            if !usage.refused.remove(&entry) && usage.allowed.remove(&entry) {
                usage.spent -= old;
            }
        }
        if cost > 0 {
            let entry = (cost.min(LIMIT + 1), key.name.clone());
            usage.costs.insert(key.name.clone(), entry.0);
            if usage.refused.first().is_some_and(|cheapest| *cheapest < entry) {
                usage.refused.insert(entry);
            } else {
                usage.spent += entry.0;
                usage.allowed.insert(entry);
            }
        }
        let moved = usage.rebalance(LIMIT).into_iter().filter(|name| *name != key.name);
        let moved = moved.map(|name| Key::new(key.namespace.as_str(), name)).collect();
        if usage.costs.is_empty() {
            self.namespaces.remove(&key.namespace);
        }
        moved
    }

    pub fn refuses(&self, key: &Key) -> bool {
        let Some(usage) = self.namespaces.get(&key.namespace) else { return false };
        usage.costs.get(&key.name).is_some_and(|cost| usage.refused.contains(&(*cost, key.name.clone())))
    }
}

impl Usage {
    /// Returns the names that have changed sides.
    fn rebalance(&mut self, limit: usize) -> Vec<String> {
        let mut moved = Vec::new();
        while self.spent > limit
            && let Some(entry) = self.allowed.pop_last()
        {
            self.spent -= entry.0;
            moved.push(entry.1.clone());
            self.refused.insert(entry);
        }
        while self.refused.first().is_some_and(|(cost, _)| self.spent + cost <= limit)
            && let Some(entry) = self.refused.pop_first()
        {
            self.spent += entry.0;
            moved.push(entry.1.clone());
            self.allowed.insert(entry);
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn the_cheapest_objects_that_fit_are_allowed_after_any_changes() {
        let keys: Vec<Key> = (0..12).map(|index| Key::new(["a", "b"][index % 2], format!("{index:02}"))).collect();
        let mut random = StdRng::seed_from_u64(1);
        let mut budget = Budget::<100>::default();
        let mut costs = [0_usize; 12];
        for _ in 0..2000 {
            let before: Vec<bool> = keys.iter().map(|key| budget.refuses(key)).collect();
            let changed = random.random_range(0..12);
            costs[changed] = [0, usize::MAX, 30, random.random_range(1..60)][random.random_range(0..4)];
            let moved = budget.set(&keys[changed], costs[changed]);
            for (index, key) in keys.iter().enumerate() {
                let cheaper =
                    (0..12).filter(|other| other % 2 == index % 2 && (costs[*other], *other) <= (costs[index], index));
                let is_refused = cheaper.map(|other| costs[other]).fold(0, usize::saturating_add) > 100;
                assert_eq!(budget.refuses(key), is_refused, "{key} with {costs:?}");
                assert_eq!(moved.contains(key), index != changed && is_refused != before[index]);
            }
        }
    }
}
