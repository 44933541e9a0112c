//! Who has which service address: an `IPAddress` object for each, named after it, so that the store itself lets nobody
//! have it twice.

use std::net::IpAddr;

use rand::Rng;
use schema::{ObjectExt, time};
use serde_json::json;

use super::Range;
use crate::{
    Status,
    registry::Registry,
    storage::{At, Outcome},
    write::metadata,
};

/// Addresses that are tried at random before all are tried in order.
const GUESSES: usize = 64;

/// Why an address cannot be had.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    #[error("provided IP is already allocated")]
    Allocated,
    #[error("range is full")]
    Full,
    #[error("{}", .0.message)]
    Store(#[from] Status),
}

fn resource(registry: &Registry) -> Result<std::sync::Arc<crate::catalog::Resource>, Status> {
    let catalog = registry.catalog();
    let found = catalog.preferred("networking.k8s.io", "ipaddresses").cloned();
    found.ok_or_else(|| Status::internal("ipaddresses are not served"))
}

/// Gives this address to the service.
pub async fn take(registry: &Registry, address: IpAddr, namespace: &str, name: &str) -> Result<(), Refused> {
    let resource = resource(registry)?;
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
                "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io",
            },
            "managedFields": [{
                "manager": "kube-apiserver", "operation": "Update", "apiVersion": resource.api_version(),
                "time": time::format(time::now()), "fieldsType": "FieldsV1", "fieldsV1": owned,
            }],
        },
        "spec": {"parentRef": {"resource": "services", "namespace": namespace, "name": name}},
    });
    metadata::fill(&mut object);
    let value = resource.encode(&mut object);
    match registry.storage.create(&resource.key("", &address), value, 0).await? {
        Outcome::Done(_) => Ok(()),
        // It may have had it already: a server died while it wrote the service.
        Outcome::Lost(Some(found)) => {
            let parent = resource.decode(&found.value, found.revision)?["spec"]["parentRef"].take();
            let is_its_own = parent.text("/namespace") == namespace && parent.text("/name") == name;
            if is_its_own && is_new(registry, namespace, name).await? { Ok(()) } else { Err(Refused::Allocated) }
        }
        Outcome::Lost(None) => Err(Refused::Allocated),
    }
}

/// Whether there is no such service yet.
async fn is_new(registry: &Registry, namespace: &str, name: &str) -> Result<bool, Status> {
    let key = registry.storage.key(&format!("services/specs/{namespace}/{name}"));
    Ok(registry.storage.get(&key, At::Newest).await?.0.is_none())
}

/// The ranges of the family that addresses are taken from: the server's `own` first, unless administrators have retired it.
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

/// Finds an address for the service.
pub async fn take_any(registry: &Registry, range: &Range, namespace: &str, name: &str) -> Result<IpAddr, Refused> {
    let (size, free) = (range.size(), range.left_free());
    let is_fresh = |taken: Result<(), Refused>| match taken {
        Ok(()) => Ok(true),
        Err(Refused::Allocated) => Ok(false),
        Err(other) => Err(other),
    };
    for _ in 0..GUESSES {
        let address = range.at(rand::rng().random_range(free..size));
        if is_fresh(take(registry, address, namespace, name).await)? {
            return Ok(address);
        }
    }
    // It is nearly full: what is left is found by what is there.
    let resource = resource(registry)?;
    let all = registry.storage.list(&resource.prefix(""), &[], 0, At::Newest).await?;
    let prefix = resource.prefix("");
    let known: std::collections::HashSet<IpAddr> = all
        .items
        .iter()
        .filter_map(|item| std::str::from_utf8(&item.key).ok()?.strip_prefix(&prefix)?.parse().ok())
        .collect();
    let places = (free..size).chain(0..free);
    for address in places.map(|place| range.at(place)).filter(|address| !known.contains(address)) {
        if is_fresh(take(registry, address, namespace, name).await)? {
            return Ok(address);
        }
    }
    Err(Refused::Full)
}

/// Takes the address back, if this service still has it.
pub async fn release(registry: &Registry, address: IpAddr, namespace: &str, name: &str) -> Result<(), Status> {
    let resource = resource(registry)?;
    let (found, _) = registry.storage.get(&resource.key("", &address.to_string()), At::Newest).await?;
    let Some(found) = found else { return Ok(()) };
    let object = resource.decode(&found.value, found.revision)?;
    let parent = &object["spec"]["parentRef"];
    if parent.text("/namespace") == namespace && parent.text("/name") == name {
        registry.storage.remove(&found).await?;
    }
    Ok(())
}
