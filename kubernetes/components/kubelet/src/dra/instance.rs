//! One socket of a driver. A driver has two during a rolling update.

use std::{collections::HashMap, path::PathBuf, time::Duration};

use http::uri::PathAndQuery;
use tonic::{Status, Streaming, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;

use super::{api, checkpoint::PreparedDevice, claims::PreparedDevices, health::Health};
use crate::plugins::{self, Plugin};

/// Upstream's `defaultClientCallTimeout`.
const CALL_TIMEOUT: Duration = Duration::from_secs(45);
/// The versions of the service `DRAPlugin`. They have the same messages.
const VERSIONS: [&str; 2] = ["v1", "v1beta1"];
/// A driver's text is cut to this many characters in an event.
const TEXT_MAX: usize = 512;

#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    #[error("{method}: rpc error: code = {:?} desc = {}", status.code(), shorten(status.message()))]
    Rpc { method: &'static str, status: Status },
    #[error("{0} did not return within {seconds} s", seconds = CALL_TIMEOUT.as_secs())]
    Timeout(&'static str),
    #[error("{method} failed for ResourceClaim {claim}: {}", shorten(error))]
    Failed { method: &'static str, claim: String, error: String },
    #[error("{method} skipped ResourceClaim {claim}")]
    Skipped { method: &'static str, claim: String },
    #[error("{method} returned a result for the unknown claim UID {:?}", shorten(uid))]
    UnknownClaim { method: &'static str, uid: String },
    #[error("NodePrepareResources returned {:?}, which is not the name of a CDI device", shorten(.0))]
    CdiName(String),
}

fn shorten(text: &str) -> String {
    text.chars().take(TEXT_MAX).collect()
}

pub struct Instance {
    pub driver: String,
    pub endpoint: PathBuf,
    pub channel: Channel,
    pub health: Health,
    version: &'static str,
    /// The version of the service `DRAResourceHealth`. Its versions have the same messages.
    health_version: &'static str,
}

impl Instance {
    /// Fails if the plugin offers no known version of the service.
    pub fn new(plugin: &Plugin) -> Result<Self, String> {
        let is_offered = |version: &&str| plugin.versions.contains(&format!("{version}.DRAPlugin"));
        let Some(version) = VERSIONS.into_iter().find(is_offered) else {
            return Err(format!("none of the services {:?} is v1.DRAPlugin or v1beta1.DRAPlugin", plugin.versions));
        };
        let driver = plugin.name.clone();
        let endpoint = plugin.endpoint.clone();
        // A driver that offers neither version is still called, which shows whether it listens.
        let has_v1_health = plugin.versions.iter().any(|service| service == "v1.DRAResourceHealth");
        let health_version = if has_v1_health { "v1" } else { "v1alpha1" };
        let channel = plugins::connect(&endpoint);
        Ok(Self { channel, driver, endpoint, health: Health::default(), version, health_version })
    }

    pub async fn open_health_stream(&self) -> Result<Streaming<api::NodeWatchResourcesResponse>, Status> {
        let path = format!("/{}.DRAResourceHealth/NodeWatchResources", self.health_version);
        let path = PathAndQuery::try_from(path).expect("the parts of the path are constants");
        let mut grpc = Grpc::new(self.channel.clone());
        // The error keeps its source, which tells it from a status that the driver sent.
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let request = tonic::Request::new(api::NodeWatchResourcesRequest {});
        Ok(grpc.server_streaming(request, path, ProstCodec::default()).await?.into_inner())
    }

    pub async fn prepare(&self, claims: Vec<api::Claim>) -> Result<PreparedDevices, DriverError> {
        const METHOD: &str = "NodePrepareResources";
        let request = api::NodePrepareResourcesRequest { claims: claims.clone() };
        let response: api::NodePrepareResourcesResponse = self.call(METHOD, request).await?;
        check_results(METHOD, &claims, &response.claims, |result| &result.error)?;
        let convert = |(uid, result): (String, api::NodePrepareResourceResponse)| {
            Ok((uid, result.devices.into_iter().map(prepared_device).collect::<Result<Vec<_>, _>>()?))
        };
        response.claims.into_iter().map(convert).collect()
    }

    pub async fn unprepare(&self, claims: Vec<api::Claim>) -> Result<(), DriverError> {
        const METHOD: &str = "NodeUnprepareResources";
        let request = api::NodeUnprepareResourcesRequest { claims: claims.clone() };
        let response: api::NodeUnprepareResourcesResponse = self.call(METHOD, request).await?;
        check_results(METHOD, &claims, &response.claims, |result| &result.error)
    }

    async fn call<Q, R>(&self, method: &'static str, request: Q) -> Result<R, DriverError>
    where
        Q: prost::Message + 'static,
        R: prost::Message + Default + 'static,
    {
        let path = format!("/k8s.io.kubelet.pkg.apis.dra.{}.DRAPlugin/{method}", self.version);
        let path = PathAndQuery::try_from(path).expect("the parts of the path are constants");
        let call = async {
            let mut grpc = Grpc::new(self.channel.clone());
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            grpc.unary(tonic::Request::new(request), path, ProstCodec::default()).await
        };
        let response = tokio::time::timeout(CALL_TIMEOUT, call).await.map_err(|_| DriverError::Timeout(method))?;
        Ok(response.map_err(|status| DriverError::Rpc { method, status })?.into_inner())
    }
}

/// The response must have a result without an error for each claim, and no other.
fn check_results<T>(
    method: &'static str,
    claims: &[api::Claim],
    results: &HashMap<String, T>,
    error_of: fn(&T) -> &String,
) -> Result<(), DriverError> {
    if let Some(uid) = results.keys().find(|uid| claims.iter().all(|claim| claim.uid != **uid)) {
        return Err(DriverError::UnknownClaim { method, uid: uid.clone() });
    }
    for api::Claim { uid, name, .. } in claims {
        let error =
            results.get(uid).map(error_of).ok_or_else(|| DriverError::Skipped { method, claim: name.clone() })?;
        if !error.is_empty() {
            return Err(DriverError::Failed { method, claim: name.clone(), error: error.clone() });
        }
    }
    Ok(())
}

fn prepared_device(device: api::Device) -> Result<PreparedDevice, DriverError> {
    // The form is `vendor/class=name`. The runtime checks the rest, but its error would not name the driver.
    let is_qualified = |name: &str| {
        name.split_once('=').is_some_and(|(kind, device)| kind.contains('/') && !device.is_empty())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "/=.:_-".contains(c))
    };
    let api::Device { request_names, pool_name, device_name, cdi_device_ids, share_id } = device;
    if let Some(name) = cdi_device_ids.iter().find(|name| !is_qualified(name)) {
        return Err(DriverError::CdiName(name.clone()));
    }
    Ok(PreparedDevice { pool_name, device_name, share_id, request_names, cdi_devices: cdi_device_ids })
}
