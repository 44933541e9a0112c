//! The number of pods on each node that match a query. Only nodes that changed are counted again.

use std::{collections::HashMap, sync::Arc};

use super::Cache;
use crate::framework::PodSelector;

/// The least recently used query is evicted beyond this. Each one takes 4 bytes for each node.
const QUERIES_MAX: usize = 512;

/// Selects the pods that match all the selectors.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Query {
    pub selectors: Vec<PodSelector>,
    pub includes_terminating: bool,
}

#[derive(Default)]
pub struct MatchCounts {
    entries: HashMap<Query, Entry>,
    namespace_labels_generation: u64,
    clock: u64,
}

#[derive(Default)]
struct Entry {
    generation: u64,
    last_used: u64,
    counts: Arc<Vec<u32>>,
}

impl MatchCounts {
    /// Returns the counts by node index.
    pub fn get(&mut self, cache: &Cache, query: &Query) -> Arc<Vec<u32>> {
        let generations = cache.generations();
        if self.namespace_labels_generation != generations.namespace_labels {
            self.entries.clear();
            self.namespace_labels_generation = generations.namespace_labels;
        }
        if !self.entries.contains_key(query) {
            if self.entries.len() >= QUERIES_MAX {
                let oldest = self.entries.values().map(|entry| entry.last_used).min();
                self.entries.retain(|_, entry| Some(entry.last_used) != oldest);
            }
            self.entries.insert(query.clone(), Entry::default());
        }
        let entry = self.entries.get_mut(query).expect("the entry exists or was just inserted");
        self.clock += 1;
        entry.last_used = self.clock;
        if entry.generation < generations.nodes {
            let counts = Arc::make_mut(&mut entry.counts);
            counts.resize(cache.nodes().len(), 0);
            let nodes = counts.iter_mut().zip(cache.nodes());
            for (count, node) in nodes.filter(|(_, node)| node.generation > entry.generation) {
                let matching = node.pods.iter().filter(|pod| {
                    query.selectors.iter().all(|selector| cache.selects(selector, pod))
                        && (query.includes_terminating || !pod.is_terminating())
                });
                *count = matching.count() as u32;
            }
            entry.generation = generations.nodes;
        }
        entry.counts.clone()
    }
}
