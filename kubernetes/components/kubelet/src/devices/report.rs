//! What the node's status, the pods' statuses, the runtime and the pod resources API learn of the allocations.

use std::time::Duration;

use api_types::{
    ApiObject, Quantity,
    core::{Node, NodeStatus, Pod, ResourceHealth, ResourceStatus},
};

use super::{
    Devices,
    podresources::{
        AllocatableResourcesResponse, ContainerDevices, ContainerMemory, ContainerResources, NumaNode, TopologyInfo,
    },
    state::Assignment,
};
use crate::{
    hardware::{NumaSet, format_list},
    spec::{self, exclusive, resources::amount},
};

/// A container's cpuset. An empty list means no restriction.
#[derive(Debug, Default, PartialEq)]
pub struct Pinning {
    pub cpus: String,
    pub memory_nodes: String,
    /// Whether no other container has these CPUs.
    pub exclusive: bool,
}

impl Devices {
    /// Sets the capacity and the allocatable amount of each plugin's resource. Other extended resources stay.
    pub(crate) fn set_capacity(&self, status: &mut NodeStatus) {
        let quantity = |count: usize| count.to_string().parse::<Quantity>().expect("an integer is a quantity");
        let mut state = self.state.lock();
        let known = state.resources.len();
        // Once the API server has the capacity zero, the name is free for another use.
        state.resources.retain(|name, resource| {
            !resource.has_expired() || resource.plugin.is_some() || amount(&status.capacity, name).unwrap_or(0) != 0
        });
        if state.resources.len() < known {
            self.changed.send_replace(());
        }
        for (name, resource) in &state.resources {
            let capacity = if resource.has_expired() { 0 } else { resource.devices.len() };
            status.capacity.insert(name.as_str(), quantity(capacity));
            status.allocatable.insert(name.as_str(), quantity(resource.healthy().count()));
        }
    }

    /// Returns when the node's status should be written. The delay limits the writes that a flapping device causes.
    pub(crate) async fn capacity_changed(&self) {
        tokio::time::sleep(Duration::from_secs(1)).await;
        self.capacity_changed.notified().await;
    }

    /// The node without the resources that device plugins or the pod's claims provide. Its status may lag behind them.
    pub(crate) fn without_devices(&self, node: &Node, pod: &Pod) -> Node {
        let state = self.state.lock();
        let mut node = node.clone();
        for name in state.resources.keys().map(String::as_str).chain(exclusive::claimed_resources(pod)) {
            node.status.allocatable.remove(name);
        }
        node
    }

    /// The health of the container's devices. It is unknown while their plugin is absent.
    pub fn health(&self, uid: &str, container: &str) -> Vec<ResourceStatus> {
        let state = self.state.lock();
        let of_resource = |(name, assignment): (&String, &Assignment)| {
            let of_device = |id: &String| {
                let health = match state.resources.get(name).and_then(|resource| resource.is_healthy(id)) {
                    Some(true) => "Healthy",
                    Some(false) => "Unhealthy",
                    None => "Unknown",
                };
                ResourceHealth { resource_id: id.as_str().into(), health: health.into(), ..Default::default() }
            };
            let resources = assignment.devices.keys().map(of_device).collect();
            ResourceStatus { name: name.as_str().into(), resources, ..Default::default() }
        };
        state.allocation(uid, container).iter().flat_map(|allocation| &allocation.devices).map(of_resource).collect()
    }

    pub fn pinning(&self, uid: &str, container: &str) -> Pinning {
        let state = self.state.lock();
        let allocation = state.allocation(uid, container);
        let own = allocation.map(|allocation| allocation.cpus.clone()).filter(|cpus| !cpus.is_empty());
        let shared = || Some(self.managers.cpu.as_ref()?.shared_or_reserved(&state.assigned_cpus()));
        let nodes = allocation.and_then(|allocation| allocation.memory.first()).map(|block| block.nodes);
        Pinning {
            exclusive: own.is_some(),
            cpus: format_list(own.or_else(shared).unwrap_or_default()),
            memory_nodes: format_list(nodes.unwrap_or_default().nodes()),
        }
    }

    /// Why the pod cannot be resized to its spec, if a static manager handles a resource that changes.
    pub(crate) fn refuses_resize(&self, allocated: &Pod, desired: &Pod) -> Option<String> {
        let changes = |resource| {
            let requests = |pod| spec::containers(pod).map(|(_, one)| amount(&one.resources.requests, resource));
            !requests(allocated).eq(requests(desired))
        };
        let managers = [
            ("cpu", self.managers.cpu.is_some(), "CPU Manager policy \"static\""),
            ("memory", self.managers.memory.is_some(), "Memory Manager policy \"Static\""),
        ];
        let (_, _, policy) = managers.iter().find(|(resource, on, _)| *on && changes(resource))?;
        exclusive::is_eligible(allocated)
            .then(|| format!("Resize is infeasible for Guaranteed Pods alongside {policy}"))
    }

    /// What the container holds, for the pod resources API.
    pub(crate) fn container_resources(&self, pod: &Pod, container: &str) -> ContainerResources {
        let allocation = self.state.lock().allocation(pod.uid(), container).cloned().unwrap_or_default();
        let devices = allocation.devices.iter().flat_map(|(resource, assignment)| {
            assignment.devices.iter().flat_map(move |(id, nodes)| device_entries(resource, id, *nodes))
        });
        ContainerResources {
            name: container.to_owned(),
            devices: devices.collect(),
            cpu_ids: allocation.cpus.iter().copied().map(i64::from).collect(),
            memory: allocation
                .memory
                .iter()
                .map(|block| memory_entry(&block.resource, block.size, block.nodes))
                .collect(),
            dynamic_resources: Vec::new(),
        }
    }

    /// What containers can get, whether it is free or not.
    pub(crate) fn allocatable_resources(&self) -> AllocatableResourcesResponse {
        let mut response = AllocatableResourcesResponse::default();
        for (name, resource) in &self.state.lock().resources {
            response.devices.extend(resource.healthy().flat_map(|(id, nodes)| device_entries(name, id, nodes)));
        }
        response.cpu_ids.extend(self.managers.cpu.iter().flat_map(|manager| manager.allocatable()).map(i64::from));
        for (id, node) in self.managers.memory.iter().flat_map(|map| &map.0) {
            let tables = node.tables.iter().filter(|(_, table)| table.allocatable > 0);
            response.memory.extend(tables.map(|(name, table)| memory_entry(name, table.allocatable, NumaSet::of(*id))));
        }
        response
    }
}

fn topology(nodes: NumaSet) -> Option<TopologyInfo> {
    (!nodes.is_empty()).then(|| TopologyInfo { nodes: nodes.nodes().map(|id| NumaNode { id: id.into() }).collect() })
}

/// As upstream, a device has an entry for each of its NUMA nodes.
fn device_entries(resource: &str, id: &str, nodes: NumaSet) -> impl Iterator<Item = ContainerDevices> {
    nodes.nodes().map(NumaSet::of).chain(nodes.is_empty().then_some(nodes)).map(move |node| ContainerDevices {
        resource_name: resource.to_owned(),
        device_ids: vec![id.to_owned()],
        topology: topology(node),
    })
}

fn memory_entry(resource: &str, size: i64, nodes: NumaSet) -> ContainerMemory {
    ContainerMemory { memory_type: resource.to_owned(), size: size.unsigned_abs(), topology: topology(nodes) }
}
