//! Reads the counters of all pods at one time.

use std::{
    collections::{HashMap, HashSet},
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use schema::{Object, ObjectExt};

use super::disk::{RemoteDisks, Space, used};
use crate::{
    cgroup::Usage,
    host::Host,
    node::machine::{Disk, disk, memory},
    pod::{config::pod_directory, spec},
    time::Time,
};

/// A rate is that of at least this time.
const BETWEEN: Duration = Duration::from_secs(5);
/// Volume directories by plugin: those that count as the pod's ephemeral storage if they are on disk, and the other
/// local ones. All else may be on the network.
const EPHEMERAL: [&str; 2] = ["kubernetes.io~empty-dir", "kubernetes.io~configmap"];
const LOCAL: [&str; 3] = ["kubernetes.io~secret", "kubernetes.io~projected", "kubernetes.io~downward-api"];

/// What is kept between two looks.
#[derive(Default)]
pub struct Meter {
    /// By group: when, nanoseconds of processors, and the rate since the time before.
    rates: Mutex<HashMap<String, (Time, u64, Option<u64>)>>,
    /// By pod: when, and what its volumes held.
    volumes: Mutex<HashMap<String, (Time, Vec<Volume>)>>,
    remote: RemoteDisks,
}

#[derive(Clone, Debug)]
pub struct Volume {
    pub name: String,
    /// Its claim, if it has one.
    pub claim: Option<String>,
    /// Whether it lies on the node's own disk and goes with the pod.
    pub ephemeral: bool,
    pub used: Space,
    pub disk: Disk,
}

#[derive(Clone, Debug, Default)]
pub struct Measured {
    pub usage: Usage,
    /// Billionths of a processor.
    pub rate: Option<u64>,
}

#[derive(Clone, Debug)]
pub struct Interface {
    pub name: String,
    /// Received: bytes, packets, errors, dropped; then the same of what was sent.
    pub counters: [u64; 8],
}

pub struct ContainerUsage {
    pub name: String,
    pub id: String,
    pub image: String,
    pub started: Time,
    /// With a slash before it, as cAdvisor names groups.
    pub group: String,
    pub measured: Measured,
    pub root: Space,
    pub logs: Space,
}

pub struct PodUsage {
    pub pod: Arc<Object>,
    pub group: String,
    pub measured: Measured,
    pub interfaces: Vec<Interface>,
    pub containers: Vec<ContainerUsage>,
    pub volumes: Vec<Volume>,
}

impl PodUsage {
    #[cfg(test)]
    pub fn of_memory(pod: Arc<Object>, used: u64) -> Self {
        let usage = Usage { working_set: used, ..Usage::default() };
        let measured = Measured { usage, rate: None };
        let container = ContainerUsage {
            name: "c".into(),
            id: String::new(),
            image: String::new(),
            started: Time(0),
            group: String::new(),
            measured: measured.clone(),
            root: Space::default(),
            logs: Space::default(),
        };
        let (group, containers) = (String::new(), vec![container]);
        Self { pod, group, measured, interfaces: Vec::new(), containers, volumes: Vec::new() }
    }

    /// Bytes and files on the node's disk that go with the pod.
    pub fn storage(&self) -> Space {
        let containers = self.containers.iter().map(|container| container.root + container.logs);
        let volumes = self.volumes.iter().filter(|volume| volume.ephemeral).map(|volume| volume.used);
        containers.chain(volumes).sum()
    }
}

pub struct Snapshot {
    pub time: Time,
    pub node: Measured,
    pub pods: Vec<PodUsage>,
}

impl Snapshot {
    /// Without anything that asks the runtime or the disk.
    pub fn of_memory_and_cpu(host: &Host) -> Self {
        let time = Time::now();
        let node = host.meter.measured("", node(), time);
        let pods = host.shown.list().into_iter().filter_map(|pod| of_pod(host, pod, time));
        let pods: Vec<PodUsage> = pods.collect();
        let groups: HashSet<&str> = pods
            .iter()
            .flat_map(|pod| pod.containers.iter().map(|container| container.group.as_str()).chain([pod.group.as_str()]))
            .chain([""])
            .collect();
        host.meter.rates.lock().retain(|group, _| groups.contains(group.as_str()));
        Self { time, node, pods }
    }

    pub async fn take(host: &Arc<Host>) -> Self {
        let mut snapshot = Self::of_memory_and_cpu(host);
        let layers: HashMap<String, Space> = match host.runtime.container_stats().await {
            Ok(stats) => {
                let value = |value: Option<crate::runtime::cri::UInt64Value>| value.map_or(0, |value| value.value);
                let layers = stats.into_iter().filter_map(|stats| {
                    let layer = stats.writable_layer?;
                    let space = Space { bytes: value(layer.used_bytes), files: value(layer.inodes_used) };
                    Some((stats.attributes?.id, space))
                });
                layers.collect()
            }
            Err(error) => {
                tracing::debug!(error = error.message(), "the runtime does not tell what containers have written");
                HashMap::new()
            }
        };
        let host = host.clone();
        let counted = tokio::task::spawn_blocking(move || {
            for pod in &mut snapshot.pods {
                let logs = crate::pod::config::log_directory(&host.options, &pod.pod);
                for container in &mut pod.containers {
                    container.root = layers.get(&container.id).copied().unwrap_or_default();
                    container.logs = used(&logs.join(&container.name));
                }
                pod.volumes = host.meter.volumes(&host, &pod.pod, snapshot.time);
            }
            let mut volumes = host.meter.volumes.lock();
            volumes.retain(|uid, _| snapshot.pods.iter().any(|pod| pod.pod.uid() == uid));
            drop(volumes);
            snapshot
        });
        counted.await.expect("counting does not panic")
    }
}

impl Meter {
    /// Makes the next snapshot count the volumes again.
    pub fn forget_volumes(&self) {
        self.volumes.lock().clear();
    }

    fn measured(&self, group: &str, usage: Usage, now: Time) -> Measured {
        let mut rates = self.rates.lock();
        let last = rates.get(group).copied();
        let rate = match last {
            Some((at, _, rate)) if now.since(at) < BETWEEN => return Measured { usage, rate },
            Some((at, cpu, _)) => {
                let passed = now.since(at).as_nanos().max(1);
                u64::try_from(u128::from(usage.cpu.saturating_sub(cpu)) * 1_000_000_000 / passed).ok()
            }
            None => None,
        };
        rates.insert(group.to_owned(), (now, usage.cpu, rate));
        Measured { usage, rate }
    }

    fn volumes(&self, host: &Host, pod: &Object, now: Time) -> Vec<Volume> {
        if let Some((at, volumes)) = self.volumes.lock().get(pod.uid())
            && now.since(*at) < host.options.volume_stats_interval
        {
            return volumes.clone();
        }
        let folders = pod_directory(&host.options, pod.uid()).join("volumes");
        let plugins = fs::read_dir(folders).into_iter().flatten().flatten();
        let places = plugins.flat_map(|plugin| fs::read_dir(plugin.path()).into_iter().flatten().flatten());
        let volumes: Vec<Volume> = places.filter_map(|place| volume(pod, &place.path(), &self.remote)).collect();
        self.volumes.lock().insert(pod.uid().to_owned(), (now, volumes.clone()));
        volumes
    }
}

fn volume(pod: &Object, path: &Path, remote: &RemoteDisks) -> Option<Volume> {
    let plugin = path.parent()?.file_name()?.to_str()?;
    let folder = path.file_name()?.to_str()?;
    let entries = pod.items("/spec/volumes");
    let own = entries.iter().find(|entry| entry["name"] == folder);
    // What stands behind a claim has the name of its persistent volume, which the pod does not know.
    let claimed = || {
        let mut claims = entries.iter().filter(|entry| entry.get("persistentVolumeClaim").is_some());
        claims.next().filter(|_| claims.next().is_none())
    };
    let entry = own.or_else(claimed)?;
    let claim = entry.pointer("/persistentVolumeClaim/claimName").and_then(Object::as_str).map(str::to_owned);
    let is_local = EPHEMERAL.contains(&plugin) || LOCAL.contains(&plugin);
    let found = if is_local { disk(path).ok()? } else { remote.get(path)? };
    let in_memory = entry.pointer("/emptyDir/medium").is_some_and(|medium| medium != "");
    let ephemeral = EPHEMERAL.contains(&plugin) && !in_memory;
    // A whole file system knows how much it holds.
    let used = if !is_local || in_memory {
        let bytes = u64::try_from(found.capacity - found.free).unwrap_or(0);
        Space { bytes, files: u64::try_from(found.inodes - found.inodes_free).unwrap_or(0) }
    } else {
        used(path)
    };
    Some(Volume { name: entry.text("/name").to_owned(), claim, ephemeral, used, disk: found })
}

fn of_pod(host: &Host, pod: Arc<Object>, time: Time) -> Option<PodUsage> {
    let group = host.cgroups.of_pod(&pod);
    let usage = host.cgroups.usage(&group).ok()?;
    let lists = ["/status/containerStatuses", "/status/initContainerStatuses", "/status/ephemeralContainerStatuses"];
    let running = lists.into_iter().flat_map(|list| pod.items(list));
    let running = running.filter(|status| status["state"].get("running").is_some());
    let containers = running.filter_map(|status| {
        let id = status.text("/containerID").split_once("://")?.1;
        let own = host.cgroups.of_container(&group, id)?;
        let usage = host.cgroups.usage(&own).ok()?;
        let group = format!("/{own}");
        Some(ContainerUsage {
            name: status.text("/name").to_owned(),
            id: id.to_owned(),
            image: status.text("/image").to_owned(),
            started: Time::parse(status.text("/state/running/startedAt")),
            measured: host.meter.measured(&group, usage, time),
            group,
            root: Space::default(),
            logs: Space::default(),
        })
    });
    let containers = containers.collect();
    let process = host.cgroups.a_process(&group).filter(|_| !spec::is_host_network(&pod));
    let interfaces =
        process.map_or_else(Vec::new, |process| interfaces(&PathBuf::from(format!("/proc/{process}/net/dev"))));
    let group = format!("/{group}");
    let measured = host.meter.measured(&group, usage, time);
    Some(PodUsage { group, measured, interfaces, containers, volumes: Vec::new(), pod })
}

/// Of a table like /proc/net/dev. Loopback is nobody's traffic.
pub fn interfaces(table: &Path) -> Vec<Interface> {
    let text = fs::read_to_string(table).unwrap_or_default();
    let lines = text.lines().filter_map(|line| {
        let (name, counters) = line.split_once(':')?;
        let counters: Vec<u64> = counters.split_whitespace().filter_map(|counter| counter.parse().ok()).collect();
        let (received, sent) = (counters.get(..4)?, counters.get(8..12)?);
        let counters = [received, sent].concat().try_into().ok()?;
        Some(Interface { name: name.trim().to_owned(), counters })
    });
    lines.filter(|interface| interface.name != "lo").collect()
}

/// The whole machine, as cgroups would count it.
fn node() -> Usage {
    let bytes = |line: &str| memory(line).ok().and_then(|bytes| u64::try_from(bytes).ok()).unwrap_or(0);
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let ticks = stat.lines().next().map_or(0, |line| {
        let fields = line.split_whitespace().skip(1).enumerate();
        // Idle and waiting for disks is no use, guests are counted with their hosts already.
        let busy = fields.filter(|(index, _)| ![3, 4, 8, 9].contains(index));
        busy.filter_map(|(_, ticks)| ticks.parse::<u64>().ok()).sum::<u64>()
    });
    let (used, working_set) = node_memory(bytes);
    let processes = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let processes = processes.split(['/', ' ']).nth(4).and_then(|count| count.parse().ok());
    Usage {
        // The kernel shows hundredths of seconds, whatever it counts in.
        cpu: ticks.saturating_mul(10_000_000),
        memory: used,
        working_set,
        rss: bytes("AnonPages"),
        processes: processes.unwrap_or(0),
        swap: bytes("SwapTotal").saturating_sub(bytes("SwapFree")),
        ..Usage::default()
    }
}

/// Usage and working set by the lines of /proc/meminfo: anonymous and file pages. The kernel's own caches do not count,
/// since it frees them when memory is needed.
fn node_memory(bytes: impl Fn(&'static str) -> u64) -> (u64, u64) {
    let used: u64 = ["AnonPages", "Cached", "Buffers", "SwapCached"].into_iter().map(&bytes).sum();
    (used, used.saturating_sub(bytes("Inactive(file)")))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kernel_caches_are_not_used_memory() {
        let lines = [
            ("MemTotal", 1000),
            ("MemFree", 50),
            ("SReclaimable", 600),
            ("AnonPages", 200),
            ("Cached", 150),
            ("Inactive(file)", 100),
        ];
        let lines = HashMap::from(lines);
        assert_eq!(node_memory(|line| lines.get(line).copied().unwrap_or(0)), (350, 250));
    }

    #[test]
    fn only_local_disk_volumes_are_ephemeral_storage() {
        let root = tempfile::tempdir().unwrap();
        for (plugin, source, ephemeral) in [
            ("empty-dir", json!({"emptyDir": {}}), true),
            ("configmap", json!({"configMap": {}}), true),
            ("empty-dir", json!({"emptyDir": {"medium": "Memory"}}), false),
            ("secret", json!({"secret": {}}), false),
            ("nfs", json!({"nfs": {}}), false),
            ("image", json!({"image": {}}), false),
        ] {
            let path = root.path().join(format!("kubernetes.io~{plugin}/v"));
            fs::create_dir_all(&path).unwrap();
            let mut entry = source.clone();
            entry["name"] = "v".into();
            let found = volume(&json!({"spec": {"volumes": [entry]}}), &path, &RemoteDisks::default());
            assert_eq!(found.is_some_and(|volume| volume.ephemeral), ephemeral, "{source}");
        }
    }
}
