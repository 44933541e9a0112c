//! Measures all pods at once, and caches what is expensive or needs an earlier sample.

use std::{
    collections::{HashMap, HashSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use api_types::{
    ApiObject,
    core::{ContainerStatus, Pod, StorageMedium, Volume},
};
use futures::{StreamExt, future::join_all, stream};
use parking_lot::Mutex;
use tokio::{sync::OnceCell, time::timeout};

use super::{
    claims,
    disk::{DiskUsage, disk_usage},
    proc,
    snapshot::{ContainerUsage, Measured, PodUsage, Snapshot, VolumeUsage},
};
use crate::{
    blocking,
    cgroup::Usage,
    disk::Disk,
    host::Host,
    paths::{log_directory, pod_directory},
    runtime::cri,
    spec,
    time::Time,
    volume::{
        self, directories,
        usage::{Measurement, Meter, MeteredVolume},
    },
};

/// The shortest time over which a CPU rate is computed.
const MIN_RATE_WINDOW: Duration = Duration::from_secs(5);
/// The plugins whose volumes count as the pod's ephemeral storage if they are on disk.
const EPHEMERAL: [&str; 2] = ["kubernetes.io~empty-dir", "kubernetes.io~configmap"];
/// The other local plugins. The volumes of any further plugin may be on the network.
const LOCAL: [&str; 3] = ["kubernetes.io~secret", "kubernetes.io~projected", "kubernetes.io~downward-api"];
/// How long a snapshot waits for the files of local volumes to be counted. Eviction needs current figures, but a
/// container may have mounted a share over its emptyDir.
const LOCAL_WAIT: Duration = Duration::from_secs(10);
/// How long the CPU and memory usage of all pods waits for the runtime's figures of one. Kata's shim does not answer
/// while a backup has frozen its pod.
const RUNTIME_WAIT: Duration = Duration::from_secs(2);
/// How many measurements a snapshot waits for at a time.
const PARALLEL: usize = 8;
/// The names of the system containers, which are also the keys of their CPU samples.
const SYSTEM_CONTAINERS: [&str; 3] = ["pods", "kubelet", "runtime"];

pub struct StatsProvider {
    host: Arc<Host>,
    /// The last sample of each pod by its cgroup, and of each container by its id.
    cpu_samples: Mutex<HashMap<String, CpuSample>>,
    /// The measurements of the volumes that are neither claims nor CSI volumes, by path.
    volumes: Mutex<HashMap<PathBuf, Arc<Mutex<Measurement>>>>,
    pause_image: OnceCell<String>,
}

#[derive(Clone, Copy)]
struct CpuSample {
    time: Time,
    nanoseconds: u64,
    nano_cores: Option<u64>,
}

impl StatsProvider {
    pub fn new(host: Arc<Host>) -> Arc<Self> {
        Arc::new(Self { host, cpu_samples: Mutex::default(), volumes: Mutex::default(), pause_image: OnceCell::new() })
    }

    /// A snapshot without disk usage. It asks the runtime only about pods with a container that has no cgroup.
    pub(crate) async fn cpu_and_memory(&self) -> Snapshot {
        let mut calls = Vec::new();
        for pod in self.host.status_cache.list() {
            if self.lacks_container_cgroup(&pod) {
                calls.push(timeout(RUNTIME_WAIT, self.host.runtime.list_stats(Some(pod.uid().to_owned()))));
            }
        }
        let answers = join_all(calls).await;
        let stats: Vec<cri::ContainerStats> =
            answers.into_iter().filter_map(|answer| answer.ok()?.ok()).flatten().collect();
        self.measure(&stats)
    }

    /// Under runtimes such as Kata, the containers' cgroups are inside a virtual machine.
    fn lacks_container_cgroup(&self, pod: &Pod) -> bool {
        let cgroups = &self.host.cgroups;
        let pod_path = cgroups.pod_path(pod);
        spec::container_statuses(pod).filter_map(running_id).any(|id| cgroups.container_path(&pod_path, id).is_none())
    }

    /// Reads the cgroups. A container that has none gets its usage from the runtime's `stats`.
    fn measure(&self, stats: &[cri::ContainerStats]) -> Snapshot {
        let time = Time::now();
        let node = self.measured("", proc::node_usage(), time);
        let pods = self.host.status_cache.list().into_iter().filter_map(|pod| self.pod_usage(pod, stats, time));
        let pods: Vec<PodUsage> = pods.collect();
        let mut keys: HashSet<&str> = SYSTEM_CONTAINERS.into_iter().chain([""]).collect();
        for pod in &pods {
            keys.insert(&pod.cgroup);
            keys.extend(pod.containers.iter().map(|container| container.id.as_str()));
        }
        self.cpu_samples.lock().retain(|key, _| keys.contains(key.as_str()));
        Snapshot { time, node, pods }
    }

    pub async fn snapshot(self: &Arc<Self>) -> Snapshot {
        let stats = self.host.runtime.container_stats(self.host.pod_uids()).await;
        let stats =
            stats.inspect_err(|error| tracing::debug!(error = error.message(), "failed to get container stats"));
        let stats = stats.unwrap_or_default();
        let mut snapshot = self.measure(&stats);
        let layers = stats.into_iter().filter_map(|stats| Some((stats.attributes?.id, stats.writable_layer?.into())));
        let layers: HashMap<String, DiskUsage> = layers.collect();
        let mut on_disk = self.read_directories(&snapshot).await.unwrap_or_default();
        for container in snapshot.pods.iter_mut().flat_map(|pod| &mut pod.containers) {
            container.root = layers.get(&container.id).copied().unwrap_or_default();
            container.logs = on_disk.logs.remove(&container.id).unwrap_or_default();
        }
        for usage in &mut snapshot.pods {
            usage.files = on_disk.files.remove(usage.pod.uid()).unwrap_or_default();
        }
        self.add_volumes(&mut snapshot, on_disk.volumes).await;
        snapshot
    }

    /// The image of the sandboxes, for labels. It is empty while the runtime neither reports nor pins one.
    pub async fn pause_image(&self) -> &str {
        let runtime = &self.host.runtime;
        let find = || async {
            match runtime.sandbox_image().await.map_err(drop)? {
                Some(image) => Ok(image),
                None => pinned_name(runtime.images().await.map_err(drop)?).ok_or(()),
            }
        };
        self.pause_image.get_or_try_init(find).await.map_or("", String::as_str)
    }

    /// The name, cgroup and usage of each. Eviction does not need them, so they are not part of a snapshot.
    pub(crate) async fn system_containers(&self) -> Vec<(&'static str, String, Measured)> {
        let cgroups = &self.host.cgroups;
        let own = proc::cgroup("self");
        // A runtime in the kubelet's cgroup is already counted.
        let runtime = proc::cgroup_of_server(&self.host.options.runtime_endpoint).await;
        let runtime = runtime.filter(|path| Some(path) != own.as_ref());
        let paths = SYSTEM_CONTAINERS.into_iter().zip([Some(cgroups.pods_path()), own, runtime]);
        let measured = paths.filter_map(|(name, path)| {
            let usage = cgroups.usage(path.as_deref()?).ok()?;
            Some((name, path?, self.measured(name, usage, Time::now())))
        });
        measured.collect()
    }

    /// Makes the next snapshot measure the volumes again.
    pub(crate) fn invalidate_volumes(&self) {
        self.volumes.lock().values().for_each(|measurement| measurement.lock().next = None);
    }

    fn pod_usage(&self, pod: Arc<Pod>, stats: &[cri::ContainerStats], time: Time) -> Option<PodUsage> {
        let cgroups = &self.host.cgroups;
        let pod_path = cgroups.pod_path(&pod);
        let usage = cgroups.usage(&pod_path).ok()?;
        let containers = spec::container_statuses(&pod).filter_map(|status| {
            let running = status.state.running.as_ref()?;
            let id = running_id(status)?;
            let path = cgroups.container_path(&pod_path, id);
            let (usage, time) = match &path {
                Some(path) => (cgroups.usage(path).ok()?, time),
                None => reported_usage(stats, id)?,
            };
            Some(ContainerUsage {
                name: status.name.clone(),
                id: id.to_owned(),
                image: status.image.clone(),
                started: Time::from_api(running.started_at),
                measured: self.measured(id, usage, time),
                cgroup: path.map(|path| format!("/{path}")),
                ..ContainerUsage::default()
            })
        });
        let containers = containers.collect();
        let interfaces = if pod.spec.host_network {
            Vec::new()
        } else {
            cgroups.find_in_processes(&pod_path, proc::pod_interfaces).unwrap_or_default()
        };
        let cgroup = format!("/{pod_path}");
        let measured = self.measured(&cgroup, usage, time);
        Some(PodUsage {
            cgroup,
            measured,
            interfaces,
            containers,
            volumes: Vec::new(),
            files: DiskUsage::default(),
            pod,
        })
    }

    fn measured(&self, key: &str, usage: Usage, now: Time) -> Measured {
        let mut samples = self.cpu_samples.lock();
        let nano_cores = match samples.get(key) {
            Some(last) if now.since(last.time) < MIN_RATE_WINDOW => {
                return Measured { usage, nano_cores: last.nano_cores };
            }
            Some(last) => {
                let passed = now.since(last.time).as_nanos().max(1);
                u64::try_from(u128::from(usage.cpu.saturating_sub(last.nanoseconds)) * 1_000_000_000 / passed).ok()
            }
            None => None,
        };
        samples.insert(key.to_owned(), CpuSample { time: now, nanoseconds: usage.cpu, nano_cores });
        Measured { usage, nano_cores }
    }

    async fn read_directories(&self, snapshot: &Snapshot) -> io::Result<OnDisk> {
        let options = &self.host.options;
        let mut logs = Vec::new();
        let mut volumes = Vec::new();
        for PodUsage { pod, containers, .. } in &snapshot.pods {
            let directory = log_directory(options, pod);
            logs.extend(containers.iter().map(|one| (one.id.clone(), directory.join(one.name.as_str()))));
            volumes.push((pod.clone(), pod_directory(options, pod.uid())));
        }
        let read = move || {
            let mut found = OnDisk::default();
            found.logs.extend(logs.iter().map(|(id, directory)| (id.clone(), disk_usage(directory))));
            for (pod, directory) in &volumes {
                found.files.insert(pod.uid().to_owned(), own_files(directory));
                let entries = directories::entries(&directory.join("volumes"))
                    .flat_map(|plugin| directories::entries(&plugin.path()));
                found.volumes.extend(entries.filter_map(|entry| PlainVolume::at(pod, &entry.path())));
            }
            Ok(found)
        };
        // Eviction waits for this, so it must not queue behind the measurements of volumes that hang.
        blocking::on_path(&options.root_dir.join("pods"), read).await
    }

    async fn add_volumes(&self, snapshot: &mut Snapshot, plain: Vec<PlainVolume>) {
        let start = Instant::now();
        let interval = self.host.options.volume_stats_interval;
        let mut wanted = Vec::new();
        {
            let mut measurements = self.volumes.lock();
            let mut known = std::mem::take(&mut *measurements);
            for PlainVolume { path, mut metered, ephemeral, wait } in plain {
                metered.measurement = known.remove(&path).unwrap_or_default();
                measurements.insert(path, metered.measurement.clone());
                wanted.push((Arc::new(metered), ephemeral, wait));
            }
        }
        wanted.extend(self.host.metered_volumes.list().into_iter().map(|volume| (volume, false, claims::WAIT)));
        // The shortest deadlines come first, or they would pass in the queue.
        wanted.sort_by_key(|(_, _, wait)| *wait);
        let measure = wanted.into_iter().map(|(volume, ephemeral, wait)| async move {
            let volume::Usage { capacity, available, used, inodes, inodes_free, inodes_used } =
                claims::usage(&volume, interval, start + wait).await?;
            let usage = VolumeUsage {
                name: volume.name.clone(),
                claim: volume.claim.clone(),
                ephemeral,
                used: DiskUsage { bytes: used.unsigned_abs(), files: inodes_used.unsigned_abs() },
                disk: Disk { capacity, free: available, available, inodes, inodes_free },
            };
            Some((volume.pod.clone(), usage))
        });
        let measured: Vec<_> = stream::iter(measure.collect::<Vec<_>>()).buffer_unordered(PARALLEL).collect().await;
        for (uid, usage) in measured.into_iter().flatten() {
            if let Some(pod) = snapshot.pods.iter_mut().find(|pod| pod.pod.metadata.uid == uid) {
                pod.volumes.push(usage);
            }
        }
        snapshot.pods.iter_mut().for_each(|pod| pod.volumes.sort_by(|one, other| one.name.cmp(&other.name)));
    }
}

/// The runtime's id of the container, if it runs.
fn running_id(status: &ContainerStatus) -> Option<&str> {
    let (_, id) = status.container_id.split_once("://")?;
    status.state.running.is_some().then_some(id)
}

/// What the runtime has measured of the container `id`, and when. It has no figures for one that has exited.
fn reported_usage(stats: &[cri::ContainerStats], id: &str) -> Option<(Usage, Time)> {
    let own = stats.iter().find(|one| one.attributes.as_ref().is_some_and(|container| container.id == id))?;
    let cpu = own.cpu.as_ref()?;
    let memory = own.memory.as_ref()?;
    let value = |value: Option<cri::UInt64Value>| value.map_or(0, |value| value.value);
    let usage = Usage {
        cpu: cpu.usage_core_nano_seconds?.value,
        memory: value(memory.usage_bytes),
        working_set: memory.working_set_bytes?.value,
        rss: value(memory.rss_bytes),
        page_faults: value(memory.page_faults),
        major_page_faults: value(memory.major_page_faults),
        ..Usage::default()
    };
    Some((usage, Time(cpu.timestamp)))
}

/// containerd 2 only pins its pause image. Any pod can add a name to that image, so nothing may be run by this one.
fn pinned_name(images: Vec<cri::Image>) -> Option<String> {
    let pinned = images.into_iter().filter(|image| image.pinned);
    pinned.flat_map(|image| [image.repo_tags, image.repo_digests].concat()).min_by_key(|name| !name.contains("pause"))
}

/// The hosts file and the termination messages in a pod's directory.
fn own_files(directory: &Path) -> DiskUsage {
    ["etc-hosts", "containers"].into_iter().map(|name| disk_usage(&directory.join(name))).sum()
}

/// What the pods have in the kubelet's own directories.
#[derive(Default)]
struct OnDisk {
    /// By container id.
    logs: HashMap<String, DiskUsage>,
    /// By pod uid.
    files: HashMap<String, DiskUsage>,
    volumes: Vec<PlainVolume>,
}

/// A volume that is neither a claim nor a CSI volume. It is found on disk, since a pod that is terminating when the
/// kubelet starts does not mount its volumes again.
struct PlainVolume {
    path: PathBuf,
    metered: MeteredVolume,
    ephemeral: bool,
    wait: Duration,
}

impl PlainVolume {
    fn at(pod: &Pod, path: &Path) -> Option<Self> {
        let plugin = path.parent()?.file_name()?.to_str()?;
        let directory = path.file_name()?.to_str()?;
        let is_metered = |volume: &Volume| volume.csi.is_some() || volume::claim::name(pod, volume).is_some();
        let volume = pod.spec.volumes.iter().find(|volume| volume.name == directory && !is_metered(volume))?;
        let is_local = EPHEMERAL.contains(&plugin) || LOCAL.contains(&plugin);
        let in_memory = volume.empty_dir.as_ref().is_some_and(|source| source.medium != StorageMedium::Unset);
        // A volume that is a file system of its own needs no walk.
        let meter = if !is_local || in_memory { Meter::FileSystem(path.into()) } else { Meter::Directory(path.into()) };
        let pod = pod.metadata.uid.clone();
        let name = volume.name.clone();
        Some(Self {
            path: path.into(),
            metered: MeteredVolume { pod, name, claim: None, meter, measurement: Arc::default() },
            ephemeral: EPHEMERAL.contains(&plugin) && !in_memory,
            wait: if is_local { LOCAL_WAIT } else { claims::WAIT },
        })
    }
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_local_disk_volumes_are_ephemeral_storage() {
        for (plugin, source, ephemeral) in [
            ("empty-dir", json!({"emptyDir": {}}), true),
            ("configmap", json!({"configMap": {}}), true),
            ("empty-dir", json!({"emptyDir": {"medium": "Memory"}}), false),
            ("secret", json!({"secret": {}}), false),
            ("nfs", json!({"nfs": {}}), false),
            ("image", json!({"image": {}}), false),
        ] {
            let path = PathBuf::from(format!("kubernetes.io~{plugin}/v"));
            let mut entry = source.clone();
            entry["name"] = "v".into();
            let pod = Pod::from_json(&json!({"spec": {"volumes": [entry]}})).unwrap();
            let found = PlainVolume::at(&pod, &path);
            assert_eq!(found.is_some_and(|volume| volume.ephemeral), ephemeral, "{source}");
        }
    }

    #[test]
    fn the_runtime_supplies_the_usage_of_a_container_unless_it_has_exited() {
        let value = |value: u64| Some(cri::UInt64Value { value });
        let listed = |id: &str| cri::ContainerStats {
            attributes: Some(cri::ContainerAttributes { id: id.into(), ..Default::default() }),
            ..Default::default()
        };
        let running = cri::ContainerStats {
            cpu: Some(cri::CpuUsage { timestamp: 7, usage_core_nano_seconds: value(5), ..Default::default() }),
            memory: Some(cri::MemoryUsage { working_set_bytes: value(2), usage_bytes: value(3), ..Default::default() }),
            ..listed("running")
        };
        let stats = [listed("exited"), running];
        let usage = Usage { cpu: 5, memory: 3, working_set: 2, ..Usage::default() };
        assert_eq!(reported_usage(&stats, "running"), Some((usage, Time(7))));
        assert_eq!(reported_usage(&stats, "exited"), None);
        assert_eq!(reported_usage(&stats, "unknown"), None);
    }

    #[test]
    fn the_pause_image_is_among_the_pinned_ones() {
        let images = [("other/pause:1", false), ("app:1", true), ("mirror/pause:3", true)];
        let images =
            images.map(|(name, pinned)| cri::Image { repo_tags: vec![name.into()], pinned, ..Default::default() });
        assert_eq!(pinned_name(images[..1].to_vec()), None);
        assert_eq!(pinned_name(images.to_vec()).unwrap(), "mirror/pause:3");
    }
}
