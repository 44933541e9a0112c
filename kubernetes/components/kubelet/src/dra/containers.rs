//! Which prepared devices a container gets, and their health.

use std::collections::BTreeMap;

use api_types::{
    ApiObject, Str,
    core::{Container, Pod, ResourceHealth, ResourceStatus},
};
use resource_claims::claim_of;

use super::{ClaimManager, Error, checkpoint::PreparedDevice};
use crate::devices::podresources::{CdiDevice, ClaimResource, DynamicResource};

/// The devices that a container gets through one of its `resources.claims` or one of its extended resources.
struct ContainerClaim {
    claim_name: Str,
    /// The name in `allocatedResourcesStatus`. Extended resources have none.
    status_name: Option<String>,
    /// With the names of their drivers.
    devices: Vec<(String, PreparedDevice)>,
}

impl ClaimManager {
    /// The names of the container's CDI devices.
    pub async fn cdi_devices(&self, pod: &Pod, container: &Container) -> Result<Vec<String>, Error> {
        // The pod's claims were prepared with its sandbox, unless the checkpoint was lost since then.
        if !self.is_used_by(pod.uid()) {
            Box::pin(self.prepare(pod)).await?;
        }
        let mut names = Vec::new();
        let devices = self.of_container(pod, container).into_iter().flat_map(|claim| claim.devices);
        for name in devices.flat_map(|(_, device)| device.cdi_devices) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// The container's entries in `allocatedResourcesStatus`.
    pub(crate) fn resource_statuses(&self, pod: &Pod, container: &Container) -> Vec<ResourceStatus> {
        let status = |claim: ContainerClaim| {
            let mut resources = BTreeMap::new();
            for (driver, device) in claim.devices {
                let PreparedDevice { pool_name, device_name, cdi_devices, .. } = device;
                let health = self.drivers.health(&driver, &pool_name, &device_name);
                let id =
                    cdi_devices.into_iter().next().unwrap_or_else(|| format!("{driver}/{pool_name}/{device_name}"));
                resources.entry(id.clone()).or_insert(ResourceHealth { resource_id: id.into(), ..health });
            }
            let name = claim.status_name.filter(|_| !resources.is_empty())?.into();
            Some(ResourceStatus { name, resources: resources.into_values().collect(), ..Default::default() })
        };
        self.of_container(pod, container).into_iter().filter_map(status).collect()
    }

    /// The container's claims for the pod resources API.
    pub(crate) fn dynamic_resources(&self, pod: &Pod, container: &Container) -> Vec<DynamicResource> {
        let device = |(driver_name, device): (String, PreparedDevice)| ClaimResource {
            cdi_devices: device.cdi_devices.into_iter().map(|name| CdiDevice { name }).collect(),
            driver_name,
            pool_name: device.pool_name,
            device_name: device.device_name,
            share_id: device.share_id,
        };
        let resource = |claim: ContainerClaim| DynamicResource {
            claim_name: claim.claim_name.to_string(),
            claim_namespace: pod.namespace().into(),
            claim_resources: claim.devices.into_iter().map(device).collect(),
        };
        self.of_container(pod, container).into_iter().map(resource).collect()
    }

    fn of_container(&self, pod: &Pod, container: &Container) -> Vec<ContainerClaim> {
        let named = container.resources.claims.iter().filter_map(|used| {
            let entry = pod.spec.resource_claims.iter().find(|entry| entry.name == used.name)?;
            let slash = if used.request.is_empty() { "" } else { "/" };
            let status_name = format!("claim:{}{slash}{}", used.name, used.request);
            Some((claim_of(pod, entry).ok()??.name, &used.request, Some(status_name)))
        });
        let extended = pod.status.extended_resource_claim_status.iter().flat_map(|status| {
            let own = status.request_mappings.iter().filter(|mapping| mapping.container_name == container.name);
            own.map(|mapping| (&status.resource_claim_name, &mapping.request_name, None))
        });
        let claims = named.chain(extended).filter_map(|(name, request, status_name)| {
            let record = self.claims.get(pod.namespace(), name).filter(|record| record.pods.contains_key(pod.uid()))?;
            let devices = record.drivers.into_iter().flat_map(|(driver, prepared)| {
                prepared.devices.into_iter().map(move |device| (driver.clone(), device))
            });
            let devices = devices.filter(|(_, device)| is_for_request(device, request)).collect();
            Some(ContainerClaim { claim_name: name.clone(), status_name, devices })
        });
        claims.collect()
    }
}

/// An empty `request` stands for all. A driver may name the subrequest too.
fn is_for_request(device: &PreparedDevice, request: &str) -> bool {
    request.is_empty()
        || device.request_names.is_empty()
        || device.request_names.iter().any(|name| name.split('/').next() == Some(request))
}
