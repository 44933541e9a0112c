//! Reads the eviction signals.

use std::collections::HashMap;

use procfs::sys::kernel::{pid_max, threads_max};

use super::{
    file_systems::Directories,
    plan::{Observation, Observations},
};
use crate::{
    disk::{disk, saturate},
    host::Host,
    node,
    options::eviction::Signal,
    runtime::labels,
    stats::{DiskUsage, Snapshot},
};

pub fn observe(host: &Host, directories: &Directories, snapshot: &Snapshot) -> Observations {
    let usage = &snapshot.node.usage;
    let memory = node::regular_memory(&host.options, &host.machine);
    let mut observations = Observations::new();
    let mut add = |signal, available, capacity| observations.insert(signal, Observation { available, capacity });
    add(Signal::MemoryAvailable, (memory - saturate(usage.working_set)).max(0), memory);
    for (bytes, inodes) in [
        (Signal::NodeFsAvailable, Signal::NodeFsInodesFree),
        (Signal::ImageFsAvailable, Signal::ImageFsInodesFree),
        (Signal::ContainerFsAvailable, Signal::ContainerFsInodesFree),
    ] {
        // A file system that cannot be measured is not full.
        let Some(file_system) = directories.of_signal(bytes).and_then(|path| disk(path).ok()) else { continue };
        add(bytes, file_system.available, file_system.capacity);
        // Some file systems have no inode limit.
        if file_system.inodes > 0 {
            add(inodes, file_system.inodes_free, file_system.inodes);
        }
    }
    if let Some(limit) = pid_max().map(i64::from).into_iter().chain(threads_max().map(i64::from)).min() {
        add(Signal::PidAvailable, limit - saturate(usage.processes), limit);
    }
    observations.extend(allocatable_memory(host).map(|observed| (Signal::AllocatableMemoryAvailable, observed)));
    observations
}

/// Without reserved memory, the machine runs out before the pods' cgroup does.
pub fn allocatable_memory(host: &Host) -> Option<Observation> {
    let capacity = host.machine.memory - host.options.reserved.memory;
    (host.options.enforce_allocatable && (1..host.machine.memory).contains(&capacity))
        .then(|| Observation { available: capacity - saturate(host.cgroups.pods_working_set()), capacity })
}

/// The writable layers of exited containers, by pod uid. A pod that crashed on a full disk has its data there.
pub async fn exited_containers(host: &Host, snapshot: &Snapshot) -> HashMap<String, DiskUsage> {
    let mut exited: HashMap<String, DiskUsage> = HashMap::new();
    for stats in host.runtime.container_stats(host.pod_uids()).await.unwrap_or_default() {
        let Some((mut container, layer)) = stats.attributes.zip(stats.writable_layer) else { continue };
        let counted = snapshot.pods.iter().flat_map(|pod| &pod.containers).any(|running| running.id == container.id);
        if let Some(uid) = container.labels.remove(labels::POD_UID).filter(|_| !counted) {
            let sum = exited.entry(uid).or_default();
            *sum = *sum + DiskUsage::from(layer);
        }
    }
    exited
}
