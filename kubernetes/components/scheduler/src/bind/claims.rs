//! Writes the allocations and reservations of a pod's ResourceClaims, and waits until their devices are ready.

use std::{sync::Arc, time::Duration};

use api_client::{Client, DeleteOptions, EventRecorder, Informer, Kind, Patch};
use api_types::{ApiObject, Json, List, Str, core::Pod, resource::ResourceClaim};
use resource_claims::{FINALIZER, extended_claim_owner, is_reserved_for, reservation};
use serde_json::json;
use time::OffsetDateTime;
use tracing::warn;

use crate::{
    cache::ClaimBinding,
    plugins::{DeviceBindingError, is_ready_for_binding},
};

/// How often a conflicting write of a claim is retried. Each conflict means that another pod has reserved it.
const CONFLICTS_MAX: usize = 256;
/// The pause between attempts to read a claim after a failed write.
const READ_RETRY: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Api(#[from] api_client::Error),
    #[error("claim {0} got deleted in the meantime")]
    Deleted(Str),
    #[error("claim {0} got allocated or deallocated elsewhere in the meantime")]
    Changed(Str),
    #[error(transparent)]
    Device(#[from] DeviceBindingError),
}

pub struct ClaimBinder {
    client: Client,
    informer: Informer<ResourceClaim>,
    pod: Arc<Pod>,
    /// How long the devices may take to become ready.
    timeout: Duration,
    /// The claims for which a write was sent, whether or not it succeeded.
    touched: Vec<Str>,
}

impl ClaimBinder {
    pub fn new(client: Client, informer: Informer<ResourceClaim>, pod: Arc<Pod>, timeout: Duration) -> Self {
        Self { client, informer, pod, timeout, touched: Vec::new() }
    }

    /// Returns when the informer shows all claims as allocated and reserved.
    pub async fn reserve(&mut self, bindings: &[ClaimBinding]) -> Result<(), Error> {
        for binding in bindings {
            let is_extended = !binding.mappings.is_empty();
            let claim =
                if is_extended { self.client.api().create(&*binding.claim).await? } else { (*binding.claim).clone() };
            self.touched.push(claim.metadata.name.clone());
            let claim = self.reserve_with_retries(claim, binding).await?;
            if is_extended {
                let mappings = List::from(binding.mappings.clone()).to_json();
                let status = json!({"resourceClaimName": claim.name(), "requestMappings": mappings});
                let patch = Patch::Merge(json!({"status": {"extendedResourceClaimStatus": status}}));
                let pod = &self.pod;
                self.client.api::<Pod>().patch_status(pod.namespace(), pod.name(), &patch.with_uid(pod.uid())).await?;
            }
            self.informer.reached(claim.resource_version()).await;
        }
        Ok(())
    }

    async fn reserve_with_retries(
        &self,
        mut claim: ResourceClaim,
        binding: &ClaimBinding,
    ) -> Result<ResourceClaim, Error> {
        let name = claim.metadata.name.clone();
        let uid = claim.metadata.uid.clone();
        let mut conflicts = 0;
        loop {
            match self.write_reservation(claim, binding).await {
                Err(Error::Api(error)) if error.is_conflict() && conflicts < CONFLICTS_MAX => conflicts += 1,
                result => return result,
            }
            claim = self.client.api::<ResourceClaim>().get(self.pod.namespace(), &name).await?;
            if claim.is_deleted() || uid != claim.uid() {
                return Err(Error::Deleted(name));
            }
        }
    }

    /// The status is written even if it has the reservation: the conflict check proves that the cache was not stale.
    async fn write_reservation(
        &self,
        mut claim: ResourceClaim,
        binding: &ClaimBinding,
    ) -> Result<ResourceClaim, Error> {
        match &claim.status.allocation {
            // Another pod with the same claim may have written the same allocation first.
            Some(written) if written.devices.results == binding.allocation.devices.results => {}
            None if binding.is_new => {
                if !claim.has_finalizer(FINALIZER) {
                    claim.metadata.finalizers.push(FINALIZER.into());
                    claim = self.client.api().update(&claim).await?;
                }
                let allocation = claim.status.allocation.insert(binding.allocation.clone());
                allocation.allocation_timestamp = Some(OffsetDateTime::now_utc().into());
            }
            _ => return Err(Error::Changed(claim.metadata.name)),
        }
        if !is_reserved_for(&claim, &self.pod) {
            claim.status.reserved_for.push(reservation(&self.pod));
        }
        Ok(self.client.api().update_status(&claim).await?)
    }

    /// Waits for the binding conditions of the reserved claims.
    pub async fn wait_for_devices(&self, recorder: &EventRecorder, node_name: &str) -> Result<(), Error> {
        let deadline = tokio::time::Instant::now() + self.timeout;
        let mut has_reported = false;
        loop {
            let revision = self.informer.revision();
            let Some(waiting) = self.first_unready_claim()? else { return Ok(()) };
            if !std::mem::replace(&mut has_reported, true) {
                let message = format!("waiting for binding conditions for device on node {node_name}");
                recorder.record(&*self.pod, Kind::Normal, "BindingConditionsPending", message);
            }
            let next = (revision + 1).to_string();
            let changed = tokio::time::timeout_at(deadline, self.informer.reached(&next));
            changed.await.map_err(|_| DeviceBindingError::Timeout(waiting.clone()))?;
        }
    }

    fn first_unready_claim(&self) -> Result<Option<&Str>, Error> {
        let mut waiting = None;
        for name in &self.touched {
            let claim = self.informer.get(self.pod.namespace(), name).filter(|claim| is_reserved_for(claim, &self.pod));
            if !is_ready_for_binding(&*claim.ok_or_else(|| Error::Changed(name.clone()))?, self.timeout)? {
                waiting = waiting.or(Some(name));
            }
        }
        Ok(waiting)
    }

    /// Releases the claims of a pod that was not bound. It returns only when the informer shows what is stored: a write
    /// without a response may have allocated devices, which must stay assumed until then.
    pub async fn roll_back(&self) {
        for name in &self.touched {
            for _ in 0..CONFLICTS_MAX {
                let Some(claim) = self.read(name).await else { break };
                self.informer.reached(claim.resource_version()).await;
                if !is_reserved_for(&claim, &self.pod) && extended_claim_owner(&claim).is_none() {
                    break;
                }
                match release(&self.client, claim, &self.pod).await {
                    Err(error) if error.is_conflict() => continue,
                    Err(error) if !error.is_not_found() => warn!(claim = %name, %error, "failed to release the claim"),
                    _ => {}
                }
                break;
            }
        }
    }

    async fn read(&self, name: &str) -> Option<ResourceClaim> {
        loop {
            match self.client.api::<ResourceClaim>().get(self.pod.namespace(), name).await {
                Ok(claim) => return Some(claim),
                Err(error) if error.is_not_found() => return None,
                Err(error) => warn!(claim = name, %error, "failed to read the claim, retrying"),
            }
            tokio::time::sleep(READ_RETRY).await;
        }
    }
}

/// Releases claims that an earlier attempt left with the pod, unless that attempt has bound it after all.
pub async fn release_left_over(
    client: &Client,
    pod: &Pod,
    claims: &[Arc<ResourceClaim>],
) -> Result<(), api_client::Error> {
    if client.api::<Pod>().get(pod.namespace(), pod.name()).await?.spec.node_name.is_empty() {
        for claim in claims {
            release(client, (**claim).clone(), pod).await?;
        }
    }
    Ok(())
}

/// Ends the pod's reservation. Without another one, the claim is deallocated, and deleted if it is for extended resources.
async fn release(client: &Client, mut claim: ResourceClaim, pod: &Pod) -> Result<(), api_client::Error> {
    claim.status.reserved_for.retain(|consumer| consumer.uid != pod.uid());
    let is_unused = claim.status.reserved_for.is_empty();
    let deallocates = is_unused && claim.has_finalizer(FINALIZER);
    if deallocates {
        claim.status.allocation = None;
    }
    claim = client.api().update_status(&claim).await?;
    if deallocates {
        claim.metadata.finalizers.retain(|finalizer| finalizer != FINALIZER);
        claim = client.api().update(&claim).await?;
    }
    if extended_claim_owner(&claim).is_some_and(|owner| owner.uid == pod.uid()) {
        let options = DeleteOptions { uid: Some(claim.uid().into()), ..DeleteOptions::default() };
        client.api::<ResourceClaim>().delete(claim.namespace(), claim.name(), &options).await?;
    }
    Ok(())
}
