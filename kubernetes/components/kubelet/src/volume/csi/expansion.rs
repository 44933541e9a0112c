//! Finishes the expansion of a published volume on the node, after the driver's resizer has grown it.

use api_types::{ApiObject, core::Pod};
use schema::Quantity;
use tonic::Code;

use super::{
    Csi, Error, Lease, Volume, api,
    driver::{Capability, Driver, text},
};
use crate::volume::expansion::{Expansion, MountedClaim, Refusal};

impl Csi {
    /// Expands the volume if its claim is waiting for that.
    pub async fn expand(&self, lease: &Lease, pod: &Pod, volume: &Volume, state: &mut Expansion) -> Result<(), Error> {
        let Some(name) = volume.claim.as_deref() else { return Ok(()) };
        let driver = self.driver(volume.driver()).await?;
        if !driver.can(Capability::ExpandVolume) {
            return Ok(());
        }
        let client = &self.client;
        let events = &self.events;
        let read_only = volume.read_only;
        let claim = MountedClaim { client, events, pod, name, volume: volume.name(), read_only, has_resizer: true };
        let Some(attempt) = state.begin(&claim).await? else { return Ok(()) };
        let expanded = self.call_expand(lease, pod, volume, &driver, attempt.size).await;
        let result = match expanded.as_ref().map_err(|error| (error.final_code(), error.to_string())) {
            Ok(()) => Ok(()),
            Err((None, _)) => return expanded,
            Err((Some(Code::FailedPrecondition), message)) => Err((Refusal::InUse, message)),
            Err((Some(Code::InvalidArgument | Code::OutOfRange | Code::NotFound), message)) => {
                Err((Refusal::Infeasible, message))
            }
            Err((Some(_), message)) => Err((Refusal::Other, message)),
        };
        state.finish(&claim, attempt, result).await?;
        expanded
    }

    async fn call_expand(
        &self,
        lease: &Lease,
        pod: &Pod,
        volume: &Volume,
        driver: &Driver,
        size: Quantity,
    ) -> Result<(), Error> {
        let secrets = self.secrets(volume.expand_secret.as_ref()).await?;
        let staged = lease.lock.lock().await;
        let request = api::NodeExpandVolumeRequest {
            volume_id: volume.location.id.handle.to_string(),
            volume_path: text(&volume.location.target_path(pod.uid())),
            capacity_range: Some(api::CapacityRange { required_bytes: size.value() }),
            staging_target_path: staged.as_deref().map(text).unwrap_or_default(),
            volume_capability: Some(volume.capability(driver, None, None)),
            secrets,
        };
        driver.expand(request).await
    }
}
