//! What the device plugins offer, and what each container holds. What is free follows from the two.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    Error,
    memory::Block,
    plugin::{Plugin, api},
};
use crate::hardware::{CpuSet, NumaSet};

/// How long the devices of a plugin that has gone stay in the node's capacity, and how long a pod waits for it.
pub const GRACE_PERIOD: Duration = Duration::from_secs(300);

#[derive(Default)]
pub struct State {
    /// By resource name.
    pub resources: BTreeMap<String, Resource>,
    /// By pod uid.
    pub pods: BTreeMap<String, PodAllocation>,
    /// Whether the checkpoints may still have pods that were deleted while the kubelet was down.
    pub has_stale_pods: bool,
    /// The uids of force-deleted pods that hold something until their containers have stopped.
    pub stopping: BTreeSet<String>,
}

impl State {
    pub fn allocations(&self) -> impl Iterator<Item = &Allocation> {
        self.pods.values().flat_map(BTreeMap::values)
    }

    pub fn allocation(&self, uid: &str, container: &str) -> Option<&Allocation> {
        self.pods.get(uid)?.get(container)
    }

    pub fn assigned_cpus(&self) -> CpuSet {
        self.allocations().flat_map(|allocation| &allocation.cpus).copied().collect()
    }

    /// The resource and its plugin, if that has listed its devices and is still connected.
    pub fn available(&self, name: &str) -> Result<(&Resource, &Plugin), Error> {
        match self.resources.get(name) {
            Some(resource @ Resource { plugin: Some(plugin), absent_since: None, .. }) => Ok((resource, plugin)),
            Some(resource) if resource.has_expired() => Err(Error::NoHealthyDevices(name.to_owned())),
            _ => Err(Error::PluginAbsent(name.to_owned())),
        }
    }
}

/// An extended resource that a device plugin offers, or did offer.
#[derive(Default)]
pub struct Resource {
    /// The plugin's last list, by device id.
    pub devices: BTreeMap<String, Device>,
    pub plugin: Option<Plugin>,
    /// Whether the last plugin asked for `PreStartContainer`.
    pub needs_pre_start: bool,
    /// Set unless a plugin is connected and has sent a list.
    pub absent_since: Option<Instant>,
}

impl Resource {
    pub(crate) fn has_expired(&self) -> bool {
        self.absent_since.is_some_and(|since| since.elapsed() >= GRACE_PERIOD)
    }

    /// `None` if the plugin is absent or does not list the device.
    pub fn is_healthy(&self, id: &str) -> Option<bool> {
        self.devices.get(id).filter(|_| self.absent_since.is_none()).map(|device| device.healthy)
    }

    pub fn healthy(&self) -> impl Iterator<Item = (&String, NumaSet)> {
        let healthy = self.devices.iter().filter(|(_, device)| device.healthy && self.absent_since.is_none());
        healthy.map(|(id, device)| (id, device.nodes))
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Device {
    pub healthy: bool,
    /// Empty if the plugin does not say.
    pub nodes: NumaSet,
}

/// By container name.
pub type PodAllocation = BTreeMap<String, Allocation>;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Allocation {
    /// By resource name.
    pub devices: BTreeMap<String, Assignment>,
    /// Empty if the container runs on the shared CPUs.
    pub cpus: CpuSet,
    pub memory: Vec<Block>,
}

/// The NUMA nodes of devices, by device id.
pub type DeviceSet = BTreeMap<String, NumaSet>;

/// A container's devices of one resource.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Assignment {
    pub devices: DeviceSet,
    /// The plugin's answer to `Allocate`.
    pub response: Option<api::ContainerAllocateResponse>,
    /// Whether the answer came since the kubelet started. An older one may name files that a reboot has removed.
    pub confirmed: bool,
}
