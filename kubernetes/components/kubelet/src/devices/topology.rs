//! The topology manager: it chooses the NUMA nodes from which a container or pod gets its CPUs, memory and devices.

use std::collections::{BTreeMap, BTreeSet};

use super::Error;
use crate::{
    hardware::{Hardware, NumaSet},
    options::managers::{TopologyOptions, TopologyPolicy},
};

/// The most hints of one resource that are combined when no preferred one exists: all of them up to 8 NUMA nodes.
const MAX_COMBINED_HINTS: usize = 256;

/// NUMA nodes that can satisfy a request. The hint is preferred if no fewer nodes could on an empty machine.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Hint {
    pub nodes: NumaSet,
    pub preferred: bool,
}

/// CPUs or devices, each given by the NUMA nodes that it is attached to.
pub struct Units {
    pub all: Vec<NumaSet>,
    pub free: Vec<NumaSet>,
    /// Those of the pod's init containers. They are used first, so a hint has to include them.
    pub reusable: Vec<NumaSet>,
}

impl Units {
    /// The hints for `count` units, from the narrowest to the widest.
    pub fn hints(&self, count: usize, known: NumaSet) -> Vec<Hint> {
        let within = |units: &[NumaSet], nodes: NumaSet| units.iter().filter(|unit| unit.intersects(nodes)).count();
        let subsets = (self.all.iter().fold(NumaSet::default(), |all, unit| all | *unit) & known).subsets();
        let fewest = subsets.iter().find(|nodes| within(&self.all, **nodes) >= count).map(|nodes| nodes.len());
        let fits = |nodes: &NumaSet| {
            self.reusable.iter().all(|unit| unit.is_empty() || unit.intersects(*nodes))
                && within(&self.free, *nodes) + within(&self.reusable, *nodes) >= count
        };
        subsets.into_iter().filter(fits).map(|nodes| Hint { nodes, preferred: Some(nodes.len()) == fewest }).collect()
    }
}

#[derive(Default)]
pub struct TopologyManager {
    pub options: TopologyOptions,
    pub nodes: NumaSet,
    distances: BTreeMap<u32, BTreeMap<u32, u32>>,
}

impl TopologyManager {
    pub fn new(options: TopologyOptions, hardware: &Hardware) -> Result<Self, String> {
        let count = hardware.nodes.len();
        let limit = options.max_nodes;
        if options.policy != TopologyPolicy::None && count > limit {
            return Err(format!(
                "topologyManagerPolicy: the machine has {count} NUMA nodes, and max-allowable-numa-nodes is {limit}"
            ));
        }
        let distances = hardware.nodes.iter().map(|(id, node)| (*id, node.distances.clone())).collect();
        Ok(Self { options, nodes: hardware.nodes.keys().copied().collect(), distances })
    }

    /// Merges the hints of each resource that depends on NUMA nodes. `None` leaves the choice to each manager.
    pub fn merge(&self, resources: &[Vec<Hint>]) -> Result<Option<Hint>, Error> {
        let Some((first, others)) = resources.split_first() else { return Ok(None) };
        let policy = self.options.policy;
        let common = first.iter().filter(|hint| {
            hint.preferred
                && (policy != TopologyPolicy::SingleNumaNode || hint.nodes.len() == 1)
                && others.iter().all(|hints| hints.contains(hint))
        });
        match common.min_by_key(|hint| self.rank(hint.nodes)) {
            Some(best) => Ok(Some(*best)),
            None if policy == TopologyPolicy::BestEffort => {
                Ok(Some(Hint { nodes: self.best_intersection(resources), preferred: false }))
            }
            None => Err(Error::Topology),
        }
    }

    /// Lower is better.
    fn rank(&self, nodes: NumaSet) -> (u32, u32, NumaSet) {
        let distances = nodes.nodes().filter_map(|from| self.distances.get(&from));
        let distances = distances.flat_map(|to| nodes.nodes().filter_map(move |node| to.get(&node)));
        (nodes.len(), if self.options.prefer_closest { distances.sum() } else { 0 }, nodes)
    }

    /// Of the intersections of one hint for each resource, the one that is nearest in size to what the most demanding
    /// resource needs, and if possible not larger.
    fn best_intersection(&self, resources: &[Vec<Hint>]) -> NumaSet {
        let mut candidates = BTreeSet::from([self.nodes]);
        for hints in resources.iter().filter(|hints| !hints.is_empty()) {
            let narrowest = || hints.iter().take(MAX_COMBINED_HINTS);
            candidates = candidates.iter().flat_map(|nodes| narrowest().map(move |hint| hint.nodes & *nodes)).collect();
        }
        let needed = resources.iter().filter_map(|hints| hints.first()).map(|hint| hint.nodes.len()).max().unwrap_or(0);
        let key = |nodes: &NumaSet| (nodes.len() > needed, nodes.len().abs_diff(needed), self.rank(*nodes));
        candidates.into_iter().filter(|nodes| !nodes.is_empty()).min_by_key(key).unwrap_or(self.nodes)
    }
}
