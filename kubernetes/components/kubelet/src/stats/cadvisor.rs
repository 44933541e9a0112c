//! `/metrics/cadvisor`: the series that dashboards use, under cAdvisor's names.

use std::{
    collections::{BTreeMap, HashMap},
    path::Path,
};

use api_types::{ApiObject, core::Pod};
use prometheus::proto::MetricType::{self, COUNTER, GAUGE};

use super::{DiskUsage, Snapshot, disk::file_system, proc::interfaces};
use crate::{
    cgroup::{
        Usage,
        activity::{BlockIo, Details, Throttling, device_path},
        pressure,
    },
    host::Host,
    metrics::exposition::{Page, number, seconds},
    time::Time,
};

/// The cgroup of the machine, a pod or a container.
struct Cgroup<'a> {
    path: &'a str,
    labels: [(&'a str, &'a str); 6],
    usage: Usage,
    details: Details,
    started: Time,
    root: Option<DiskUsage>,
}

/// A metric's name, type, help and value. The value is `None` for a cgroup that the metric does not apply to.
type Series = (&'static str, MetricType, &'static str, fn(&Cgroup) -> Option<f64>);

const CPU_USAGE: &str = "container_cpu_usage_seconds_total";

const SERIES: [Series; 22] = [
    (CPU_USAGE, COUNTER, "CPU time", |cgroup| Some(seconds(cgroup.usage.cpu))),
    ("container_memory_usage_bytes", GAUGE, "Memory in use", |cgroup| Some(number(cgroup.usage.memory))),
    ("container_memory_working_set_bytes", GAUGE, "Working set", |cgroup| Some(number(cgroup.usage.working_set))),
    ("container_memory_rss", GAUGE, "Anonymous memory", |cgroup| Some(number(cgroup.usage.rss))),
    ("container_memory_cache", GAUGE, "Page cache", |cgroup| {
        Some(number(cgroup.usage.memory.saturating_sub(cgroup.usage.rss)))
    }),
    ("container_memory_swap", GAUGE, "Swap in use", |cgroup| Some(number(cgroup.usage.swap))),
    ("container_processes", GAUGE, "Processes", |cgroup| Some(number(cgroup.usage.processes))),
    ("container_last_seen", GAUGE, "Time of this measurement", |_| {
        Some(seconds(u64::try_from(Time::now().0).ok()?).floor())
    }),
    ("container_start_time_seconds", GAUGE, "Start time", |cgroup| {
        u64::try_from(cgroup.started.0).ok().filter(|started| *started > 0).map(seconds)
    }),
    ("container_spec_memory_limit_bytes", GAUGE, "Memory limit, 0 for none", |cgroup| {
        Some(number(cgroup.usage.memory_limit))
    }),
    ("container_spec_cpu_shares", GAUGE, "CPU shares", |cgroup| cgroup.details.shares.map(number)),
    ("container_spec_cpu_quota", GAUGE, "CPU quota", |cgroup| cgroup.details.quota_microseconds.map(number)),
    ("container_spec_cpu_period", GAUGE, "CPU period", |cgroup| cgroup.details.period_microseconds.map(number)),
    ("container_cpu_user_seconds_total", COUNTER, "CPU time in user mode", |cgroup| {
        Some(seconds(cgroup.details.user_nanoseconds))
    }),
    ("container_cpu_system_seconds_total", COUNTER, "CPU time in the kernel", |cgroup| {
        Some(seconds(cgroup.details.system_nanoseconds))
    }),
    ("container_memory_max_usage_bytes", GAUGE, "Peak memory", |cgroup| cgroup.details.memory_peak.map(number)),
    ("container_fs_inodes_total", GAUGE, "Inodes in the writable layer", |cgroup| Some(number(cgroup.root?.files))),
    ("container_threads", GAUGE, "Threads", |cgroup| Some(number(cgroup.usage.threads))),
    ("container_threads_max", GAUGE, "Thread limit, 0 for none", |cgroup| {
        Some(number(cgroup.details.threads_max.unwrap_or(0)))
    }),
    ("container_memory_failcnt", COUNTER, "Times that memory reached its limit", |cgroup| {
        Some(number(cgroup.details.memory_limit_hits))
    }),
    ("container_memory_mapped_file", GAUGE, "Mapped page cache", |cgroup| {
        Some(number(cgroup.details.mapped_file_bytes))
    }),
    ("container_oom_events_total", COUNTER, "OOM kills", |cgroup| Some(number(cgroup.usage.oom_kills))),
];

/// The names of an interface's counters, in their order.
const NETWORK: [&str; 8] = [
    "container_network_receive_bytes_total",
    "container_network_receive_packets_total",
    "container_network_receive_errors_total",
    "container_network_receive_packets_dropped_total",
    "container_network_transmit_bytes_total",
    "container_network_transmit_packets_total",
    "container_network_transmit_errors_total",
    "container_network_transmit_packets_dropped_total",
];

const THROTTLING: [(&str, &str, fn(&Throttling) -> f64); 3] = [
    ("container_cpu_cfs_periods_total", "Periods under a CPU limit", |cpu| number(cpu.periods)),
    ("container_cpu_cfs_throttled_periods_total", "Throttled periods", |cpu| number(cpu.throttled_periods)),
    ("container_cpu_cfs_throttled_seconds_total", "Throttled time", |cpu| seconds(cpu.throttled_nanoseconds)),
];

const BLOCK_IO: [(&str, &str, fn(&BlockIo) -> u64); 4] = [
    ("container_fs_reads_total", "Reads from a block device", |io| io.reads),
    ("container_fs_writes_total", "Writes to a block device", |io| io.writes),
    ("container_fs_reads_bytes_total", "Bytes read from a block device", |io| io.read_bytes),
    ("container_fs_writes_bytes_total", "Bytes written to a block device", |io| io.written_bytes),
];

/// As upstream, a pod's network counters have the label of `pause_image`, because many queries select `image!=""`.
pub fn text(host: &Host, snapshot: &Snapshot, pause_image: &str, image_directory: &Path) -> String {
    let machine = &host.machine;
    let mut page = Page::default();
    let cgroups = cgroups(host, snapshot);
    let time = Some(snapshot.time);
    for (name, kind, help, value) in SERIES {
        let mut family = page.family(name, kind, help);
        for cgroup in &cgroups {
            let Some(value) = value(cgroup) else { continue };
            let mut labels = cgroup.labels.to_vec();
            if name == CPU_USAGE {
                labels.insert(1, ("cpu", "total"));
            }
            family.sample(&labels, value, time);
        }
    }
    add_activity(&mut page, host, &cgroups, time);
    add_file_systems(&mut page, host, &cgroups, image_directory, time);
    for resource in pressure::RESOURCES {
        let measured =
            cgroups.iter().filter_map(|cgroup| Some((cgroup, host.cgroups.pressure(cgroup.path, resource)?)));
        let measured: Vec<_> = measured.collect();
        for (state, help) in
            [("stalled", "Time in which all tasks waited"), ("waiting", "Time in which any task waited")]
        {
            let mut family =
                page.family(&format!("container_pressure_{resource}_{state}_seconds_total"), COUNTER, help);
            for (cgroup, pressure) in &measured {
                let stalls = if state == "stalled" { &pressure.full } else { &pressure.some };
                family.sample(&cgroup.labels, number(stalls.total) / 1e6, time);
            }
        }
    }
    let mut of_node = interfaces(Path::new("/proc/net/dev"));
    // These are the other ends of the pods' interfaces.
    of_node.retain(|interface| !interface.name.starts_with("veth"));
    let of_pods =
        snapshot.pods.iter().map(|pod| (labels(&pod.cgroup, "", "", pause_image, Some(&pod.pod)), &pod.interfaces));
    let networks: Vec<_> = of_pods.chain([(labels("/", "", "", "", None), &of_node)]).collect();
    for (index, name) in NETWORK.into_iter().enumerate() {
        let mut family = page.family(name, COUNTER, "A counter of a network interface");
        for (labels, interfaces) in &networks {
            for interface in *interfaces {
                let mut labels = labels.to_vec();
                labels.insert(3, ("interface", &interface.name));
                family.sample(&labels, number(interface.counters[index]), time);
            }
        }
    }
    page.gauge("machine_cpu_cores", "Logical CPUs").sample(&[], number(machine.cpus.unsigned_abs()), None);
    page.gauge("machine_memory_bytes", "Memory capacity").sample(&[], number(machine.memory.unsigned_abs()), None);
    page.encode()
}

/// The node's file systems, and the containers' writable layers.
fn add_file_systems(page: &mut Page, host: &Host, cgroups: &[Cgroup], image_directory: &Path, time: Option<Time>) {
    let images = file_system(image_directory);
    let others = [Path::new("/"), &host.options.root_dir].into_iter().filter_map(file_system);
    let disks: BTreeMap<_, _> = others.chain(images.clone()).collect();
    let mut rows = Vec::new();
    for (device, disk) in &disks {
        let mut labels = labels("/", "", "", "", None).to_vec();
        labels.insert(1, ("device", device));
        rows.push((labels, [disk.capacity - disk.free, disk.capacity].map(|bytes| Some(bytes.unsigned_abs()))));
    }
    let capacity = images.map(|(_, disk)| disk.capacity.unsigned_abs());
    rows.extend(cgroups.iter().filter_map(|one| Some((one.labels.to_vec(), [Some(one.root?.bytes), capacity]))));
    let series =
        [("container_fs_usage_bytes", "Bytes in use"), ("container_fs_limit_bytes", "Size of the file system")];
    for (index, (name, help)) in series.into_iter().enumerate() {
        let mut family = page.gauge(name, help);
        for (labels, bytes) in rows.iter().filter_map(|(labels, values)| Some((labels, values[index]?))) {
            family.sample(labels, number(bytes), time);
        }
    }
}

fn add_activity(page: &mut Page, host: &Host, cgroups: &[Cgroup], time: Option<Time>) {
    let limited = cgroups.iter().filter_map(|cgroup| Some((cgroup, host.cgroups.throttling(cgroup.path)?)));
    let limited: Vec<_> = limited.collect();
    for (name, help, value) in THROTTLING {
        let mut family = page.family(name, COUNTER, help);
        for (cgroup, throttling) in &limited {
            family.sample(&cgroup.labels, value(throttling), time);
        }
    }
    let mut paths = HashMap::new();
    let mut used = Vec::new();
    for cgroup in cgroups {
        for (device, io) in host.cgroups.block_io(cgroup.path) {
            let path = paths.entry(device).or_insert_with_key(|device| device_path(device));
            used.extend(path.clone().map(|path| (cgroup, path, io)));
        }
    }
    for (name, help, value) in BLOCK_IO {
        let mut family = page.family(name, COUNTER, help);
        for (cgroup, device, io) in &used {
            let mut labels = cgroup.labels.to_vec();
            labels.insert(1, ("device", device));
            family.sample(&labels, number(value(io)), time);
        }
    }
}

fn labels<'a>(
    id: &'a str,
    container: &'a str,
    name: &'a str,
    image: &'a str,
    pod: Option<&'a Pod>,
) -> [(&'a str, &'a str); 6] {
    let (namespace, pod) = pod.map_or(("", ""), |pod| (pod.namespace(), pod.name()));
    [("container", container), ("id", id), ("image", image), ("name", name), ("namespace", namespace), ("pod", pod)]
}

fn cgroups<'a>(host: &Host, snapshot: &'a Snapshot) -> Vec<Cgroup<'a>> {
    let parent = |path, pod, usage| Cgroup {
        path,
        labels: labels(path, "", "", "", pod),
        usage,
        details: host.cgroups.details(path),
        started: Time(0),
        root: None,
    };
    let mut cgroups = vec![parent("/", None, snapshot.node.usage)];
    for pod in &snapshot.pods {
        cgroups.push(parent(&pod.cgroup, Some(&pod.pod), pod.measured.usage));
        for container in &pod.containers {
            let Some(path) = container.cgroup.as_deref() else { continue };
            cgroups.push(Cgroup {
                path,
                labels: labels(path, &container.name, &container.id, &container.image, Some(&pod.pod)),
                usage: container.measured.usage,
                details: host.cgroups.details(path),
                started: container.started,
                root: Some(container.root),
            });
        }
    }
    cgroups
}
