//! A device plugin for tests. The kubelet's unit tests use it too.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, stream::BoxStream};
use parking_lot::Mutex;
use tokio::{net::UnixListener, sync::watch};
use tokio_stream::wrappers::{UnixListenerStream, WatchStream};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Code, Request, Response, Status, transport::Server};

use super::{
    TIMEOUT,
    api::{
        self,
        device_plugin_server::{DevicePlugin, DevicePluginServer},
        registration_client::RegistrationClient,
    },
};

#[derive(Clone, Copy, Default)]
pub enum Behavior {
    #[default]
    Plain,
    Prefer(&'static [&'static str]),
    /// `Allocate` adds the CDI device of this name.
    Cdi(&'static str),
    Hang,
    Fail,
    AnswerNothing,
    AnswerNonsense,
}

#[derive(Default)]
struct Shared {
    devices: watch::Sender<Vec<api::Device>>,
    behavior: Mutex<Behavior>,
    calls: watch::Sender<Vec<String>>,
    stopped: CancellationToken,
}

/// It stops when it is dropped.
pub struct FakePlugin {
    pub socket: PathBuf,
    shared: Arc<Shared>,
    _stop: DropGuard,
}

impl FakePlugin {
    /// `devices` are ids with their NUMA nodes.
    pub fn listen(directory: &Path, devices: &[(&str, Option<i64>)]) -> Self {
        static STARTED: AtomicUsize = AtomicUsize::new(0);
        let socket = directory.join(format!("{}.sock", STARTED.fetch_add(1, Ordering::Relaxed)));
        let device = |(id, node): &(&str, Option<i64>)| api::Device {
            id: id.to_string(),
            health: "Healthy".into(),
            topology: node.map(|id| api::TopologyInfo { nodes: vec![api::NumaNode { id }] }),
        };
        let shared = Arc::new(Shared::default());
        shared.devices.send_replace(devices.iter().map(device).collect());
        let connections = UnixListenerStream::new(UnixListener::bind(&socket).unwrap());
        let server = Server::builder().add_service(DevicePluginServer::from_arc(shared.clone()));
        tokio::spawn(server.serve_with_incoming_shutdown(connections, shared.stopped.clone().cancelled_owned()));
        Self { socket, _stop: shared.stopped.clone().drop_guard(), shared }
    }

    /// Listens and registers.
    pub async fn start(directory: &Path, resource: &str, devices: &[(&str, Option<i64>)]) -> Self {
        // A kubelet that is just starting would remove the plugin's socket.
        register(directory, "", "", "").await.unwrap_err();
        let plugin = Self::listen(directory, devices);
        register(directory, "v1beta1", plugin.socket.file_name().unwrap().to_str().unwrap(), resource).await.unwrap();
        plugin
    }

    pub fn set(&self, behavior: Behavior) {
        *self.shared.behavior.lock() = behavior;
    }

    pub fn set_health(&self, id: &str, health: &str) {
        let change = |devices: &mut Vec<api::Device>| {
            devices.iter_mut().filter(|device| device.id == id).for_each(|device| device.health = health.into());
        };
        self.shared.devices.send_modify(change);
    }

    pub fn calls(&self) -> Vec<String> {
        self.shared.calls.borrow().clone()
    }

    pub async fn wait_for_calls(&self, count: usize) {
        let mut calls = self.shared.calls.subscribe();
        tokio::time::timeout(TIMEOUT, calls.wait_for(|calls| calls.len() >= count)).await.unwrap().unwrap();
    }
}

/// Waits for the kubelet's socket.
pub async fn register(directory: &Path, version: &str, endpoint: &str, resource: &str) -> Result<(), Status> {
    let request =
        api::RegisterRequest { version: version.into(), endpoint: endpoint.into(), resource_name: resource.into() };
    let socket = format!("unix://{}/kubelet.sock", directory.display());
    let end = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let channel = tonic::transport::Endpoint::from_shared(socket.clone()).unwrap().connect_lazy();
        match RegistrationClient::new(channel).register(request.clone()).await {
            Err(status) if status.code() == Code::Unavailable => assert!(tokio::time::Instant::now() < end, "{status}"),
            result => return result.map(drop),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

impl Shared {
    async fn call(&self, name: &str, ids: &[String]) -> Behavior {
        self.calls.send_modify(|calls| calls.push(format!("{name} {}", ids.join(","))));
        let behavior = *self.behavior.lock();
        if let Behavior::Hang = behavior {
            self.stopped.cancelled().await;
        }
        behavior
    }
}

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl DevicePlugin for Shared {
    type ListAndWatchStream = BoxStream<'static, Result<api::ListAndWatchResponse, Status>>;

    async fn get_device_plugin_options(&self, _: Request<api::Empty>) -> Answer<api::DevicePluginOptions> {
        Ok(Response::new(api::DevicePluginOptions {
            pre_start_required: true,
            get_preferred_allocation_available: true,
        }))
    }

    async fn list_and_watch(&self, _: Request<api::Empty>) -> Answer<Self::ListAndWatchStream> {
        let lists = WatchStream::new(self.devices.subscribe()).map(|devices| api::ListAndWatchResponse { devices });
        Ok(Response::new(lists.map(Ok).take_until(self.stopped.clone().cancelled_owned()).boxed()))
    }

    async fn get_preferred_allocation(
        &self,
        request: Request<api::PreferredAllocationRequest>,
    ) -> Answer<api::PreferredAllocationResponse> {
        let available = &request.get_ref().container_requests[0].available_device_i_ds;
        let mut response = api::PreferredAllocationResponse::default();
        if let Behavior::Prefer(ids) = self.call("GetPreferredAllocation", available).await {
            let device_i_ds = ids.iter().map(ToString::to_string).collect();
            response.container_responses.push(api::ContainerPreferredAllocationResponse { device_i_ds });
        }
        Ok(Response::new(response))
    }

    async fn allocate(&self, request: Request<api::AllocateRequest>) -> Answer<api::AllocateResponse> {
        let ids = &request.get_ref().container_requests[0].devices_ids;
        let node = |id| api::DeviceSpec {
            container_path: format!("/dev/{id}"),
            host_path: "/dev/zero".into(),
            permissions: "rw".into(),
        };
        let mut response = api::ContainerAllocateResponse {
            envs: [("GPUS".into(), ids.join(","))].into(),
            devices: ids.iter().map(node).collect(),
            ..Default::default()
        };
        match self.call("Allocate", ids).await {
            Behavior::Fail => return Err(Status::internal("broken")),
            Behavior::AnswerNothing => return Ok(Response::new(api::AllocateResponse::default())),
            Behavior::AnswerNonsense => drop(response.envs.insert("A=B".into(), "C".into())),
            Behavior::Cdi(name) => response.cdi_devices.push(api::CdiDevice { name: name.into() }),
            _ => {}
        }
        Ok(Response::new(api::AllocateResponse { container_responses: vec![response] }))
    }

    async fn pre_start_container(
        &self,
        request: Request<api::PreStartContainerRequest>,
    ) -> Answer<api::PreStartContainerResponse> {
        self.call("PreStartContainer", &request.get_ref().devices_ids).await;
        Ok(Response::new(api::PreStartContainerResponse {}))
    }
}
