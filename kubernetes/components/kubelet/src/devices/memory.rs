//! The static memory manager: each container of a Guaranteed pod gets its memory and huge pages from the fewest NUMA
//! nodes that have enough.
//!
//! The kernel does not say which of its nodes a container takes memory from. So nodes that serve one container together
//! form a group, which is used only as a whole until its last container is gone.

use std::collections::BTreeMap;

use super::{Error, topology::Hint};
use crate::{
    hardware::{Hardware, NumaSet, huge_pages},
    options::managers::{MAX_NUMA_NODES, ReservedMemory},
};

/// Bytes by resource name: `memory`, or huge pages of one size.
pub type Request = BTreeMap<String, i64>;

/// Memory of one kind that a container holds. What a later container reuses is moved to that one's block.
#[derive(Clone, Debug, PartialEq)]
pub struct Block {
    pub nodes: NumaSet,
    pub resource: String,
    pub size: i64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Table {
    pub total: i64,
    pub system_reserved: i64,
    pub allocatable: i64,
    pub free: i64,
}

#[derive(Clone, Debug)]
pub struct NodeUsage {
    /// By resource name.
    pub tables: BTreeMap<String, Table>,
    pub blocks: usize,
    pub group: NumaSet,
}

/// The memory of each NUMA node.
#[derive(Clone, Debug)]
pub struct MemoryMap(pub BTreeMap<u32, NodeUsage>);

impl MemoryMap {
    /// The map without containers. `expected` is the memory that the node keeps out of its allocatable resources.
    pub fn new(reserved: &ReservedMemory, hardware: &Hardware, expected: i64) -> Result<Self, String> {
        let sum: i64 = reserved.iter().filter(|((_, name), _)| name == "memory").map(|(_, bytes)| bytes).sum();
        if sum != expected || sum == 0 {
            return Err(format!(
                "memoryManagerPolicy Static: the memory in reservedMemory is {sum} bytes. It must be above zero, and \
                 equal that in kubeReserved, systemReserved and evictionHard together, which is {expected}"
            ));
        }
        if hardware.nodes.len() > MAX_NUMA_NODES || hardware.nodes.keys().any(|id| NumaSet::of(*id).is_empty()) {
            return Err(format!("memoryManagerPolicy Static supports at most {MAX_NUMA_NODES} NUMA nodes"));
        }
        let table = |total, allocatable| Table { total, system_reserved: 0, allocatable, free: allocatable };
        let mut nodes = BTreeMap::new();
        for (id, node) in &hardware.nodes {
            let pools = node.huge_pages.iter().map(|(size, bytes)| (huge_pages::resource_name(*size), *bytes));
            let mut tables: BTreeMap<_, _> = pools.map(|(name, bytes)| (name, table(bytes, bytes))).collect();
            tables.insert("memory".into(), table(node.memory, node.memory - node.huge_pages.values().sum::<i64>()));
            nodes.insert(*id, NodeUsage { tables, blocks: 0, group: NumaSet::of(*id) });
        }
        for ((id, resource), bytes) in reserved {
            let table = nodes.get_mut(id).and_then(|node| node.tables.get_mut(resource));
            let Some(table) = table.filter(|table| table.allocatable >= *bytes) else {
                return Err(format!(
                    "reservedMemory: the machine has no NUMA node {id} with {bytes} bytes of {resource}"
                ));
            };
            (table.system_reserved, table.allocatable, table.free) = (*bytes, table.free - bytes, table.free - bytes);
        }
        Ok(Self(nodes))
    }

    /// The map after these blocks have been taken.
    pub fn with<'a>(&self, blocks: impl Iterator<Item = &'a Block>) -> Self {
        let mut map = self.clone();
        for block in blocks {
            let mut rest = block.size;
            for id in block.nodes.nodes() {
                let Some(node) = map.0.get_mut(&id) else { continue };
                (node.blocks, node.group) = (node.blocks + 1, block.nodes);
                if let Some(table) = node.tables.get_mut(&block.resource) {
                    let taken = rest.min(table.free);
                    (table.free, rest) = (table.free - taken, rest - taken);
                }
            }
        }
        map
    }

    /// Whether the machine has the block's nodes and its kind of memory.
    pub fn knows(&self, block: &Block) -> bool {
        let has_kind = |id| self.0.get(&id).is_some_and(|node| node.tables.contains_key(&block.resource));
        !block.nodes.is_empty() && block.nodes.nodes().all(has_kind)
    }

    /// From the narrowest to the widest. `reusable` are the blocks of the pod's init containers.
    pub fn hints(&self, request: &Request, reusable: &[Block]) -> Vec<Hint> {
        let sum = |nodes: NumaSet, resource: &str, amount: fn(&Table) -> i64| -> i64 {
            nodes.nodes().filter_map(|id| self.0[&id].tables.get(resource)).map(amount).sum()
        };
        let mut subsets = self.0.keys().copied().collect::<NumaSet>().subsets();
        subsets
            .retain(|nodes| request.iter().all(|(name, size)| sum(*nodes, name, |table| table.allocatable) >= *size));
        let fewest = subsets.first().map(|nodes| nodes.len());
        let fits = |nodes: &NumaSet| {
            let reused = |name: &str| -> i64 {
                let blocks = reusable.iter().filter(|block| block.nodes == *nodes && block.resource == name);
                blocks.map(|block| block.size).sum()
            };
            nodes.nodes().map(|id| &self.0[&id]).all(|node| node.blocks == 0 || node.group == *nodes)
                && request.iter().all(|(name, size)| sum(*nodes, name, |table| table.free) + reused(name) >= *size)
        };
        subsets.into_iter().filter(fits).map(|nodes| Hint { nodes, preferred: Some(nodes.len()) == fewest }).collect()
    }

    /// The narrowest nodes that include the topology manager's choice and have enough memory.
    pub fn choose(&self, request: &Request, reusable: &[Block], affinity: Option<Hint>) -> Result<NumaSet, Error> {
        let required = affinity.map(|hint| hint.nodes).unwrap_or_default();
        let best = self.hints(request, reusable).into_iter().find(|hint| hint.nodes & required == required);
        let keeps_alignment =
            |best: &Hint| best.nodes == required || best.preferred || !affinity.is_some_and(|hint| hint.preferred);
        best.filter(keeps_alignment).map(|best| best.nodes).ok_or(Error::Memory)
    }
}
