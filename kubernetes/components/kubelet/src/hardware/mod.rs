//! The machine's CPUs, NUMA nodes and huge pages, from sysfs.

#![allow(clippy::disallowed_methods, reason = "procfs, sysfs and cgroupfs do not hang")]

pub mod huge_pages;
mod sets;

use std::{collections::BTreeMap, fs, io, path::Path};

use host::tree::at;

pub use sets::{CpuSet, NumaSet, format_list, parse_list};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Hardware {
    /// The CPUs that are online.
    pub cpus: BTreeMap<u32, Cpu>,
    pub nodes: BTreeMap<u32, NumaNode>,
}

/// The groups that a CPU belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Cpu {
    /// The lowest CPU of the core.
    pub core: u32,
    pub socket: u32,
    pub node: u32,
    /// The level 3 cache, or the socket if there is none.
    pub cache: u32,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct NumaNode {
    /// In bytes, including the huge pages.
    pub memory: i64,
    pub huge_pages: huge_pages::Pools,
    /// The distance to each node.
    pub distances: BTreeMap<u32, u32>,
}

/// The CPUs of the root cgroup: fewer than the machine's if the node is itself a container. `None` without the cpuset
/// controller.
pub fn permitted_cpus() -> Option<CpuSet> {
    let files = ["/sys/fs/cgroup/cpuset.cpus.effective", "/sys/fs/cgroup/cpuset/cpuset.effective_cpus"];
    files.iter().find_map(|file| parse_list(&fs::read_to_string(file).ok()?))
}

impl Hardware {
    /// `system` is `/sys/devices/system`. A kernel without NUMA has one node with all of `memory`.
    pub fn read(system: &Path, memory: i64) -> io::Result<Self> {
        let text = |path: &str| fs::read_to_string(system.join(path)).map_err(at(&system.join(path)));
        let list = |path: &str| {
            parse_list(&text(path)?).ok_or_else(|| at(&system.join(path))(io::Error::other("not a list of numbers")))
        };
        let number = |path: &str| text(path).ok()?.trim().parse::<u32>().ok();
        let mut hardware = Self::default();
        for id in list("cpu/online")? {
            let siblings = list(&format!("cpu/cpu{id}/topology/thread_siblings_list"))?;
            // Some ARM machines report the socket -1.
            let socket = number(&format!("cpu/cpu{id}/topology/physical_package_id")).unwrap_or(0);
            let cache = number(&format!("cpu/cpu{id}/cache/index3/id")).unwrap_or(socket);
            hardware.cpus.insert(id, Cpu { core: siblings.first().copied().unwrap_or(id), socket, node: 0, cache });
        }
        let Ok(nodes) = list("node/online") else {
            hardware.nodes.insert(0, NumaNode { memory, huge_pages: huge_pages::of_machine(), ..NumaNode::default() });
            return Ok(hardware);
        };
        for &node in &nodes {
            for id in list(&format!("node/node{node}/cpulist"))? {
                hardware.cpus.entry(id).and_modify(|cpu| cpu.node = node);
            }
            let meminfo = text(&format!("node/node{node}/meminfo"))?;
            let total = meminfo.split_whitespace().skip_while(|word| *word != "MemTotal:").nth(1);
            let distances = text(&format!("node/node{node}/distance"))?;
            let distances = distances.split_whitespace().filter_map(|distance| distance.parse().ok());
            let found = NumaNode {
                memory: total.and_then(|kib| kib.parse::<i64>().ok()).unwrap_or(0) * 1024,
                huge_pages: huge_pages::read(&system.join(format!("node/node{node}/hugepages"))),
                distances: nodes.iter().copied().zip(distances).collect(),
            };
            hardware.nodes.insert(node, found);
        }
        Ok(hardware)
    }

    /// A machine whose CPUs are numbered as on x86: the first threads of all cores, then their siblings. Each NUMA node
    /// has 10 GiB, of which 1 GiB are huge pages of 2 MiB. Nodes with odd and even numbers are far from each other.
    #[cfg(test)]
    pub fn described(sockets: u32, nodes: u32, caches: u32, cores: u32, threads: u32) -> Self {
        let cpu = |core: u32| Cpu {
            core,
            socket: core * sockets / cores,
            node: core * nodes / cores,
            cache: core * caches / cores,
        };
        let distance = |one: u32, other: u32| if one == other { 10 } else { 12 + (one + other) % 2 * 20 };
        let node = |id| NumaNode {
            memory: 10 << 30,
            huge_pages: [(2 << 20, 1 << 30)].into(),
            distances: (0..nodes).map(|other| (other, distance(id, other))).collect(),
        };
        Self {
            cpus: (0..cores * threads).map(|id| (id, cpu(id % cores))).collect(),
            nodes: (0..nodes).map(|id| (id, node(id))).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_sockets_are_read_from_sysfs() {
        let system = tempfile::tempdir().unwrap();
        let write = |path: String, text: String| {
            let path = system.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text + "\n").unwrap();
        };
        write("cpu/online".into(), "0-3".into());
        for (id, core) in [(0, 0), (1, 1), (2, 0), (3, 1)] {
            write(format!("cpu/cpu{id}/topology/thread_siblings_list"), format!("{core},{}", core + 2));
            write(format!("cpu/cpu{id}/topology/physical_package_id"), core.to_string());
        }
        assert_eq!(Hardware::read(system.path(), 7).unwrap().nodes[&0].memory, 7);
        write("node/online".into(), "0-1".into());
        for (node, distances) in [(0, "10 32"), (1, "32 10")] {
            write(format!("node/node{node}/cpulist"), format!("{node},{}", node + 2));
            write(format!("node/node{node}/meminfo"), format!("Node {node} MemTotal:  10485760 kB"));
            write(format!("node/node{node}/distance"), distances.into());
            write(format!("node/node{node}/hugepages/hugepages-2048kB/nr_hugepages"), "512".into());
        }
        assert_eq!(Hardware::read(system.path(), 7).unwrap(), Hardware::described(2, 2, 2, 2, 2));
    }
}
