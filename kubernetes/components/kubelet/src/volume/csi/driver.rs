//! The calls to one driver's node service.

use std::{collections::HashMap, path::Path, time::Duration};

use api_types::Str;
use tonic::{Code, Request, Response, Status, transport::Channel};

use super::{
    Error,
    api::{self, node_client::NodeClient, volume_usage::Unit},
};
use crate::{plugins, volume::Usage};

pub use api::node_service_capability::rpc::Type as Capability;

const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A connection to a driver. It lasts for one operation, so a driver that was replaced is never asked again.
pub struct Driver {
    pub name: Str,
    client: NodeClient<Channel>,
    capabilities: Vec<Capability>,
}

impl Driver {
    pub fn new(name: &str, socket: &Path) -> Self {
        Self { name: name.into(), client: NodeClient::new(plugins::connect(socket)), capabilities: Vec::new() }
    }

    pub(crate) async fn with_capabilities(mut self) -> Result<Self, Error> {
        let message = request(api::NodeGetCapabilitiesRequest {});
        let response = self.call("NodeGetCapabilities", self.client.clone().node_get_capabilities(message)).await?;
        self.capabilities = response.capabilities.into_iter().filter_map(|one| Some(one.rpc?.r#type())).collect();
        Ok(self)
    }

    pub fn can(&self, capability: Capability) -> bool {
        self.capabilities.contains(&capability)
    }

    pub async fn info(&self) -> Result<api::NodeGetInfoResponse, Error> {
        self.call("NodeGetInfo", self.client.clone().node_get_info(request(api::NodeGetInfoRequest {}))).await
    }

    pub async fn stage(&self, message: api::NodeStageVolumeRequest) -> Result<(), Error> {
        self.call("NodeStageVolume", self.client.clone().node_stage_volume(request(message))).await.map(drop)
    }

    pub async fn publish(&self, message: api::NodePublishVolumeRequest) -> Result<(), Error> {
        self.call("NodePublishVolume", self.client.clone().node_publish_volume(request(message))).await.map(drop)
    }

    pub async fn expand(&self, message: api::NodeExpandVolumeRequest) -> Result<(), Error> {
        self.call("NodeExpandVolume", self.client.clone().node_expand_volume(request(message))).await.map(drop)
    }

    pub async fn unpublish(&self, handle: &str, path: &Path) -> Result<(), Error> {
        let message = request(api::NodeUnpublishVolumeRequest { volume_id: handle.into(), target_path: text(path) });
        unless_gone(self.call("NodeUnpublishVolume", self.client.clone().node_unpublish_volume(message)).await)
    }

    pub async fn unstage(&self, handle: &str, path: &Path) -> Result<(), Error> {
        let message = api::NodeUnstageVolumeRequest { volume_id: handle.into(), staging_target_path: text(path) };
        unless_gone(self.call("NodeUnstageVolume", self.client.clone().node_unstage_volume(request(message))).await)
    }

    /// `None` if the driver reports nothing.
    pub async fn usage(&self, handle: &str, path: &Path) -> Result<Option<Usage>, Error> {
        let message = request(api::NodeGetVolumeStatsRequest { volume_id: handle.into(), volume_path: text(path) });
        let reported = self.call("NodeGetVolumeStats", self.client.clone().node_get_volume_stats(message)).await?.usage;
        let of = |unit: Unit| {
            let found = reported.iter().find(|usage| usage.unit() == unit);
            found.map_or([0; 3], |usage| [usage.total, usage.available, usage.used].map(|number| number.max(0)))
        };
        let [capacity, available, used] = of(Unit::Bytes);
        let [inodes, inodes_free, inodes_used] = of(Unit::Inodes);
        Ok((!reported.is_empty()).then_some(Usage { capacity, available, used, inodes, inodes_free, inodes_used }))
    }

    async fn call<T>(
        &self,
        method: &'static str,
        response: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Error> {
        // The request's own timeout ends when the headers arrive.
        let response = tokio::time::timeout(CALL_TIMEOUT, response).await;
        let response = response.unwrap_or_else(|_| Err(Status::deadline_exceeded("context deadline exceeded")));
        response.map(Response::into_inner).map_err(|status| Error::Call { driver: self.name.clone(), method, status })
    }
}

fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

/// A driver may delete an inline volume when it is unpublished, and then not know it if the call is repeated after a
/// crash. The caller still checks that no mount is left.
fn unless_gone<T>(result: Result<T, Error>) -> Result<(), Error> {
    match result {
        Err(error) if error.final_code() != Some(Code::NotFound) => Err(error),
        _ => Ok(()),
    }
}

pub fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

pub type Strings = HashMap<String, String>;

pub fn strings(map: &api_types::Map<Str>) -> Strings {
    map.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_that_hangs_or_breaks_may_still_take_effect() {
        let directory = tempfile::tempdir().unwrap();
        let _never_responds = tokio::net::UnixListener::bind(directory.path().join("hangs")).unwrap();
        for socket in ["hangs", "missing"] {
            let driver = Driver::new("example.com", &directory.path().join(socket));
            let error = driver.stage(api::NodeStageVolumeRequest::default()).await.unwrap_err();
            assert!(error.to_string().starts_with("NodeStageVolume of CSI driver example.com: "), "{error}");
            assert_eq!(error.final_code(), None, "{error}");
        }
    }
}
