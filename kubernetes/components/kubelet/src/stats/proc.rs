//! The counters that come from `/proc`: those of the whole machine, and of network interfaces.

#![allow(clippy::disallowed_methods, reason = "procfs, sysfs and cgroupfs do not hang")]

use std::{fs, path::Path};

use procfs::{Current, CurrentSI, KernelStats, LoadAverage, Meminfo};

use super::snapshot::Interface;
use crate::cgroup::Usage;

/// The kernel reports CPU time in hundredths of a second, whatever its own tick is.
const NANOSECONDS_PER_TICK: u64 = 10_000_000;

/// Reads a table like `/proc/net/dev`, without loopback. `procfs` would lose the order, which selects the main
/// interface.
pub fn interfaces(table: &Path) -> Vec<Interface> {
    let text = fs::read_to_string(table).unwrap_or_default();
    let lines = text.lines().filter_map(|line| {
        let (name, counters) = line.split_once(':')?;
        let counters: Vec<u64> = counters.split_whitespace().filter_map(|counter| counter.parse().ok()).collect();
        let received = counters.get(..4)?;
        let sent = counters.get(8..12)?;
        let counters = [received, sent].concat().try_into().ok()?;
        Some(Interface { name: name.trim().to_owned(), counters })
    });
    lines.filter(|interface| interface.name != "lo").collect()
}

/// The interfaces of a process, if it is in a pod's network. A pod's cgroup also has other processes: CRI-O's conmon
/// and Kata's shim are in the node's network, and virtiofsd is in an empty one.
pub fn pod_interfaces(pid: u32) -> Option<Vec<Interface>> {
    if fs::read_link(format!("/proc/{pid}/ns/net")).ok() == fs::read_link("/proc/self/ns/net").ok() {
        return None;
    }
    let found = interfaces(format!("/proc/{pid}/net/dev").as_ref());
    (!found.is_empty()).then_some(found)
}

/// The memory cgroup of a process, unless it is the root or outside this cgroup namespace.
pub fn cgroup(pid: &str) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let (_, path) =
        [":memory:/", "0::/"].into_iter().find_map(|key| text.lines().find_map(|line| line.split_once(key)))?;
    (!path.is_empty() && !path.starts_with("..")).then(|| path.to_owned())
}

/// The cgroup of the process that listens on a Unix socket. With socket activation, the kernel names only systemd.
pub async fn cgroup_of_server(endpoint: &str) -> Option<String> {
    let stream = tokio::net::UnixStream::connect(endpoint.trim_start_matches("unix://")).await.ok()?;
    cgroup(&stream.peer_cred().ok()?.pid().filter(|pid| *pid > 1)?.to_string())
}

/// The usage of the whole machine, as a cgroup would count it.
pub fn node_usage() -> Usage {
    // Idle and I/O wait are not usage, and the time of guests is already part of user and nice.
    let ticks = KernelStats::current().map_or(0, |KernelStats { total, .. }| {
        total.user + total.nice + total.system + [total.irq, total.softirq, total.steal].iter().flatten().sum::<u64>()
    });
    let events = procfs::vmstat().unwrap_or_default();
    let count = |name: &str| events.get(name).map_or(0, |count| count.unsigned_abs());
    Usage {
        page_faults: count("pgfault"),
        major_page_faults: count("pgmajfault"),
        cpu: ticks.saturating_mul(NANOSECONDS_PER_TICK),
        processes: LoadAverage::current().map_or(0, |load| load.max.into()),
        ..Meminfo::current().map(|memory| memory_usage(&memory)).unwrap_or_default()
    }
}

/// Counts anonymous and file pages. The kernel's own caches do not count, since it frees them when memory is needed.
fn memory_usage(memory: &Meminfo) -> Usage {
    let rss = memory.anon_pages.unwrap_or(0);
    let used = rss + memory.cached + memory.buffers + memory.swap_cached;
    Usage {
        memory: used,
        working_set: used.saturating_sub(memory.inactive_file.unwrap_or(0)),
        rss,
        swap: memory.swap_total.saturating_sub(memory.swap_free),
        ..Usage::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_caches_are_not_used_memory() {
        let mut memory = Meminfo::current().unwrap();
        (memory.mem_total, memory.mem_free, memory.s_reclaimable) = (1000, 50, Some(600));
        (memory.anon_pages, memory.cached, memory.inactive_file) = (Some(200), 150, Some(100));
        (memory.buffers, memory.swap_cached) = (0, 0);
        let usage = memory_usage(&memory);
        assert_eq!((usage.memory, usage.working_set), (350, 250));
    }

    #[test]
    fn the_interfaces_of_the_node_are_not_those_of_a_pod() {
        assert!(pod_interfaces(std::process::id()).is_none());
    }

    #[test]
    fn the_counters_of_this_machine_are_read() {
        let usage = node_usage();
        assert!(usage.cpu > 0 && usage.memory > 0 && usage.processes > 0 && usage.page_faults > 0, "{usage:?}");
    }
}
