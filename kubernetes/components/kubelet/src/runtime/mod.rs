//! The client of the container runtime (CRI). The runtime is the source of truth: the kubelet stores no containers.

pub mod attached;
pub mod crio;
mod exec_output;
pub mod labels;
pub mod observed;
mod observer;
mod pleg;
mod relist;
mod rpc_error;
mod settings;
pub mod snapshots;
mod termination_message;

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::{Request, Status, transport::Channel};

#[allow(clippy::all, reason = "generated")]
pub mod cri {
    tonic::include_proto!("runtime.v1");
}
#[allow(clippy::all, reason = "generated")]
mod containerd {
    tonic::include_proto!("containerd.services.events.v1");
}

use cri::{image_service_client::ImageServiceClient, runtime_service_client::RuntimeServiceClient};
pub use observer::Observer;
pub use pleg::PlegEvent;
pub use rpc_error::{RpcError, rpc_text};
pub use settings::{RuntimeSettings, runtime_settings};

use crate::metrics::operations::runtime_call;

/// The timeout of most calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// The longest that the runtime is told to wait: 68 years. Go counts nanoseconds in 64 bits, so a few centuries would
/// wrap around, and a gRPC timeout has only eight digits.
const MAX_WAIT: Duration = Duration::from_secs(i32::MAX as u64);
const MAX_RESPONSE_SIZE: usize = 16 << 20;
/// The bytes of output that the event of a probe or hook shows.
pub const MAX_OUTPUT: usize = 10 << 10;

/// Cheap to clone; clones share the connection.
#[derive(Clone)]
pub struct Runtime {
    channel: Channel,
    runtime: RuntimeServiceClient<Channel>,
    images: ImageServiceClient<Channel>,
    /// When the PLEG started, or last completed a relist.
    relisted: Arc<Mutex<Option<Instant>>>,
}

fn with_default_timeout<T>(message: T) -> Request<T> {
    with_timeout(CALL_TIMEOUT, message)
}

fn with_timeout<T>(limit: Duration, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(limit.min(MAX_WAIT + CALL_TIMEOUT));
    request
}

/// A time limit as CRI takes it. It is rounded up, so that a grace period does not lose the second that has begun.
fn whole_seconds(limit: Duration) -> i64 {
    i64::try_from(limit.min(MAX_WAIT).as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX)
}

fn connect(endpoint: &str) -> Result<Channel, tonic::transport::Error> {
    let endpoint = if endpoint.starts_with('/') { format!("unix://{endpoint}") } else { endpoint.to_owned() };
    Ok(tonic::transport::Endpoint::from_shared(endpoint)?.connect_lazy())
}

impl Runtime {
    /// The connection is made on the first call, and again after the runtime has restarted.
    pub fn new(endpoint: &str) -> Result<Self, tonic::transport::Error> {
        let channel = connect(endpoint)?;
        Ok(Self {
            runtime: RuntimeServiceClient::new(channel.clone()).max_decoding_message_size(MAX_RESPONSE_SIZE),
            images: ImageServiceClient::new(channel.clone()).max_decoding_message_size(MAX_RESPONSE_SIZE),
            channel,
            relisted: Arc::default(),
        })
    }

    /// Uses a separate socket for images, if there is one.
    pub(crate) fn with_image_service(mut self, endpoint: Option<&str>) -> Result<Self, tonic::transport::Error> {
        if let Some(endpoint) = endpoint {
            self.images = ImageServiceClient::new(connect(endpoint)?).max_decoding_message_size(MAX_RESPONSE_SIZE);
        }
        Ok(self)
    }

    pub async fn version(&self) -> Result<cri::VersionResponse, Status> {
        let request = with_default_timeout(cri::VersionRequest { version: "0.1.0".into() });
        Ok(runtime_call("version", self.runtime.clone().version(request)).await?.into_inner())
    }

    pub async fn status(&self) -> Result<cri::StatusResponse, Status> {
        Ok(runtime_call(
            "status",
            self.runtime.clone().status(with_default_timeout(cri::StatusRequest { verbose: false })),
        )
        .await?
        .into_inner())
    }

    /// The pause image. No container refers to it, but image garbage collection must keep it.
    pub async fn sandbox_image(&self) -> Result<Option<String>, Status> {
        let request = with_default_timeout(cri::StatusRequest { verbose: true });
        let info = runtime_call("status", self.runtime.clone().status(request)).await?.into_inner().info;
        let config = info.get("config").and_then(|text| serde_json::from_str::<serde_json::Value>(text).ok());
        Ok(config.and_then(|config| Some(config["sandboxImage"].as_str()?.to_owned())))
    }

    /// Whether the runtime uses the systemd cgroup driver. Older runtimes do not report it.
    pub async fn systemd_cgroups(&self) -> Result<Option<bool>, Status> {
        match runtime_call(
            "runtime_config",
            self.runtime.clone().runtime_config(with_default_timeout(cri::RuntimeConfigRequest {})),
        )
        .await
        {
            Ok(response) => {
                let linux = response.into_inner().linux;
                Ok(linux.map(|linux| linux.cgroup_driver() == cri::CgroupDriver::Systemd))
            }
            Err(status) if status.code() == tonic::Code::Unimplemented => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// All sandboxes, or those of one pod.
    pub async fn sandboxes(&self, uid: Option<&str>) -> Result<Vec<cri::PodSandbox>, Status> {
        let filter = cri::PodSandboxFilter { label_selector: pod_selector(uid), ..Default::default() };
        let request = with_default_timeout(cri::ListPodSandboxRequest { filter: Some(filter) });
        Ok(runtime_call("list_podsandbox", self.runtime.clone().list_pod_sandbox(request)).await?.into_inner().items)
    }

    pub(crate) async fn sandbox_status(&self, id: &str) -> Result<cri::PodSandboxStatus, Status> {
        let request =
            with_default_timeout(cri::PodSandboxStatusRequest { pod_sandbox_id: id.to_owned(), verbose: false });
        let response =
            runtime_call("podsandbox_status", self.runtime.clone().pod_sandbox_status(request)).await?.into_inner();
        response.status.ok_or_else(|| Status::internal("the response of the runtime has no status"))
    }

    pub(crate) async fn run_sandbox(&self, config: cri::PodSandboxConfig, handler: &str) -> Result<String, Status> {
        let request = cri::RunPodSandboxRequest { config: Some(config), runtime_handler: handler.to_owned() };
        let response = runtime_call(
            "run_podsandbox",
            self.runtime.clone().run_pod_sandbox(with_timeout(CALL_TIMEOUT * 2, request)),
        )
        .await?;
        Ok(response.into_inner().pod_sandbox_id)
    }

    pub(crate) async fn stop_sandbox(&self, id: &str) -> Result<(), Status> {
        let request = with_default_timeout(cri::StopPodSandboxRequest { pod_sandbox_id: id.to_owned() });
        runtime_call("stop_podsandbox", self.runtime.clone().stop_pod_sandbox(request)).await.map(drop)
    }

    pub(crate) async fn remove_sandbox(&self, id: &str) -> Result<(), Status> {
        let request = with_default_timeout(cri::RemovePodSandboxRequest { pod_sandbox_id: id.to_owned() });
        runtime_call("remove_podsandbox", self.runtime.clone().remove_pod_sandbox(request)).await.map(drop)
    }

    /// All containers, or those of one pod.
    pub async fn containers(&self, uid: Option<&str>) -> Result<Vec<cri::Container>, Status> {
        let filter = cri::ContainerFilter { label_selector: pod_selector(uid), ..Default::default() };
        let request = with_default_timeout(cri::ListContainersRequest { filter: Some(filter) });
        Ok(runtime_call("list_containers", self.runtime.clone().list_containers(request))
            .await?
            .into_inner()
            .containers)
    }

    /// The list entry of one container, or `None` if it is gone.
    pub async fn container(&self, id: &str) -> Result<Option<cri::Container>, Status> {
        let filter = cri::ContainerFilter { id: id.to_owned(), ..Default::default() };
        let request = with_default_timeout(cri::ListContainersRequest { filter: Some(filter) });
        Ok(runtime_call("list_containers", self.runtime.clone().list_containers(request))
            .await?
            .into_inner()
            .containers
            .pop())
    }

    pub async fn container_status(&self, id: &str) -> Result<cri::ContainerStatus, Status> {
        let request = with_default_timeout(cri::ContainerStatusRequest { container_id: id.to_owned(), verbose: false });
        let response =
            runtime_call("container_status", self.runtime.clone().container_status(request)).await?.into_inner();
        response.status.ok_or_else(|| Status::internal("the response of the runtime has no status"))
    }

    pub(crate) async fn create_container(
        &self,
        sandbox: &str,
        config: cri::ContainerConfig,
        sandbox_config: cri::PodSandboxConfig,
    ) -> Result<String, Status> {
        let request = with_default_timeout(cri::CreateContainerRequest {
            pod_sandbox_id: sandbox.to_owned(),
            config: Some(config),
            sandbox_config: Some(sandbox_config),
        });
        Ok(runtime_call("create_container", self.runtime.clone().create_container(request))
            .await?
            .into_inner()
            .container_id)
    }

    pub(crate) async fn start_container(&self, id: &str) -> Result<(), Status> {
        let request = with_default_timeout(cri::StartContainerRequest { container_id: id.to_owned() });
        runtime_call("start_container", self.runtime.clone().start_container(request)).await.map(drop)
    }

    /// Returns when the container has exited after its stop signal, or has been killed after `grace`.
    pub(crate) async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), Status> {
        let timeout = whole_seconds(grace);
        let request = cri::StopContainerRequest { container_id: id.to_owned(), timeout };
        let mut client = self.runtime.clone();
        let stop = client.stop_container(with_timeout(CALL_TIMEOUT.saturating_add(grace), request));
        match attached::unblocking(id, grace.min(MAX_WAIT), runtime_call("stop_container", stop)).await {
            Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
            other => other.map(drop),
        }
    }

    pub(crate) async fn remove_container(&self, id: &str) -> Result<(), Status> {
        let request = with_default_timeout(cri::RemoveContainerRequest { container_id: id.to_owned() });
        runtime_call("remove_container", self.runtime.clone().remove_container(request)).await.map(drop)
    }

    pub(crate) async fn update_resources(&self, id: &str, linux: cri::LinuxContainerResources) -> Result<(), Status> {
        let request = with_default_timeout(cri::UpdateContainerResourcesRequest {
            container_id: id.to_owned(),
            linux: Some(linux),
            annotations: HashMap::new(),
        });
        runtime_call("update_container", self.runtime.clone().update_container_resources(request)).await.map(drop)
    }

    /// Tells the runtime of a pod's new size. Most runtimes do not implement this, and have no need to.
    pub(crate) async fn update_sandbox_resources(
        &self,
        id: &str,
        resources: cri::LinuxContainerResources,
        overhead: cri::LinuxContainerResources,
    ) -> Result<(), Status> {
        let resources = Some(resources);
        let overhead = Some(overhead);
        let request = cri::UpdatePodSandboxResourcesRequest { pod_sandbox_id: id.to_owned(), resources, overhead };
        match runtime_call(
            "update_podsandbox_resources",
            self.runtime.clone().update_pod_sandbox_resources(with_default_timeout(request)),
        )
        .await
        {
            // containerd 2.2 says so only in the message.
            Err(status)
                if status.code() == tonic::Code::Unimplemented || status.message().contains("not implemented") =>
            {
                Ok(())
            }
            other => other.map(drop),
        }
    }

    /// `ranges` has one range of each family, separated by a comma.
    pub(crate) async fn update_pod_cidr(&self, ranges: &str) -> Result<(), Status> {
        let network_config = Some(cri::NetworkConfig { pod_cidr: ranges.to_owned() });
        let request = cri::UpdateRuntimeConfigRequest { runtime_config: Some(cri::RuntimeConfig { network_config }) };
        runtime_call("update_runtime_config", self.runtime.clone().update_runtime_config(with_default_timeout(request)))
            .await
            .map(drop)
    }

    /// As upstream, `limit` can only extend the default timeout.
    pub(crate) async fn checkpoint_container(&self, id: &str, location: &str, limit: Duration) -> Result<(), Status> {
        let limit = limit.max(CALL_TIMEOUT);
        let timeout = whole_seconds(limit);
        let request =
            cri::CheckpointContainerRequest { container_id: id.to_owned(), location: location.to_owned(), timeout };
        runtime_call("checkpoint_container", self.runtime.clone().checkpoint_container(with_timeout(limit, request)))
            .await
            .map(drop)
    }

    pub(crate) async fn reopen_log(&self, id: &str) -> Result<(), Status> {
        let request = with_default_timeout(cri::ReopenContainerLogRequest { container_id: id.to_owned() });
        runtime_call("reopen_container_log", self.runtime.clone().reopen_container_log(request)).await.map(drop)
    }

    /// For probes and hooks. Each of the two outputs is cut off after [`MAX_OUTPUT`] bytes.
    pub(crate) async fn exec_sync(
        &self,
        id: &str,
        command: Vec<String>,
        limit: Duration,
    ) -> Result<cri::ExecSyncResponse, Status> {
        self.exec_sync_keeping(id, command, limit, MAX_OUTPUT).await
    }

    pub(crate) async fn exec_sync_keeping(
        &self,
        id: &str,
        command: Vec<String>,
        limit: Duration,
        output_max: usize,
    ) -> Result<cri::ExecSyncResponse, Status> {
        let timeout = whole_seconds(limit);
        let request = cri::ExecSyncRequest { container_id: id.to_owned(), cmd: command, timeout };
        let cut_off = move |response: http::Response<tonic::body::Body>| exec_output::cut_off(response, output_max);
        let channel = tower::util::MapResponse::new(self.channel.clone(), cut_off);
        let mut client = RuntimeServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_SIZE);
        // The runtime enforces `limit`, but containerd then waits for the command's children to close its output. The
        // longer timeout, which is upstream's, is not left to tonic: that would report it as `Cancelled`.
        let call = async {
            let response = tokio::time::timeout(limit.saturating_add(CALL_TIMEOUT), client.exec_sync(request)).await;
            response.unwrap_or_else(|_| Err(Status::deadline_exceeded("context deadline exceeded")))
        };
        Ok(runtime_call("exec_sync", call).await?.into_inner())
    }

    /// Returns the URL at which the runtime serves the streams.
    pub async fn exec(&self, request: cri::ExecRequest) -> Result<String, Status> {
        Ok(runtime_call("exec", self.runtime.clone().exec(with_default_timeout(request))).await?.into_inner().url)
    }

    pub async fn attach(&self, request: cri::AttachRequest) -> Result<String, Status> {
        Ok(runtime_call("attach", self.runtime.clone().attach(with_default_timeout(request))).await?.into_inner().url)
    }

    pub(crate) async fn port_forward(&self, request: cri::PortForwardRequest) -> Result<String, Status> {
        Ok(runtime_call("port_forward", self.runtime.clone().port_forward(with_default_timeout(request)))
            .await?
            .into_inner()
            .url)
    }

    /// Of all containers, or at least of those of the pods with these uids.
    pub(crate) async fn container_stats(&self, uids: Vec<String>) -> Result<Vec<cri::ContainerStats>, Status> {
        list_all(uids, |uid| self.list_stats(uid)).await
    }

    /// Of the containers of the pod with this uid, or of all.
    pub(crate) async fn list_stats(&self, uid: Option<String>) -> Result<Vec<cri::ContainerStats>, Status> {
        let filter =
            uid.map(|uid| cri::ContainerStatsFilter { label_selector: pod_selector(Some(&uid)), ..Default::default() });
        let request = with_default_timeout(cri::ListContainerStatsRequest { filter });
        Ok(runtime_call("list_container_stats", self.runtime.clone().list_container_stats(request))
            .await?
            .into_inner()
            .stats)
    }

    /// Returns `None` if the image is not on the node.
    pub async fn image(&self, name: &str) -> Result<Option<cri::Image>, Status> {
        let request = with_default_timeout(cri::ImageStatusRequest { image: Some(image_spec(name)), verbose: false });
        Ok(runtime_call("image_status", self.images.clone().image_status(request)).await?.into_inner().image)
    }

    pub async fn images(&self) -> Result<Vec<cri::Image>, Status> {
        let request = with_default_timeout(cri::ListImagesRequest { filter: None });
        Ok(runtime_call("list_images", self.images.clone().list_images(request)).await?.into_inner().images)
    }

    /// A pull has no timeout here, because the runtime cancels one that makes no progress.
    pub(crate) async fn pull_image(
        &self,
        name: &str,
        auth: Option<cri::AuthConfig>,
        sandbox_config: Option<cri::PodSandboxConfig>,
    ) -> Result<String, Status> {
        let annotations = sandbox_config.as_ref().map(|sandbox| sandbox.annotations.clone()).unwrap_or_default();
        let image = Some(cri::ImageSpec { annotations, ..image_spec(name) });
        let request = cri::PullImageRequest { image, auth, sandbox_config };
        Ok(runtime_call("pull_image", self.images.clone().pull_image(request)).await?.into_inner().image_ref)
    }

    pub(crate) async fn remove_image(&self, name: &str) -> Result<(), Status> {
        let request = with_default_timeout(cri::RemoveImageRequest { image: Some(image_spec(name)) });
        runtime_call("remove_image", self.images.clone().remove_image(request)).await.map(drop)
    }

    pub(crate) async fn image_filesystems(&self) -> Result<Vec<cri::FilesystemUsage>, Status> {
        Ok(self.filesystems().await?.image_filesystems)
    }

    /// Where the runtime keeps images and writable layers.
    pub(crate) async fn filesystems(&self) -> Result<cri::ImageFsInfoResponse, Status> {
        let response = runtime_call(
            "image_fs_info",
            self.images.clone().image_fs_info(with_default_timeout(cri::ImageFsInfoRequest {})),
        )
        .await?;
        Ok(response.into_inner())
    }
}

/// Large annotations can push a list for the whole node over gRPC's limit. Each pod's own list still fits.
fn is_too_large(status: &Status) -> bool {
    matches!(status.code(), tonic::Code::ResourceExhausted | tonic::Code::OutOfRange)
}

/// Calls `list` for the whole node, and if that is too large, for each of the pods with these uids.
pub async fn list_all<T, F>(uids: Vec<String>, list: impl Fn(Option<String>) -> F) -> Result<Vec<T>, Status>
where
    F: Future<Output = Result<Vec<T>, Status>>,
{
    match list(None).await {
        Err(status) if is_too_large(&status) => {}
        other => return other,
    }
    let mut all = Vec::new();
    for uid in uids {
        all.append(&mut list(Some(uid)).await?);
    }
    Ok(all)
}

fn pod_selector(uid: Option<&str>) -> HashMap<String, String> {
    uid.map(|uid| (labels::POD_UID.to_owned(), uid.to_owned())).into_iter().collect()
}

fn image_spec(name: &str) -> cri::ImageSpec {
    cri::ImageSpec { image: name.to_owned(), ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_limits_are_rounded_up_and_fit_into_go_and_grpc() {
        let limits = [Duration::ZERO, Duration::from_millis(4999), Duration::from_secs(5), Duration::MAX];
        assert_eq!(limits.map(whole_seconds), [0, 5, 5, i32::MAX.into()]);
        assert_eq!(with_timeout(Duration::MAX, ()).metadata().get("grpc-timeout").unwrap(), "35791396M");
    }

    /// A probe fails for this code, and discards its result for any other.
    #[tokio::test(start_paused = true)]
    async fn a_command_that_the_runtime_never_ends_exceeds_its_deadline() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("mute");
        let _listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let runtime = Runtime::new(socket.to_str().unwrap()).unwrap();
        let status = runtime.exec_sync("id", vec!["true".into()], Duration::from_secs(1)).await.unwrap_err();
        assert_eq!(status.code(), tonic::Code::DeadlineExceeded);
    }

    #[tokio::test]
    async fn a_list_that_is_too_large_is_read_pod_by_pod() {
        let listed = |of_node: Result<Vec<String>, Status>| {
            list_all(vec!["a".into(), "b".into()], move |uid| {
                std::future::ready(uid.map_or_else(|| of_node.clone(), |uid| Ok(vec![uid])))
            })
        };
        assert_eq!(listed(Ok(vec!["all".into()])).await.unwrap(), ["all"]);
        assert_eq!(listed(Err(Status::resource_exhausted("too large"))).await.unwrap(), ["a", "b"]);
        assert!(listed(Err(Status::unavailable("down"))).await.is_err());
    }
}
