//! Topology domains as numbers: nodes with the same value for a topology key have the same number.

use std::{collections::HashMap, sync::Arc};

use api_types::{ApiObject, Str};

use super::Cache;
use crate::framework::NodeIndex;

/// The domain number of a node that lacks the topology key.
pub const NO_DOMAIN: usize = 0;

/// All topologies are dropped beyond this number, so that keys that no pod uses any more do not accumulate.
const TOPOLOGIES_MAX: usize = 100;

#[derive(Debug)]
pub struct Topology {
    domains: Vec<u32>,
    numbers: HashMap<Str, u32>,
    /// The number of domains, including [`NO_DOMAIN`].
    pub domain_count: usize,
}

impl Topology {
    pub fn domain(&self, node: NodeIndex) -> usize {
        self.domains.get(node).map_or(NO_DOMAIN, |domain| *domain as usize)
    }

    /// Returns for each domain whether its value is among these.
    pub fn select<'a>(&self, values: impl IntoIterator<Item = &'a str>) -> Vec<bool> {
        let mut is_selected = vec![false; self.domain_count];
        for number in values.into_iter().filter_map(|value| self.numbers.get(value)) {
            is_selected[*number as usize] = true;
        }
        is_selected
    }

    /// Turns counts by node into counts by domain.
    pub fn sum_by_domain(&self, counts: &[u32]) -> Vec<i64> {
        let mut sums = vec![0; self.domain_count];
        for (domain, count) in self.domains.iter().zip(counts).filter(|(_, count)| **count > 0) {
            sums[*domain as usize] += i64::from(*count);
        }
        sums
    }
}

/// Topologies by key, each with the generation of the node labels that it was built from.
#[derive(Default)]
pub struct Topologies(HashMap<String, (u64, Arc<Topology>)>);

impl Topologies {
    pub fn get(&mut self, cache: &Cache, key: &str) -> Arc<Topology> {
        let current = cache.generations().node_labels;
        if let Some((generation, topology)) = self.0.get(key)
            && *generation == current
        {
            return topology.clone();
        }
        if self.0.len() > TOPOLOGIES_MAX {
            self.0.clear();
        }
        let mut numbers: HashMap<Str, u32> = HashMap::new();
        let domains = cache.nodes().iter().map(|node| {
            let Some(value) = node.object.as_ref().and_then(|node| node.labels().get(key)) else {
                return NO_DOMAIN as u32;
            };
            let next = numbers.len() as u32 + 1;
            *numbers.entry(value.clone()).or_insert(next)
        });
        let domains = domains.collect();
        let topology = Arc::new(Topology { domains, domain_count: numbers.len() + 1, numbers });
        self.0.insert(key.to_owned(), (current, topology.clone()));
        topology
    }
}
