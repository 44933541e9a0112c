//! The cluster IP allocator. Each allocated IP has an `IPAddress` object of that name, so the store guarantees
//! uniqueness.

use std::{fmt, net::IpAddr, sync::Arc};

use bytes::Bytes;
use rand::Rng;
use schema::{Object, ObjectExt, time};
use serde_json::json;
use tracing::warn;

use super::{Range, addresses_of};
use crate::{
    api::Status,
    catalog::Resource,
    registry::{Registry, metadata},
    storage::{At, Companion, Outcome},
};

const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
const ALLOCATOR: &str = "ipallocator.k8s.io";

/// The number of random attempts before a sequential scan.
const RANDOM_ATTEMPTS: usize = 64;

/// The reason why an IP cannot be allocated.
#[derive(Debug, thiserror::Error)]
pub enum AllocationError {
    #[error("provided IP is already allocated")]
    Allocated,
    #[error("range is full")]
    Full,
    #[error("{}", .0.message)]
    Store(#[from] Status),
}

/// The Service that owns an IP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Parent {
    pub namespace: String,
    pub name: String,
}

impl Parent {
    /// The `parentRef` of an IPAddress, if it refers to a Service.
    pub fn of(address: &Object) -> Option<Parent> {
        let parent = &address["spec"]["parentRef"];
        (parent.text("/group").is_empty() && parent["resource"] == "services")
            .then(|| Parent { namespace: parent.text("/namespace").to_owned(), name: parent.text("/name").to_owned() })
    }

    pub fn key(&self, registry: &Registry) -> String {
        registry.storage.key(&format!("services/specs/{self}"))
    }

    /// Whether the Service has the address, and the condition that the Service has not changed since.
    async fn has(&self, registry: &Registry, address: IpAddr) -> Result<(bool, Companion), Status> {
        let key = self.key(registry);
        let Some(stored) = registry.storage.get(&key, At::Newest).await?.0 else {
            return Ok((false, Companion::unchanged(key, 0)));
        };
        let service = services(registry)?.decode(&stored.value, stored.revision)?;
        Ok((addresses_of(&service).contains(&address), Companion::unchanged(key, stored.revision)))
    }
}

impl fmt::Display for Parent {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.namespace, self.name)
    }
}

pub fn resource(registry: &Registry) -> Result<Arc<Resource>, Status> {
    let catalog = registry.catalog();
    let found = catalog.preferred("networking.k8s.io", "ipaddresses").cloned();
    found.ok_or_else(|| Status::internal("ipaddresses are not served"))
}

pub fn services(registry: &Registry) -> Result<Arc<Resource>, Status> {
    let found = registry.catalog().preferred("", "services").cloned();
    found.ok_or_else(|| Status::internal("services are not served"))
}

/// The stored value of a new IPAddress.
fn encode(resource: &Resource, address: IpAddr, Parent { namespace, name }: &Parent) -> Bytes {
    let family = if address.is_ipv6() { "IPv6" } else { "IPv4" };
    let address = address.to_string();
    let owned = json!({
        "f:metadata": {"f:labels": {
            ".": {}, "f:ipaddress.kubernetes.io/ip-family": {}, "f:ipaddress.kubernetes.io/managed-by": {},
        }},
        "f:spec": {"f:parentRef": {".": {}, "f:name": {}, "f:namespace": {}, "f:resource": {}}},
    });
    let mut object = json!({
        "kind": "IPAddress", "apiVersion": resource.api_version(),
        "metadata": {
            "name": address,
            "labels": {
                "ipaddress.kubernetes.io/ip-family": family,
                MANAGED_BY: ALLOCATOR,
            },
            "managedFields": [{
                "manager": "kube-apiserver", "operation": "Update", "apiVersion": resource.api_version(),
                "time": time::format(time::now()), "fieldsType": "FieldsV1", "fieldsV1": owned,
            }],
        },
        "spec": {"parentRef": {"resource": "services", "namespace": namespace, "name": name}},
    });
    metadata::fill(&mut object);
    resource.encode(&mut object)
}

/// Reserves this address for the Service. The result is the condition that it is still reserved.
pub async fn allocate(registry: &Registry, address: IpAddr, parent: &Parent) -> Result<Companion, AllocationError> {
    let resource = resource(registry)?;
    let key = resource.key("", &address.to_string());
    match registry.storage.create(&key, encode(&resource, address, parent), 0).await? {
        Outcome::Done(revision) => Ok(Companion::unchanged(key, revision)),
        // A server may have crashed while creating this Service, or another request is creating it now.
        Outcome::Lost(Some(found))
            if Parent::of(&resource.decode(&found.value, found.revision)?).as_ref() == Some(parent)
                && !parent.has(registry, address).await?.0 =>
        {
            Ok(Companion::unchanged(key, found.revision))
        }
        Outcome::Lost(_) => Err(AllocationError::Allocated),
    }
}

/// The ready ServiceCIDRs of `own`'s family. `own` comes first, unless an administrator has removed it.
pub async fn usable_ranges(registry: &Registry, own: &Range) -> Result<Vec<Range>, Status> {
    let catalog = registry.catalog();
    let Some(resource) = catalog.preferred("networking.k8s.io", "servicecidrs") else { return Ok(vec![*own]) };
    let stored = registry.storage.list(&resource.prefix(""), &[], 0, At::Newest).await?;
    if stored.items.is_empty() {
        return Ok(vec![*own]);
    }
    let mut found = Vec::new();
    for item in stored.items {
        let object = resource.decode(&item.value, item.revision)?;
        let is_ready = object.condition("Ready").is_none_or(|condition| condition["status"] == "True");
        if is_ready && !object.is_deleted() {
            let ranges = object.items("/spec/cidrs").iter().filter_map(|text| Range::parse(text.as_str()?));
            found.extend(ranges.filter(|range| range.family() == own.family()));
        }
    }
    found.sort_by_key(|range| range != own);
    Ok(found)
}

/// Reserves any free IP of the range for the Service.
pub async fn allocate_next(
    registry: &Registry,
    range: &Range,
    parent: &Parent,
) -> Result<(IpAddr, Companion), AllocationError> {
    let size = range.size();
    let free = range.static_band_size();
    if size == 0 {
        return Err(AllocationError::Full);
    }
    for _ in 0..RANDOM_ATTEMPTS {
        let address = range.at(rand::rng().random_range(free..size));
        match allocate(registry, address, parent).await {
            Err(AllocationError::Allocated) => {}
            result => return Ok((address, result?)),
        }
    }
    // The range is nearly full: list the allocated IPs and try the rest.
    let resource = resource(registry)?;
    let all = registry.storage.list(&resource.prefix(""), &[], 0, At::Newest).await?;
    let prefix = resource.prefix("");
    let known: std::collections::HashSet<IpAddr> = all
        .items
        .iter()
        .filter_map(|item| std::str::from_utf8(&item.key).ok()?.strip_prefix(&prefix)?.parse().ok())
        .collect();
    let offsets = (free..size).chain(0..free);
    for address in offsets.map(|offset| range.at(offset)).filter(|address| !known.contains(address)) {
        match allocate(registry, address, parent).await {
            Err(AllocationError::Allocated) => {}
            result => return Ok((address, result?)),
        }
    }
    Err(AllocationError::Full)
}

/// Deletes the IPAddress if an API server created it for this Service and the Service does not use the IP.
pub async fn release(registry: &Registry, address: IpAddr, parent: &Parent) -> Result<(), Status> {
    let resource = resource(registry)?;
    let mut current = registry.storage.get(&resource.key("", &address.to_string()), At::Newest).await?.0;
    while let Some(found) = current {
        let object = resource.decode(&found.value, found.revision)?;
        if Parent::of(&object).as_ref() != Some(parent) || object.label(MANAGED_BY) != Some(ALLOCATOR) {
            break;
        }
        let (false, service) = parent.has(registry, address).await? else { break };
        match registry.storage.write_with(&found.key, found.revision, None, &[service]).await? {
            Outcome::Done(_) => break,
            Outcome::Lost(found) => current = found,
        }
    }
    Ok(())
}

/// Creates the IPAddress if it is missing although the Service has the address.
pub async fn restore(registry: &Registry, address: IpAddr, parent: &Parent) -> Result<(), Status> {
    let resource = resource(registry)?;
    let key = Bytes::from(resource.key("", &address.to_string()));
    while let (true, service) = parent.has(registry, address).await? {
        match registry.storage.write_with(&key, 0, Some(encode(&resource, address, parent)), &[service]).await? {
            Outcome::Lost(None) => continue,
            Outcome::Lost(Some(_)) => {}
            Outcome::Done(_) => warn!(%address, service = %parent, "a missing IPAddress was created again"),
        }
        break;
    }
    Ok(())
}
