//! The client of a device plugin. Every call has a time limit, and every error names the plugin's resource.

mod registration;

use std::{collections::BTreeMap, path::Path, time::Duration};

use tokio_util::sync::CancellationToken;
use tonic::{Response, Status, Streaming, transport::Channel};

#[allow(clippy::all, reason = "generated")]
pub mod api {
    tonic::include_proto!("v1beta1");
}

use api::device_plugin_client::DevicePluginClient;
pub use registration::{SOCKET, remove_sockets, serve};

use super::{ContainerEdits, Error, plan::Question, state::Device};
use crate::{
    plugins,
    runtime::{cri, rpc_text},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A plugin may register before it serves, and no event says when it does.
const CONNECT_RETRY: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const PRE_START_TIMEOUT: Duration = Duration::from_secs(30);

/// Clones share the connection.
#[derive(Clone)]
pub struct Plugin {
    pub resource: String,
    pub options: api::DevicePluginOptions,
    socket: Box<Path>,
    client: DevicePluginClient<Channel>,
    /// Cancelled when the plugin is deregistered, or another one registers for its resource.
    retired: CancellationToken,
}

impl Plugin {
    /// Some plugins register before they listen, so the first call is repeated.
    pub async fn connect(resource: &str, socket: &Path) -> Result<Self, Error> {
        let mut plugin = Self {
            resource: resource.to_owned(),
            options: api::DevicePluginOptions::default(),
            socket: socket.into(),
            client: DevicePluginClient::new(plugins::connect(socket)),
            retired: CancellationToken::new(),
        };
        let deadline = tokio::time::Instant::now() + CONNECT_TIMEOUT;
        let get_options = async {
            loop {
                match plugin.client.clone().get_device_plugin_options(api::Empty {}).await {
                    Err(status)
                        if status.code() == tonic::Code::Unavailable && tokio::time::Instant::now() < deadline =>
                    {
                        tokio::time::sleep(CONNECT_RETRY).await;
                    }
                    result => return result,
                }
            }
        };
        plugin.options = plugin.call("GetDevicePluginOptions", CONNECT_TIMEOUT * 2, get_options).await?;
        Ok(plugin)
    }

    pub fn error(&self, call: &'static str, cause: impl Into<String>) -> Error {
        Error::Plugin { resource: self.resource.clone(), call, cause: cause.into() }
    }

    async fn call<T>(
        &self,
        name: &'static str,
        limit: Duration,
        response: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Error> {
        match tokio::time::timeout(limit, response).await {
            Ok(response) => response.map(Response::into_inner).map_err(|status| self.error(name, rpc_text(&status))),
            Err(_) => Err(self.error(name, format!("no response within {} s", limit.as_secs()))),
        }
    }

    /// Go plugins respond only with their first list, which may take any time.
    async fn list_and_watch(&self) -> Result<Streaming<api::ListAndWatchResponse>, Status> {
        Ok(self.client.clone().list_and_watch(api::Empty {}).await?.into_inner())
    }

    pub async fn preferred(&self, question: &Question) -> Result<Vec<String>, Error> {
        let container_requests = vec![api::ContainerPreferredAllocationRequest {
            available_device_i_ds: question.available.iter().cloned().collect(),
            must_include_device_i_ds: question.required.iter().cloned().collect(),
            allocation_size: i32::try_from(question.size).unwrap_or(i32::MAX),
        }];
        let mut client = self.client.clone();
        let response = client.get_preferred_allocation(api::PreferredAllocationRequest { container_requests });
        let responses = self.call("GetPreferredAllocation", CALL_TIMEOUT, response).await?.container_responses;
        Ok(responses.into_iter().next().unwrap_or_default().device_i_ds)
    }

    pub async fn allocate(&self, devices_ids: Vec<String>) -> Result<api::ContainerAllocateResponse, Error> {
        let mut client = self.client.clone();
        let container_requests = vec![api::ContainerAllocateRequest { devices_ids }];
        let response = client.allocate(api::AllocateRequest { container_requests });
        let responses = self.call("Allocate", CALL_TIMEOUT, response).await?.container_responses;
        let response = responses.into_iter().next().ok_or("the response has no container".to_owned());
        response.and_then(validated).map_err(|cause| self.error("Allocate", cause))
    }

    pub(crate) async fn pre_start(&self, devices_ids: Vec<String>) -> Result<(), Error> {
        let mut client = self.client.clone();
        let response = client.pre_start_container(api::PreStartContainerRequest { devices_ids });
        self.call("PreStartContainer", PRE_START_TIMEOUT, response).await.map(drop)
    }
}

/// The runtime would refuse such a container too, but without naming the plugin.
fn validated(response: api::ContainerAllocateResponse) -> Result<api::ContainerAllocateResponse, String> {
    let mounts = response.mounts.iter().map(|mount| (&mount.host_path, &mount.container_path));
    let mut paths = mounts.chain(response.devices.iter().map(|device| (&device.host_path, &device.container_path)));
    let is_path = |text: &str| !text.is_empty() && !text.contains('\0');
    if let Some((host, container)) = paths.find(|(host, container)| !is_path(host) || !is_path(container)) {
        return Err(format!("{host:?} cannot be mounted at {container:?}"));
    }
    let is_variable =
        |name: &str, value: &str| !name.is_empty() && !name.contains(['=', '\0']) && !value.contains('\0');
    if let Some((name, _)) = response.envs.iter().find(|(name, value)| !is_variable(name, value)) {
        return Err(format!("the environment variable {name:?} is invalid"));
    }
    Ok(response)
}

/// Of two plugins that set the same variable or annotation, the first one wins.
pub fn add_edits(edits: &mut ContainerEdits, response: api::ContainerAllocateResponse) {
    for (target, entries) in [(&mut edits.envs, response.envs), (&mut edits.annotations, response.annotations)] {
        for (key, value) in entries {
            target.entry(key).or_insert(value);
        }
    }
    edits.mounts.extend(response.mounts.into_iter().map(|mount| cri::Mount {
        container_path: mount.container_path,
        host_path: mount.host_path,
        readonly: mount.read_only,
        ..Default::default()
    }));
    edits.devices.extend(response.devices.into_iter().map(|device| cri::Device {
        container_path: device.container_path,
        host_path: device.host_path,
        permissions: device.permissions,
    }));
    edits.cdi_devices.extend(response.cdi_devices.into_iter().map(|device| device.name));
}

/// Leaves out devices without an id. Of two with one id, the last one counts.
fn devices(list: api::ListAndWatchResponse) -> BTreeMap<String, Device> {
    let entry = |device: api::Device| {
        let nodes = device.topology.iter().flat_map(|topology| &topology.nodes);
        let nodes = nodes.filter_map(|node| u32::try_from(node.id).ok()).collect();
        (device.id, Device { healthy: device.health == "Healthy", nodes })
    };
    list.devices.into_iter().filter(|device| !device.id.is_empty()).map(entry).collect()
}
