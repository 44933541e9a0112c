//! Computes the Node for registration, and the kubelet's part of its status.

use std::{sync::Arc, time::Duration};

use api_client::{EventRecorder, Kind};
use api_types::{
    DecodeError, Json, List, Quantity,
    core::{
        ContainerImage, Node, NodeAddress, NodeAddressType, NodeConditionType, NodeFeatures, NodeRuntimeHandler,
        NodeStatus, NodeSystemInfo, Taint, TaintEffect,
    },
};
use schema::Format;
use tokio::sync::watch;

use super::{
    DECLARED_FEATURES, RuntimeState, address, conditions,
    machine::{Machine, swap_capacity},
    reference, user_namespace,
};
use crate::{
    Options,
    devices::Devices,
    disk::disk,
    hardware::huge_pages,
    options::eviction::Signal,
    runtime::{Runtime, cri},
    spec::resources::Amounts,
    time::Time,
};

/// The upstream version that this kubelet implements.
pub const VERSION: &str = schema::version::GIT_VERSION;
const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";
const PROVIDED_IP: &str = "alpha.kubernetes.io/provided-node-ip";
pub(super) const CONTROLLER_MANAGED_ATTACH: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
/// Tells the local-path provisioner that this kubelet creates the directory of a `local` volume, and empties the trash.
pub(super) const CREATES_LOCAL_VOLUMES: &str = "rudder.io/creates-local-volumes";
const MAX_NAMES_PER_IMAGE: usize = 5;
/// The longest that a status update waits for the runtime. The update may be the one that reports that it hangs.
pub(super) const RUNTIME_TIMEOUT: Duration = Duration::from_secs(5);

/// What the runtime says about itself. A field is `None` if it has not answered in time.
pub(super) struct RuntimeInfo {
    version: Option<cri::VersionResponse>,
    images: Option<Vec<cri::Image>>,
    status: Option<cri::StatusResponse>,
    pub sandbox_image: Option<String>,
}

impl RuntimeInfo {
    pub async fn of(runtime: &Runtime) -> Self {
        async fn in_time<T>(call: impl Future<Output = Result<T, tonic::Status>>) -> Option<T> {
            tokio::time::timeout(RUNTIME_TIMEOUT, call).await.ok()?.ok()
        }
        let (version, images, status, sandbox_image) = tokio::join!(
            in_time(runtime.version()),
            in_time(runtime.images()),
            in_time(runtime.status()),
            in_time(runtime.sandbox_image()),
        );
        Self { version, images, status, sandbox_image: sandbox_image.flatten() }
    }
}

/// The inputs of the Node object.
pub struct StatusSources {
    pub options: Options,
    pub machine: Machine,
    pub addresses: Vec<String>,
    pub runtime: Runtime,
    pub runtime_version: cri::VersionResponse,
    pub runtime_state: watch::Receiver<RuntimeState>,
    /// The pressure conditions that are true.
    pub pressure: watch::Receiver<Vec<NodeConditionType>>,
    pub shutting_down: watch::Receiver<bool>,
    pub events: EventRecorder,
    pub devices: Arc<Devices>,
}

/// The capacity less the reservations, the hard eviction thresholds and the huge pages.
pub fn allocatable(options: &Options, machine: &Machine) -> Amounts {
    let storage = disk(&options.root_dir).map_or(0, |disk| disk.capacity);
    let reserved = options.reserved;
    let thresholds = &options.pressure;
    let memory = machine.memory - huge_pages::of_machine().values().sum::<i64>();
    Amounts {
        cpu: (machine.cpus * 1000 - reserved.cpu).max(0),
        memory: (memory - reserved.memory - thresholds.hard(Signal::MemoryAvailable, machine.memory)).max(0),
        storage: (storage - reserved.storage - thresholds.hard(Signal::NodeFsAvailable, storage)).max(0),
    }
}

fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The labels that the kubelet keeps on its node.
pub fn default_labels(options: &Options) -> Vec<(&'static str, &str)> {
    let arch = architecture();
    vec![
        ("beta.kubernetes.io/arch", arch),
        ("beta.kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", arch),
        ("kubernetes.io/hostname", &options.node_name),
        ("kubernetes.io/os", "linux"),
    ]
}

impl StatusSources {
    /// The Node that the kubelet registers. It fails if an entry of `registerWithTaints` is not a taint.
    pub(super) fn initial_node(&self, runtime: RuntimeInfo) -> Result<Node, DecodeError> {
        let options = &self.options;
        let mut node = Node::default();
        node.metadata.name = options.node_name.as_str().into();
        node.metadata.labels.extend(options.node_labels.iter().map(|(key, value)| (key.as_str(), value.as_str())));
        node.metadata.labels.extend(default_labels(options));
        node.metadata.annotations.insert(CONTROLLER_MANAGED_ATTACH, "true");
        node.metadata.annotations.insert(CREATES_LOCAL_VOLUMES, "true");
        node.spec.provider_id = options.provider_id.as_str().into();
        node.spec.taints = options.node_taints.iter().map(Taint::from_json).collect::<Result<_, _>>()?;
        if options.external_cloud {
            let key = UNINITIALIZED.into();
            let value = "true".into();
            node.spec.taints.push(Taint { key, value, effect: TaintEffect::NoSchedule, ..Taint::default() });
        }
        self.set_provided_ip(&mut node);
        self.update_status(&mut node.status, runtime);
        Ok(node)
    }

    /// Tells a cloud controller manager which of the instance's addresses are the node's. It refuses a Node whose
    /// annotation has an address that the instance has lost.
    pub(super) fn set_provided_ip(&self, node: &mut Node) {
        if self.options.external_cloud && address::is_fixed(&self.options) {
            node.metadata.annotations.insert(PROVIDED_IP, self.addresses.join(","));
        } else if node.metadata.annotations.contains_key(PROVIDED_IP) {
            node.metadata.annotations.remove(PROVIDED_IP);
        }
    }

    /// Sets the fields that the kubelet owns and keeps all others. It records an event for each condition's transition.
    pub(super) fn update_status(&self, status: &mut NodeStatus, runtime: RuntimeInfo) {
        set_resources(&self.options, &self.machine, status);
        self.devices.set_capacity(status);
        // A cloud controller manager maintains the addresses once there are any.
        if !self.options.external_cloud || status.addresses.is_empty() {
            status.addresses = self.node_addresses();
        }
        if self.options.port != 0 {
            status.daemon_endpoints.kubelet_endpoint.port = self.options.port.into();
        }
        status.declared_features = DECLARED_FEATURES.iter().map(|&feature| feature.into()).collect();
        // The runtime may have been upgraded since the start.
        set_system_info(
            &mut status.node_info,
            &self.machine,
            runtime.version.as_ref().unwrap_or(&self.runtime_version),
        );
        user_namespace::report(&self.options, &mut status.node_info);
        if let Some(images) = runtime.images {
            status.images = largest_images(images, self.options.status_images);
        }
        if let Some(runtime) = runtime.status {
            set_runtime_features(status, runtime);
        }
        let runtime_state = self.runtime_state.borrow().clone();
        let observed = conditions::observe(&self.pressure.borrow(), runtime_state, *self.shutting_down.borrow());
        let name = &self.options.node_name;
        for reason in conditions::update(&mut status.conditions, observed, Time::now()) {
            self.events.record_for(
                reference(name),
                Kind::Normal,
                reason,
                format!("Node {name} status is now: {reason}"),
            );
        }
    }

    fn node_addresses(&self) -> List<NodeAddress> {
        let internal = self.addresses.iter().map(|address| (NodeAddressType::InternalIP, address));
        let all = internal.chain([(NodeAddressType::Hostname, &self.options.node_name)]);
        all.map(|(type_, address)| NodeAddress { type_, address: address.as_str().into(), ..Default::default() })
            .collect()
    }
}

/// Other components advertise extended resources in the capacity alone. Those stay, and are fully allocatable.
fn set_resources(options: &Options, machine: &Machine, status: &mut NodeStatus) {
    let bytes = |value: i64| Quantity::from(schema::Quantity::new(value, Format::Binary));
    let digits = |value: i64| value.to_string().parse::<Quantity>().expect("an integer is a quantity");
    let resources = |cpu: i64, memory: i64, storage: Quantity| {
        [
            ("cpu", schema::Quantity::milli(cpu).into()),
            ("ephemeral-storage", storage),
            ("memory", bytes(memory)),
            ("pods", digits(options.max_pods.into())),
        ]
    };
    let storage = disk(&options.root_dir).map_or(0, |disk| disk.capacity);
    // A re-imaged machine has none of its extended resources until their providers advertise them again.
    if !machine.machine_id.is_empty()
        && status.node_info.machine_id.non_empty().is_some_and(|old| old != machine.machine_id)
    {
        let old = status.capacity.clone();
        let extended = old.keys().filter(|name| name.contains('/') && !name.contains("kubernetes.io/"));
        status.capacity.extend(extended.map(|name| (name.as_str(), digits(0))));
    }
    status.capacity.extend(resources(machine.cpus * 1000, machine.memory, digits(storage)));
    let allocatable = allocatable(options, machine);
    status.allocatable.clone_from(&status.capacity);
    status.allocatable.extend(resources(allocatable.cpu, allocatable.memory, digits(allocatable.storage)));
    let pools = huge_pages::of_machine();
    for list in [&mut status.capacity, &mut status.allocatable] {
        list.retain(|name, _| !name.starts_with(huge_pages::PREFIX));
        list.extend(pools.iter().map(|(size, total)| (huge_pages::resource_name(*size), bytes(*total))));
    }
}

fn set_system_info(info: &mut NodeSystemInfo, machine: &Machine, runtime: &cri::VersionResponse) {
    info.architecture = architecture().into();
    info.boot_id = machine.boot_id.as_str().into();
    info.container_runtime_version = format!("{}://{}", runtime.runtime_name, runtime.runtime_version).into();
    info.kernel_version = machine.kernel.as_str().into();
    info.kube_proxy_version = "".into();
    info.kubelet_version = VERSION.into();
    info.machine_id = machine.machine_id.as_str().into();
    info.operating_system = "linux".into();
    info.os_image = machine.os_image.as_str().into();
    info.system_uuid = machine.system_uuid.as_str().into();
    match swap_capacity() {
        0 => info.swap = None,
        capacity => info.swap.get_or_insert_default().capacity = Some(capacity),
    }
}

/// Replaces what an earlier runtime reported, even if this one reports nothing.
fn set_runtime_features(status: &mut NodeStatus, mut runtime: cri::StatusResponse) {
    // containerd 2.0 lists the handlers in random order, which would look like a change.
    runtime.runtime_handlers.sort_by(|one, other| one.name.cmp(&other.name));
    let handlers = runtime.runtime_handlers.iter().map(|reported| {
        let supported = reported.features.unwrap_or_default();
        let mut handler = NodeRuntimeHandler { name: reported.name.as_str().into(), ..Default::default() };
        let features = handler.features.get_or_insert_default();
        features.recursive_read_only_mounts = Some(supported.recursive_read_only_mounts);
        features.user_namespaces = Some(supported.user_namespaces);
        handler
    });
    status.runtime_handlers = handlers.collect();
    let old = status.features.as_deref().cloned().unwrap_or_default();
    status.features = runtime.features.map(|features| {
        NodeFeatures { supplemental_groups_policy: Some(features.supplemental_groups_policy), ..old }.into()
    });
}

fn largest_images(mut images: Vec<cri::Image>, limit: usize) -> List<ContainerImage> {
    images.sort_by_key(|image| std::cmp::Reverse(image.size));
    let listed = images.iter().take(limit).map(|image| {
        let names = image.repo_digests.iter().chain(&image.repo_tags).take(MAX_NAMES_PER_IMAGE);
        ContainerImage {
            names: names.map(|name| name.as_str().into()).collect(),
            size_bytes: i64::try_from(image.size).unwrap_or(i64::MAX),
            ..ContainerImage::default()
        }
    });
    listed.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::spec::{fixture, resources::amount};

    #[test]
    fn allocatable_extended_resources_follow_the_capacity() {
        let mut status: NodeStatus = fixture(json!({
            "capacity": {"x.io/added": "4", "x.io/changed": "2"},
            "allocatable": {"x.io/changed": "1", "x.io/removed": "1"},
        }));
        set_resources(&Options::default(), &Machine::default(), &mut status);
        let amounts = ["x.io/added", "x.io/changed", "x.io/removed"].map(|name| amount(&status.allocatable, name));
        assert_eq!(amounts, [Some(4), Some(2), None]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_runtime_that_hangs_is_down_and_holds_up_no_status() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("cri");
        let _never_accepts = tokio::net::UnixListener::bind(&socket).unwrap();
        let runtime = Runtime::new(socket.to_str().unwrap()).unwrap();
        let began = tokio::time::Instant::now();
        assert_eq!(RuntimeState::of(&runtime).await.runtime.as_deref(), Some("container runtime is down"));
        assert!(RuntimeInfo::of(&runtime).await.images.is_none());
        assert_eq!(began.elapsed().as_secs(), 35);
    }

    #[test]
    fn storage_has_the_same_format_in_capacity_and_allocatable() {
        let options = Options { root_dir: std::env::temp_dir(), ..Options::default() };
        let mut status = NodeStatus::default();
        set_resources(&options, &Machine::default(), &mut status);
        let formats = [&status.capacity, &status.allocatable].map(|list| list.amount("ephemeral-storage").format());
        assert_eq!(formats, [Format::Decimal; 2]);
    }

    #[test]
    fn a_reimaged_machine_starts_without_extended_resources() {
        let machine = Machine { machine_id: "new".into(), ..Machine::default() };
        for (id, left) in [("old", 0), ("new", 4), ("", 4)] {
            let mut status: NodeStatus = fixture(json!({"capacity": {"x.io/gpu": "4"}, "nodeInfo": {"machineID": id}}));
            set_resources(&Options::default(), &machine, &mut status);
            assert_eq!([&status.capacity, &status.allocatable].map(|list| amount(list, "x.io/gpu")), [Some(left); 2]);
        }
    }
}
