//! `/stats/summary`. Its format is the kubelet's node_fs and not a kind of the API, so it is written as JSON.

use std::{path::Path, sync::Arc};

use api_types::{ApiObject, core::Pod};
use procfs::{Current, Uptime, sys::kernel::pid_max};
use serde_json::{Value, json};

use super::{
    DiskUsage, StatsProvider,
    proc::interfaces,
    snapshot::{ContainerUsage, Interface, Measured, PodUsage, VolumeUsage},
};
use crate::{
    cgroup::{Cgroups, pressure},
    disk::{Disk, disk, saturate},
    host::Host,
    node::regular_memory,
    time::Time,
};

/// With `only_cpu_and_memory` it has no disk usage, and so waits for no volume.
pub async fn summary(host: &Host, provider: &Arc<StatsProvider>, only_cpu_and_memory: bool) -> Value {
    let snapshot = if only_cpu_and_memory { provider.cpu_and_memory().await } else { provider.snapshot().await };
    let time = snapshot.time.rfc3339();
    let cgroups = &host.cgroups;
    let node_fs = (!only_cpu_and_memory).then(|| disk(&host.options.root_dir).unwrap_or_default());
    let memory_capacity = u64::try_from(regular_memory(&host.options, &host.machine)).unwrap_or(0);
    let mut node = json!({
        "nodeName": host.options.node_name,
        "startTime": (Time(snapshot.time.0 - uptime_nanoseconds())).rfc3339(),
        "cpu": cpu(&snapshot.node, &time),
        "memory": memory(&snapshot.node, memory_capacity, &time),
        "network": network(&interfaces(Path::new("/proc/net/dev")), &time),
        "swap": {"time": time, "swapUsageBytes": snapshot.node.usage.swap},
    });
    if let Some(node_fs) = &node_fs {
        let used = host.runtime.image_filesystems().await.unwrap_or_default().into_iter().next().map(DiskUsage::from);
        let images = fs_stats(&host.image_disk().await, used, &time);
        node["fs"] = fs_stats(node_fs, None, &time);
        node["runtime"] = json!({"imageFs": images, "containerFs": images});
    }
    if let Ok(max_pid) = pid_max() {
        node["rlimit"] = json!({"time": time, "maxpid": max_pid, "curproc": snapshot.node.usage.processes});
    }
    let system = provider.system_containers().await.into_iter().map(|(name, cgroup, all)| {
        let stats = json!({
            "name": name,
            "startTime": host.start_time.rfc3339(),
            "cpu": cpu(&all, &time),
            "memory": memory(&all, all.usage.memory_limit, &time),
            "swap": {"time": time, "swapUsageBytes": all.usage.swap},
        });
        with_pressure(stats, cgroups, &cgroup, &time)
    });
    node["systemContainers"] = system.collect();
    let pods: Vec<Value> = snapshot.pods.iter().map(|pod| pod_stats(pod, cgroups, node_fs.as_ref(), &time)).collect();
    json!({"node": with_pressure(node, cgroups, "/", &time), "pods": pods})
}

fn with_pressure(mut stats: Value, cgroups: &Cgroups, path: &str, time: &str) -> Value {
    for resource in pressure::RESOURCES {
        if let Some(pressure) = cgroups.pressure(path, resource) {
            stats[resource]["time"] = time.into();
            stats[resource]["psi"] = json!(pressure);
        }
    }
    stats
}

fn uptime_nanoseconds() -> i64 {
    let seconds = Uptime::current().map_or(0, |uptime| uptime.uptime_duration().as_secs());
    saturate(seconds).saturating_mul(1_000_000_000)
}

fn cpu(measured: &Measured, time: &str) -> Value {
    let mut cpu = json!({"time": time, "usageCoreNanoSeconds": measured.usage.cpu});
    if let Some(nano_cores) = measured.nano_cores {
        cpu["usageNanoCores"] = nano_cores.into();
    }
    cpu
}

/// `limit` is zero if there is none.
fn memory(measured: &Measured, limit: u64, time: &str) -> Value {
    let usage = measured.usage;
    let mut memory = json!({
        "time": time,
        "usageBytes": usage.memory,
        "workingSetBytes": usage.working_set,
        "rssBytes": usage.rss,
        "pageFaults": usage.page_faults,
        "majorPageFaults": usage.major_page_faults,
    });
    if limit != 0 {
        memory["availableBytes"] = limit.saturating_sub(usage.working_set).into();
    }
    memory
}

fn network(interfaces: &[Interface], time: &str) -> Value {
    let one = |interface: &Interface| {
        let [received, _, receive_errors, _, sent, _, send_errors, _] = interface.counters;
        json!({
            "name": interface.name, "rxBytes": received, "rxErrors": receive_errors,
            "txBytes": sent, "txErrors": send_errors,
        })
    };
    let main = interfaces.iter().find(|interface| interface.name == "eth0").or(interfaces.first());
    let mut network = main.map_or(json!({}), one);
    network["time"] = time.into();
    network["interfaces"] = interfaces.iter().map(one).collect();
    network
}

/// Upstream's FsStats. `used` is the share of one container, volume or pod; without it, the whole file system's usage
/// is stats.
fn fs_stats(disk: &Disk, used: Option<DiskUsage>, time: &str) -> Value {
    let (bytes, files) = match used {
        Some(usage) => (json!(usage.bytes), json!(usage.files)),
        None => (json!(disk.capacity - disk.free), json!(disk.inodes - disk.inodes_free)),
    };
    json!({
        "time": time,
        "availableBytes": disk.available,
        "capacityBytes": disk.capacity,
        "usedBytes": bytes,
        "inodesFree": disk.inodes_free,
        "inodes": disk.inodes,
        "inodesUsed": files,
    })
}

fn pod_stats(usage: &PodUsage, cgroups: &Cgroups, node_fs: Option<&Disk>, time: &str) -> Value {
    let pod = &usage.pod;
    let containers = usage.containers.iter().map(|container| {
        let stats = container_stats(container, node_fs, time);
        match &container.cgroup {
            Some(cgroup) => with_pressure(stats, cgroups, cgroup, time),
            None => stats,
        }
    });
    let mut stats = json!({
        "podRef": {"name": pod.name(), "namespace": pod.namespace(), "uid": pod.uid()},
        "startTime": pod.status.start_time.map(|time| time.to_string()).unwrap_or_default(),
        "containers": containers.collect::<Vec<_>>(),
        "cpu": cpu(&usage.measured, time),
        "memory": memory(&usage.measured, usage.measured.usage.memory_limit, time),
        "process_stats": {"process_count": usage.measured.usage.processes},
        "swap": {"time": time, "swapUsageBytes": usage.measured.usage.swap},
    });
    if let Some(node_fs) = node_fs {
        stats["volume"] = usage.volumes.iter().map(|volume| volume_stats(volume, pod, time)).collect();
        stats["ephemeral-storage"] = fs_stats(node_fs, Some(usage.storage()), time);
    }
    if !usage.interfaces.is_empty() {
        stats["network"] = network(&usage.interfaces, time);
    }
    with_pressure(stats, cgroups, &usage.cgroup, time)
}

fn container_stats(container: &ContainerUsage, node_fs: Option<&Disk>, time: &str) -> Value {
    let mut stats = json!({
        "name": container.name.as_str(),
        "startTime": container.started.rfc3339(),
        "cpu": cpu(&container.measured, time),
        "memory": memory(&container.measured, container.measured.usage.memory_limit, time),
        "swap": {"time": time, "swapUsageBytes": container.measured.usage.swap},
    });
    if let Some(node_fs) = node_fs {
        stats["rootfs"] = fs_stats(node_fs, Some(container.root), time);
        stats["logs"] = fs_stats(node_fs, Some(container.logs), time);
    }
    stats
}

fn volume_stats(volume: &VolumeUsage, pod: &Pod, time: &str) -> Value {
    let mut stats = fs_stats(&volume.disk, Some(volume.used), time);
    stats["name"] = volume.name.as_str().into();
    if let Some(claim) = &volume.claim {
        stats["pvcRef"] = json!({"name": claim.as_str(), "namespace": pod.namespace()});
    }
    stats
}
