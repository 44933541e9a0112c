//! The usage of the node, its pods and their containers at one moment.

use std::sync::Arc;

use api_types::{Str, core::Pod};

use super::DiskUsage;
use crate::{cgroup::Usage, disk::Disk, time::Time};

pub struct Snapshot {
    pub time: Time,
    pub node: Measured,
    pub pods: Vec<PodUsage>,
}

#[derive(Clone, Debug, Default)]
pub struct Measured {
    pub usage: Usage,
    /// The CPU usage since the previous sample, in billionths of a CPU.
    pub nano_cores: Option<u64>,
}

pub struct PodUsage {
    pub pod: Arc<Pod>,
    /// The cgroup's path with a leading slash, which is cAdvisor's name for it.
    pub cgroup: String,
    pub measured: Measured,
    pub interfaces: Vec<Interface>,
    pub containers: Vec<ContainerUsage>,
    pub volumes: Vec<VolumeUsage>,
    /// The hosts file and the termination messages, which the containers can write.
    pub files: DiskUsage,
}

#[derive(Default)]
pub struct ContainerUsage {
    pub name: Str,
    pub id: String,
    pub image: Str,
    pub started: Time,
    /// `None` if the container has no cgroup on the node, as in a virtual machine.
    pub cgroup: Option<String>,
    pub measured: Measured,
    /// The writable layer.
    pub root: DiskUsage,
    pub logs: DiskUsage,
}

#[derive(Clone, Debug)]
pub struct VolumeUsage {
    pub name: Str,
    /// The name of the volume's PersistentVolumeClaim.
    pub claim: Option<Str>,
    /// Whether the volume counts as the pod's ephemeral storage.
    pub ephemeral: bool,
    pub used: DiskUsage,
    pub disk: Disk,
}

#[derive(Clone, Debug)]
pub struct Interface {
    pub name: String,
    /// Bytes, packets, errors and drops: first received, then transmitted.
    pub counters: [u64; 8],
}

impl PodUsage {
    /// The pod's ephemeral storage: writable layers, logs, its own files, and local volumes on the node's disk.
    pub fn storage(&self) -> DiskUsage {
        let containers = self.containers.iter().map(|container| container.root + container.logs);
        let volumes = self.volumes.iter().filter(|volume| volume.ephemeral).map(|volume| volume.used);
        containers.chain(volumes).chain([self.files]).sum()
    }

    /// A pod whose only container `c` has this working set.
    #[cfg(test)]
    pub(crate) fn of_memory(pod: Arc<Pod>, working_set: u64) -> Self {
        let measured = Measured { usage: Usage { working_set, ..Usage::default() }, nano_cores: None };
        let containers = vec![ContainerUsage { name: "c".into(), measured: measured.clone(), ..Default::default() }];
        Self {
            pod,
            cgroup: String::new(),
            measured,
            interfaces: Vec::new(),
            containers,
            volumes: Vec::new(),
            files: DiskUsage::default(),
        }
    }
}
