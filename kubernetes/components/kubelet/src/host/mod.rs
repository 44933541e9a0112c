//! The state and the clients that the pod workers and the node's background tasks share.

mod admitted;
mod exclusive_volumes;

use std::{path::PathBuf, sync::Arc, time::Instant};

use api_client::{Client, EventRecorder, Informer, Kind};
use api_types::{
    certificates::{ClusterTrustBundle, PodCertificateRequest},
    core::{Node, NodeConditionType, Pod, Service},
    meta::ObjectMeta,
};
use parking_lot::Mutex;
use schema::{Format, Quantity};
use tokio::sync::{Semaphore, mpsc, watch};
use tracing::debug;

use crate::{
    cgroup::Cgroups,
    credential_provider,
    devices::{Devices, PodWaker},
    disk::{Disk, disk},
    dra::ClaimManager,
    hardware::huge_pages,
    images::Images,
    metrics::Metrics,
    node::{default_labels, machine::Machine},
    objects::ObjectCache,
    on_demand::OnDemand,
    options::Options,
    runtime::Runtime,
    spec::{self, downward_api, resources::Amounts},
    status_cache::StatusCache,
    termination::TerminationRequest,
    time::Time,
    volume::{csi::Csi, ledger::Ledger, manager::VolumeManager, scsi::Disks, selinux::SeLinux, usage::MeteredVolumes},
};

pub use admitted::AdmittedPods;
pub use exclusive_volumes::ExclusiveVolumes;

pub struct Host {
    pub options: Options,
    pub client: Client,
    pub events: EventRecorder,
    pub runtime: Runtime,
    /// The scheme of container ids, such as `containerd`.
    pub runtime_name: String,
    pub cgroups: Cgroups,
    pub admitted: AdmittedPods,
    pub waker: PodWaker,
    pub devices: Arc<Devices>,
    pub dra: Arc<ClaimManager>,
    pub metrics: Metrics,
    pub status_cache: StatusCache,
    /// When this kubelet started, on the monotonic clock.
    pub started: Instant,
    /// When this kubelet started, on the wall clock.
    pub start_time: Time,
    /// When the pod manager's loop last began a round.
    pub sync_loop_entered: Mutex<Instant>,
    pub machine: Machine,
    pub allocatable: Amounts,
    pub node_addresses: Vec<String>,
    /// The API server's pods that are bound to this node.
    pub pods: Informer<Pod>,
    pub services: Informer<Service>,
    pub objects: ObjectCache,
    pub trust_bundles: OnDemand<ClusterTrustBundle>,
    /// Those of this node.
    pub certificate_requests: OnDemand<PodCertificateRequest>,
    pub volumes: VolumeManager,
    pub exclusive_volumes: ExclusiveVolumes,
    pub metered_volumes: MeteredVolumes,
    pub ledger: Ledger,
    pub csi: Arc<Csi>,
    pub disks: Disks,
    pub selinux: Option<SeLinux>,
    pub images: Images,
    pub credential_providers: Vec<credential_provider::Plugin>,
    /// Limits the number of parallel image pulls.
    pub image_pulls: Arc<Semaphore>,
    /// `None` until the node is registered.
    pub node: watch::Receiver<Option<Arc<Node>>>,
    /// The pressure conditions that are true.
    pub pressure: watch::Receiver<Vec<NodeConditionType>>,
    pub shutting_down: watch::Receiver<bool>,
    /// Requests to the pod manager. A sender waits while the channel is full.
    pub terminations: mpsc::Sender<TerminationRequest>,
    /// Whether something in this process carries out the servers' tasks for local-path volumes.
    pub has_volume_agent: bool,
    /// Why the pod network is not ready, if it is not.
    pub network_error: watch::Receiver<Option<String>>,
}

impl Host {
    /// The uids of the pods that have a status, orphans included.
    pub(crate) fn pod_uids(&self) -> Vec<String> {
        self.status_cache.list().iter().map(|pod| pod.metadata.uid.to_string()).collect()
    }

    pub(crate) fn downward_context(&self, pod_addresses: Vec<String>) -> downward_api::Context {
        let node_addresses = self.node_addresses.clone();
        downward_api::Context { node_addresses, pod_addresses, allocatable: self.allocatable }
    }

    /// Records an event about one container of a pod.
    pub(crate) fn container_event(
        &self,
        pod: &Pod,
        container: &str,
        kind: Kind,
        reason: &str,
        message: impl Into<String>,
    ) {
        self.events.record_for(spec::container_reference(pod, container), kind, reason, message);
    }

    /// The node as last seen in the API or, before registration, with the labels and resources that it will have.
    pub(crate) fn cached_node(&self) -> Arc<Node> {
        self.node.borrow().clone().unwrap_or_else(|| {
            let mut node = Node { metadata: ObjectMeta::named("", &self.options.node_name), ..Node::default() };
            node.metadata.labels.extend(&self.options.node_labels);
            node.metadata.labels.extend(default_labels(&self.options));
            let allocatable = [
                ("cpu", format!("{}m", self.allocatable.cpu)),
                ("memory", self.allocatable.memory.to_string()),
                ("ephemeral-storage", self.allocatable.storage.to_string()),
                ("pods", self.options.max_pods.to_string()),
            ];
            let parse = |(name, text): (_, String)| Some((name, text.parse::<api_types::Quantity>().ok()?));
            node.status.allocatable = allocatable.into_iter().filter_map(parse).collect();
            for (size, bytes) in huge_pages::of_machine() {
                node.status.allocatable.insert(huge_pages::resource_name(size), Quantity::new(bytes, Format::Binary));
            }
            Arc::new(node)
        })
    }

    /// Sets the CPU shares of the Burstable cgroup to the sum of its pods' requests (upstream's `UpdateQOSCgroups`).
    pub(crate) fn update_qos_cgroups(&self) {
        if let Err(error) = self.cgroups.update_qos(&self.status_cache.list()) {
            debug!(%error, "cannot update the CPU shares of the QoS cgroups");
        }
    }

    /// The file system on which the runtime keeps images and writable layers.
    pub(crate) async fn image_disk(&self) -> Disk {
        disk(&self.image_directory().await).unwrap_or_default()
    }

    /// A directory on [`Self::image_disk`].
    pub(crate) async fn image_directory(&self) -> PathBuf {
        let filesystems = self.runtime.image_filesystems().await.unwrap_or_default();
        let mut reported = filesystems.into_iter().filter_map(|usage| Some(PathBuf::from(usage.fs_id?.mountpoint)));
        reported.find(|path| disk(path).is_ok()).unwrap_or_else(|| self.options.root_dir.clone())
    }
}
