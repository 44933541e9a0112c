//! Chooses CPUs that are close together, and leaves whole sockets, NUMA nodes and cores free for later containers. The
//! choice is that of upstream's `takeByTopologyNUMAPacked`.

use std::collections::BTreeMap;

use crate::hardware::{Cpu, CpuSet};

/// Returns the id of the group of one kind that a CPU belongs to.
type Level = fn(&Cpu) -> u32;
const SOCKET: Level = |cpu| cpu.socket;
const NODE: Level = |cpu| cpu.node;
const CACHE: Level = |cpu| cpu.cache;
const CORE: Level = |cpu| cpu.core;

fn group_count(cpus: &BTreeMap<u32, Cpu>, level: Level) -> usize {
    cpus.values().map(level).collect::<CpuSet>().len().max(1)
}

pub fn cpus_per_core(cpus: &BTreeMap<u32, Cpu>) -> usize {
    (cpus.len() / group_count(cpus, CORE)).max(1)
}

/// `available` must have at least `count` CPUs.
pub fn packed(cpus: &BTreeMap<u32, Cpu>, available: &CpuSet, count: usize, align_by_cache: bool) -> CpuSet {
    let mut choice = Choice::new(cpus, available, count);
    let [outer, inner] = choice.hierarchy;
    choice.take_whole(&[outer]);
    choice.take_whole(&[outer, inner]);
    if align_by_cache {
        choice.take_by_cache();
    }
    choice.take_whole(&[outer, inner, CORE]);
    for core in choice.fullest_first(&[outer, inner, CORE]) {
        let threads = choice.free_in(CORE, core).take(choice.needed).collect();
        choice.take(&threads);
    }
    available - &choice.free
}

/// The NUMA nodes that have available CPUs, in the order in which CPUs are taken from them.
pub fn nodes_in_order(cpus: &BTreeMap<u32, Cpu>, available: &CpuSet) -> Vec<u32> {
    let choice = Choice::new(cpus, available, 0);
    choice.fullest_first(&choice.down_to_nodes)
}

struct Choice<'a> {
    cpus: &'a BTreeMap<u32, Cpu>,
    /// Sockets and NUMA nodes, the larger ones first.
    hierarchy: [Level; 2],
    /// The part of the hierarchy that ends with the NUMA nodes.
    down_to_nodes: Vec<Level>,
    free: CpuSet,
    needed: usize,
}

impl<'a> Choice<'a> {
    fn new(cpus: &'a BTreeMap<u32, Cpu>, available: &CpuSet, needed: usize) -> Self {
        let (hierarchy, down_to_nodes) = if group_count(cpus, SOCKET) >= group_count(cpus, NODE) {
            ([NODE, SOCKET], vec![NODE])
        } else {
            ([SOCKET, NODE], vec![SOCKET, NODE])
        };
        Self { cpus, hierarchy, down_to_nodes, free: available.clone(), needed }
    }

    fn free_in(&self, level: Level, group: u32) -> impl Iterator<Item = u32> {
        self.free.iter().copied().filter(move |id| level(&self.cpus[id]) == group)
    }

    fn take(&mut self, cpus: &CpuSet) {
        self.free.retain(|id| !cpus.contains(id));
        self.needed -= cpus.len();
    }

    /// The groups of the last level that have free CPUs. At each level, those with the fewest come first.
    fn fullest_first(&self, levels: &[Level]) -> Vec<u32> {
        let mut sizes = BTreeMap::<(usize, u32), usize>::new();
        let groups = |id: &u32| {
            let cpu = self.cpus[id];
            levels.iter().map(move |level| level(&cpu)).enumerate()
        };
        self.free.iter().flat_map(groups).for_each(|group| *sizes.entry(group).or_default() += 1);
        let path = |id: &u32| groups(id).map(|group| (sizes[&group], group.1)).collect::<Vec<_>>();
        let mut paths: Vec<_> = self.free.iter().map(path).collect();
        paths.sort();
        let mut seen = CpuSet::new();
        paths.iter().filter_map(|path| Some(path.last()?.1)).filter(|group| seen.insert(*group)).collect()
    }

    /// Takes each group of the last level that is completely free and not larger than what is still needed.
    fn take_whole(&mut self, levels: &[Level]) {
        let Some(&level) = levels.last() else { return };
        for group in self.fullest_first(levels) {
            let members: CpuSet = self.cpus.iter().filter(|(_, cpu)| level(cpu) == group).map(|(id, _)| *id).collect();
            if members.len() <= self.needed && members.is_subset(&self.free) {
                self.take(&members);
            }
        }
    }

    /// Takes whole level 3 caches, and the rest from one cache if it has enough free cores.
    fn take_by_cache(&mut self) {
        let levels = [self.down_to_nodes.as_slice(), &[CACHE]].concat();
        let per_cache = self.cpus.len() / group_count(self.cpus, CACHE);
        let per_core = cpus_per_core(self.cpus);
        for cache in self.fullest_first(&levels) {
            if self.needed >= per_cache {
                self.take_whole(&levels);
            }
            let cores: CpuSet = self.free_in(CACHE, cache).map(|id| self.cpus[&id].core).collect();
            let cores = cores.into_iter().take(self.needed.div_ceil(per_core));
            let mut threads: CpuSet = cores.flat_map(|core| self.free_in(CORE, core)).collect();
            if self.needed % 2 == 1 && threads.len() > self.needed {
                threads.pop_last();
            }
            if threads.len() == self.needed {
                self.take(&threads);
            }
        }
    }
}
