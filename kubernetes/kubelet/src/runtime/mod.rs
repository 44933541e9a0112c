//! The container runtime, through CRI. What it says is what is true: this crate keeps no list of containers of its own.

mod events;
pub mod labels;
mod message;
mod observer;
mod settings;
pub mod snapshots;

use std::{collections::HashMap, time::Duration};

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
pub use events::Events;
pub use observer::Observer;
pub use settings::{RuntimeSettings, runtime_settings};

/// What most calls may take.
const CALL: Duration = Duration::from_secs(120);
const LARGEST_ANSWER: usize = 16 << 20;

/// Cheap to clone; clones share the connection.
#[derive(Clone)]
pub struct Runtime {
    channel: Channel,
    runtime: RuntimeServiceClient<Channel>,
    images: ImageServiceClient<Channel>,
}

fn quick<T>(message: T) -> Request<T> {
    within(CALL, message)
}

fn within<T>(limit: Duration, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(limit);
    request
}

fn connect(endpoint: &str) -> Result<Channel, tonic::transport::Error> {
    let endpoint = if endpoint.starts_with('/') { format!("unix://{endpoint}") } else { endpoint.to_owned() };
    Ok(tonic::transport::Endpoint::from_shared(endpoint)?.connect_lazy())
}

impl Runtime {
    /// Connects with the first call, and again when the runtime has been away.
    pub fn new(endpoint: &str) -> Result<Self, tonic::transport::Error> {
        let channel = connect(endpoint)?;
        Ok(Self {
            runtime: RuntimeServiceClient::new(channel.clone()).max_decoding_message_size(LARGEST_ANSWER),
            images: ImageServiceClient::new(channel.clone()).max_decoding_message_size(LARGEST_ANSWER),
            channel,
        })
    }

    /// Uses a separate socket for images, if there is one.
    pub fn with_image_service(mut self, endpoint: Option<&str>) -> Result<Self, tonic::transport::Error> {
        if let Some(endpoint) = endpoint {
            self.images = ImageServiceClient::new(connect(endpoint)?).max_decoding_message_size(LARGEST_ANSWER);
        }
        Ok(self)
    }

    pub async fn version(&self) -> Result<cri::VersionResponse, Status> {
        let request = quick(cri::VersionRequest { version: "0.1.0".into() });
        Ok(self.runtime.clone().version(request).await?.into_inner())
    }

    pub async fn status(&self) -> Result<cri::StatusResponse, Status> {
        Ok(self.runtime.clone().status(quick(cri::StatusRequest { verbose: false })).await?.into_inner())
    }

    /// What sandboxes are made of. No container uses it, and it must stay.
    pub async fn sandbox_image(&self) -> Result<Option<String>, Status> {
        let request = quick(cri::StatusRequest { verbose: true });
        let info = self.runtime.clone().status(request).await?.into_inner().info;
        let config = info.get("config").and_then(|text| serde_json::from_str::<schema::Object>(text).ok());
        Ok(config.and_then(|config| Some(config["sandboxImage"].as_str()?.to_owned())))
    }

    /// Whether the runtime names cgroups as systemd does. Older runtimes cannot say.
    pub async fn systemd_cgroups(&self) -> Result<Option<bool>, Status> {
        match self.runtime.clone().runtime_config(quick(cri::RuntimeConfigRequest {})).await {
            Ok(answer) => {
                let linux = answer.into_inner().linux;
                Ok(linux.map(|linux| linux.cgroup_driver() == cri::CgroupDriver::Systemd))
            }
            Err(status) if status.code() == tonic::Code::Unimplemented => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// All sandboxes, or those of one pod.
    pub async fn sandboxes(&self, uid: Option<&str>) -> Result<Vec<cri::PodSandbox>, Status> {
        let filter = cri::PodSandboxFilter { label_selector: of_pod(uid), ..Default::default() };
        let request = quick(cri::ListPodSandboxRequest { filter: Some(filter) });
        Ok(self.runtime.clone().list_pod_sandbox(request).await?.into_inner().items)
    }

    pub async fn sandbox_status(&self, id: &str) -> Result<cri::PodSandboxStatus, Status> {
        let request = quick(cri::PodSandboxStatusRequest { pod_sandbox_id: id.to_owned(), verbose: false });
        let answer = self.runtime.clone().pod_sandbox_status(request).await?.into_inner();
        answer.status.ok_or_else(|| Status::internal("the runtime answered without a status"))
    }

    pub async fn run_sandbox(&self, config: cri::PodSandboxConfig, handler: &str) -> Result<String, Status> {
        let request = cri::RunPodSandboxRequest { config: Some(config), runtime_handler: handler.to_owned() };
        let answer = self.runtime.clone().run_pod_sandbox(within(CALL * 2, request)).await?;
        Ok(answer.into_inner().pod_sandbox_id)
    }

    pub async fn stop_sandbox(&self, id: &str) -> Result<(), Status> {
        let request = quick(cri::StopPodSandboxRequest { pod_sandbox_id: id.to_owned() });
        self.runtime.clone().stop_pod_sandbox(request).await.map(drop)
    }

    pub async fn remove_sandbox(&self, id: &str) -> Result<(), Status> {
        let request = quick(cri::RemovePodSandboxRequest { pod_sandbox_id: id.to_owned() });
        self.runtime.clone().remove_pod_sandbox(request).await.map(drop)
    }

    /// All containers, or those of one pod.
    pub async fn containers(&self, uid: Option<&str>) -> Result<Vec<cri::Container>, Status> {
        let filter = cri::ContainerFilter { label_selector: of_pod(uid), ..Default::default() };
        let request = quick(cri::ListContainersRequest { filter: Some(filter) });
        Ok(self.runtime.clone().list_containers(request).await?.into_inner().containers)
    }

    /// One container as the list shows it; nothing if it is gone.
    pub async fn container(&self, id: &str) -> Result<Option<cri::Container>, Status> {
        let filter = cri::ContainerFilter { id: id.to_owned(), ..Default::default() };
        let request = quick(cri::ListContainersRequest { filter: Some(filter) });
        Ok(self.runtime.clone().list_containers(request).await?.into_inner().containers.pop())
    }

    pub async fn container_status(&self, id: &str) -> Result<cri::ContainerStatus, Status> {
        let request = quick(cri::ContainerStatusRequest { container_id: id.to_owned(), verbose: false });
        let answer = self.runtime.clone().container_status(request).await?.into_inner();
        answer.status.ok_or_else(|| Status::internal("the runtime answered without a status"))
    }

    pub async fn create_container(
        &self,
        sandbox: &str,
        config: cri::ContainerConfig,
        sandbox_config: cri::PodSandboxConfig,
    ) -> Result<String, Status> {
        let request = quick(cri::CreateContainerRequest {
            pod_sandbox_id: sandbox.to_owned(),
            config: Some(config),
            sandbox_config: Some(sandbox_config),
        });
        Ok(self.runtime.clone().create_container(request).await?.into_inner().container_id)
    }

    pub async fn start_container(&self, id: &str) -> Result<(), Status> {
        let request = quick(cri::StartContainerRequest { container_id: id.to_owned() });
        self.runtime.clone().start_container(request).await.map(drop)
    }

    /// Returns when the container has ended: by itself after its stop signal, or killed after `grace`.
    pub async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), Status> {
        let timeout = i64::try_from(grace.as_secs()).unwrap_or(i64::MAX);
        let request = cri::StopContainerRequest { container_id: id.to_owned(), timeout };
        match self.runtime.clone().stop_container(within(CALL.saturating_add(grace), request)).await {
            Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
            other => other.map(drop),
        }
    }

    pub async fn remove_container(&self, id: &str) -> Result<(), Status> {
        let request = quick(cri::RemoveContainerRequest { container_id: id.to_owned() });
        self.runtime.clone().remove_container(request).await.map(drop)
    }

    pub async fn update_resources(&self, id: &str, linux: cri::LinuxContainerResources) -> Result<(), Status> {
        let request = quick(cri::UpdateContainerResourcesRequest {
            container_id: id.to_owned(),
            linux: Some(linux),
            annotations: HashMap::new(),
        });
        self.runtime.clone().update_container_resources(request).await.map(drop)
    }

    pub async fn reopen_log(&self, id: &str) -> Result<(), Status> {
        let request = quick(cri::ReopenContainerLogRequest { container_id: id.to_owned() });
        self.runtime.clone().reopen_container_log(request).await.map(drop)
    }

    pub async fn exec_sync(
        &self,
        id: &str,
        command: Vec<String>,
        limit: Duration,
    ) -> Result<cri::ExecSyncResponse, Status> {
        let timeout = i64::try_from(limit.as_secs()).unwrap_or(i64::MAX);
        let request = cri::ExecSyncRequest { container_id: id.to_owned(), cmd: command, timeout };
        // The runtime ends the program at its limit; ours only guards against a runtime that hangs.
        let answer = self.runtime.clone().exec_sync(within(limit.saturating_add(CALL), request)).await?;
        Ok(answer.into_inner())
    }

    /// Where the runtime serves the command's streams.
    pub async fn exec(&self, request: cri::ExecRequest) -> Result<String, Status> {
        Ok(self.runtime.clone().exec(quick(request)).await?.into_inner().url)
    }

    pub async fn attach(&self, request: cri::AttachRequest) -> Result<String, Status> {
        Ok(self.runtime.clone().attach(quick(request)).await?.into_inner().url)
    }

    pub async fn port_forward(&self, request: cri::PortForwardRequest) -> Result<String, Status> {
        Ok(self.runtime.clone().port_forward(quick(request)).await?.into_inner().url)
    }

    pub async fn container_stats(&self) -> Result<Vec<cri::ContainerStats>, Status> {
        let request = quick(cri::ListContainerStatsRequest { filter: None });
        Ok(self.runtime.clone().list_container_stats(request).await?.into_inner().stats)
    }

    /// Nothing if the image is not there.
    pub async fn image(&self, name: &str) -> Result<Option<cri::Image>, Status> {
        let request = quick(cri::ImageStatusRequest { image: Some(image_spec(name)), verbose: false });
        Ok(self.images.clone().image_status(request).await?.into_inner().image)
    }

    pub async fn images(&self) -> Result<Vec<cri::Image>, Status> {
        let request = quick(cri::ListImagesRequest { filter: None });
        Ok(self.images.clone().list_images(request).await?.into_inner().images)
    }

    /// Takes as long as it takes; the runtime gives up when nothing comes any more.
    pub async fn pull_image(
        &self,
        name: &str,
        auth: Option<cri::AuthConfig>,
        sandbox_config: Option<cri::PodSandboxConfig>,
    ) -> Result<String, Status> {
        let request = cri::PullImageRequest { image: Some(image_spec(name)), auth, sandbox_config };
        Ok(self.images.clone().pull_image(request).await?.into_inner().image_ref)
    }

    pub async fn remove_image(&self, name: &str) -> Result<(), Status> {
        let request = quick(cri::RemoveImageRequest { image: Some(image_spec(name)) });
        self.images.clone().remove_image(request).await.map(drop)
    }

    pub async fn image_filesystems(&self) -> Result<Vec<cri::FilesystemUsage>, Status> {
        let answer = self.images.clone().image_fs_info(quick(cri::ImageFsInfoRequest {})).await?;
        Ok(answer.into_inner().image_filesystems)
    }
}

fn of_pod(uid: Option<&str>) -> HashMap<String, String> {
    uid.map(|uid| (labels::POD_UID.to_owned(), uid.to_owned())).into_iter().collect()
}

fn image_spec(name: &str) -> cri::ImageSpec {
    cri::ImageSpec { image: name.to_owned(), ..Default::default() }
}
