//! Measures all pods at once, and caches what is expensive or needs an earlier sample.

use std::{
    collections::{HashMap, HashSet},
    fs,
    path::Path,
    sync::Arc,
    time::Duration,
};

use api_types::{
    ApiObject, Str,
    core::{Pod, StorageMedium, Volume},
};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::{
    claims,
    disk::{DiskUsage, RemoteDisks, disk_usage},
    proc,
    snapshot::{ContainerUsage, Measured, PodUsage, Snapshot, VolumeUsage},
};
use crate::{
    cgroup::Usage,
    host::Host,
    node::machine::{Disk, disk},
    paths::{log_directory, pod_directory},
    spec,
    time::Time,
    volume::{self, usage::MeteredVolume},
};

/// The shortest time over which a CPU rate is computed.
const MIN_RATE_WINDOW: Duration = Duration::from_secs(5);
/// The plugins whose volumes count as the pod's ephemeral storage if they are on disk.
const EPHEMERAL: [&str; 2] = ["kubernetes.io~empty-dir", "kubernetes.io~configmap"];
/// The other local plugins. The volumes of any further plugin may be on the network.
const LOCAL: [&str; 3] = ["kubernetes.io~secret", "kubernetes.io~projected", "kubernetes.io~downward-api"];
/// The key of the CPU sample of all pods together.
const ALL_PODS: &str = "pods";

pub struct StatsProvider {
    host: Arc<Host>,
    /// The last sample of each cgroup.
    cpu_samples: Mutex<HashMap<String, CpuSample>>,
    /// The last measurement of each pod's volumes, by uid.
    volumes: Mutex<HashMap<Str, (Time, Vec<VolumeUsage>)>>,
    remote: RemoteDisks,
    pause_image: OnceCell<Option<String>>,
}

#[derive(Clone, Copy)]
struct CpuSample {
    time: Time,
    nanoseconds: u64,
    nano_cores: Option<u64>,
}

impl StatsProvider {
    pub fn new(host: Arc<Host>) -> Arc<Self> {
        Arc::new(Self {
            host,
            cpu_samples: Mutex::default(),
            volumes: Mutex::default(),
            remote: RemoteDisks::default(),
            pause_image: OnceCell::new(),
        })
    }

    /// A snapshot without disk usage. It needs neither the runtime nor the disk.
    pub fn cpu_and_memory(&self) -> Snapshot {
        let time = Time::now();
        let node = self.measured("", proc::node_usage(), time);
        let pods = self.host.status_cache.list().into_iter().filter_map(|pod| self.pod_usage(pod, time));
        let pods: Vec<PodUsage> = pods.collect();
        let mut cgroups = HashSet::from(["", ALL_PODS]);
        for pod in &pods {
            cgroups.insert(&pod.cgroup);
            cgroups.extend(pod.containers.iter().map(|container| container.cgroup.as_str()));
        }
        self.cpu_samples.lock().retain(|cgroup, _| cgroups.contains(cgroup.as_str()));
        Snapshot { time, node, pods }
    }

    pub async fn snapshot(self: &Arc<Self>) -> Snapshot {
        let mut snapshot = self.cpu_and_memory();
        let stats = self.host.runtime.container_stats().await;
        let stats =
            stats.inspect_err(|error| tracing::debug!(error = error.message(), "failed to get container stats"));
        let layers =
            stats.into_iter().flatten().filter_map(|stats| Some((stats.attributes?.id, stats.writable_layer?.into())));
        let layers: HashMap<String, DiskUsage> = layers.collect();
        let provider = self.clone();
        let measured = tokio::task::spawn_blocking(move || {
            let metered = provider.host.metered_volumes.list();
            for pod in &mut snapshot.pods {
                let logs = log_directory(&provider.host.options, &pod.pod);
                for container in &mut pod.containers {
                    container.root = layers.get(&container.id).copied().unwrap_or_default();
                    container.logs = disk_usage(&logs.join(container.name.as_str()));
                }
                pod.volumes = provider.volumes(&pod.pod, snapshot.time);
                let own = metered.iter().filter(|volume| volume.pod == pod.pod.metadata.uid);
                pod.volumes.extend(own.filter_map(|volume| provider.metered_usage(volume)));
            }
            provider.volumes.lock().retain(|uid, _| snapshot.pods.iter().any(|pod| pod.pod.metadata.uid == *uid));
            snapshot
        });
        measured.await.expect("measuring does not panic")
    }

    /// The image of the sandboxes. It is empty if the runtime does not report it.
    pub async fn pause_image(&self) -> &str {
        let image = self.pause_image.get_or_try_init(|| self.host.runtime.sandbox_image()).await;
        image.ok().and_then(Option::as_deref).unwrap_or_default()
    }

    /// The usage of all pods together. Eviction does not need it, so it is not part of a snapshot.
    pub fn all_pods(&self) -> Option<Measured> {
        let cgroups = &self.host.cgroups;
        Some(self.measured(ALL_PODS, cgroups.usage(&cgroups.pods_path()).ok()?, Time::now()))
    }

    /// Makes the next snapshot measure the volumes again.
    pub fn invalidate_volumes(&self) {
        self.volumes.lock().clear();
    }

    fn pod_usage(&self, pod: Arc<Pod>, time: Time) -> Option<PodUsage> {
        let cgroups = &self.host.cgroups;
        let pod_path = cgroups.pod_path(&pod);
        let usage = cgroups.usage(&pod_path).ok()?;
        let containers = spec::container_statuses(&pod).filter_map(|status| {
            let running = status.state.running.as_ref()?;
            let id = status.container_id.split_once("://")?.1;
            let path = cgroups.container_path(&pod_path, id)?;
            let (usage, cgroup) = (cgroups.usage(&path).ok()?, format!("/{path}"));
            Some(ContainerUsage {
                name: status.name.clone(),
                id: id.to_owned(),
                image: status.image.clone(),
                started: Time::from_api(running.started_at),
                measured: self.measured(&cgroup, usage, time),
                cgroup,
                ..ContainerUsage::default()
            })
        });
        let containers = containers.collect();
        let process = cgroups.any_process(&pod_path).filter(|_| !pod.spec.host_network);
        let interfaces =
            process.map(|pid| proc::interfaces(format!("/proc/{pid}/net/dev").as_ref())).unwrap_or_default();
        let cgroup = format!("/{pod_path}");
        let measured = self.measured(&cgroup, usage, time);
        Some(PodUsage { cgroup, measured, interfaces, containers, volumes: Vec::new(), pod })
    }

    fn measured(&self, cgroup: &str, usage: Usage, now: Time) -> Measured {
        let mut samples = self.cpu_samples.lock();
        let nano_cores = match samples.get(cgroup) {
            Some(last) if now.since(last.time) < MIN_RATE_WINDOW => {
                return Measured { usage, nano_cores: last.nano_cores };
            }
            Some(last) => {
                let passed = now.since(last.time).as_nanos().max(1);
                u64::try_from(u128::from(usage.cpu.saturating_sub(last.nanoseconds)) * 1_000_000_000 / passed).ok()
            }
            None => None,
        };
        samples.insert(cgroup.to_owned(), CpuSample { time: now, nanoseconds: usage.cpu, nano_cores });
        Measured { usage, nano_cores }
    }

    fn metered_usage(&self, volume: &MeteredVolume) -> Option<VolumeUsage> {
        let volume::Usage { capacity, available, used, inodes, inodes_free, inodes_used } =
            claims::usage(volume, self.host.options.volume_stats_interval)?;
        Some(VolumeUsage {
            name: volume.name.clone(),
            claim: volume.claim.clone(),
            ephemeral: false,
            used: DiskUsage { bytes: used.unsigned_abs(), files: inodes_used.unsigned_abs() },
            disk: Disk { capacity, free: available, available, inodes, inodes_free },
        })
    }

    /// The volumes that are neither claims nor CSI volumes.
    fn volumes(&self, pod: &Pod, now: Time) -> Vec<VolumeUsage> {
        let options = &self.host.options;
        if let Some((at, volumes)) = self.volumes.lock().get(pod.uid())
            && now.since(*at) < options.volume_stats_interval
        {
            return volumes.clone();
        }
        let plugins = fs::read_dir(pod_directory(options, pod.uid()).join("volumes")).into_iter().flatten().flatten();
        let directories = plugins.flat_map(|plugin| fs::read_dir(plugin.path()).into_iter().flatten().flatten());
        let volumes: Vec<_> = directories.filter_map(|entry| volume_usage(pod, &entry.path(), &self.remote)).collect();
        self.volumes.lock().insert(pod.metadata.uid.clone(), (now, volumes.clone()));
        volumes
    }
}

fn volume_usage(pod: &Pod, path: &Path, remote: &RemoteDisks) -> Option<VolumeUsage> {
    let plugin = path.parent()?.file_name()?.to_str()?;
    let directory = path.file_name()?.to_str()?;
    let is_metered = |volume: &Volume| volume.csi.is_some() || volume::claim::name(pod, volume).is_some();
    let volume = pod.spec.volumes.iter().find(|volume| volume.name == directory && !is_metered(volume))?;
    let is_local = EPHEMERAL.contains(&plugin) || LOCAL.contains(&plugin);
    let found = if is_local { disk(path).ok()? } else { remote.get(path)? };
    let in_memory = volume.empty_dir.as_ref().is_some_and(|source| source.medium != StorageMedium::Unset);
    let ephemeral = EPHEMERAL.contains(&plugin) && !in_memory;
    // A volume that is a file system of its own needs no walk.
    let used = if !is_local || in_memory {
        let bytes = u64::try_from(found.capacity - found.free).unwrap_or(0);
        DiskUsage { bytes, files: u64::try_from(found.inodes - found.inodes_free).unwrap_or(0) }
    } else {
        disk_usage(path)
    };
    Some(VolumeUsage { name: volume.name.clone(), claim: None, ephemeral, used, disk: found })
}

#[cfg(test)]
mod tests {
    use api_types::Json;
    use serde_json::json;

    use super::*;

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
            let pod = Pod::from_json(&json!({"spec": {"volumes": [entry]}})).unwrap();
            let found = volume_usage(&pod, &path, &RemoteDisks::default());
            assert_eq!(found.is_some_and(|volume| volume.ephemeral), ephemeral, "{source}");
        }
    }
}
