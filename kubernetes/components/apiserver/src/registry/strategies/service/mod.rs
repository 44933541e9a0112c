//! The Service strategy, with the allocation of cluster IPs and node ports.
//!
//! Both are chosen before validating admission, which must see them, and are confirmed by the transaction that writes
//! the Service ([`allocation`]). [`repair`] corrects what crashes and users leave behind.

mod addresses;
mod allocation;
mod families;
mod ports;
mod range;
pub mod repair;

use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
    sync::Arc,
};

pub use allocation::Allocation;
use futures::future::BoxFuture;
pub use range::Range;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use crate::{
    api::{
        Cause, Status,
        paths::{copy, put, remove},
    },
    registry::{Registry, WriteContext, loopback::LoopbackClient},
    storage::At,
};

/// Deletes the Endpoints of a removed Service at once, so that a new Service of that name does not get them. As in
/// upstream's `afterDelete`, a failure is only logged: the endpoints controller deletes them too.
pub fn delete_endpoints<'a>(registry: &'a Arc<Registry>, service: &'a Object) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let Some(endpoints) = registry.catalog().preferred("", "endpoints").cloned() else { return };
        let namespace = service.namespace();
        let name = service.name();
        let named = serde_json::json!({"metadata": {"namespace": namespace, "name": name}});
        if let Err(status) = LoopbackClient(registry.clone()).delete(&endpoints, &named).await {
            tracing::warn!(namespace, name, ?status, "the Endpoints of a deleted Service were not deleted");
        }
    })
}

fn ranges(registry: &Registry) -> Vec<Range> {
    registry.config.service_ranges.iter().filter_map(|text| Range::parse(text)).collect()
}

fn invalid(service: &Object, cause: Cause) -> Status {
    Status::invalid("", "Service", service.name(), &[cause])
}

fn needs_cluster_ip(service: &Object) -> bool {
    service.text("/spec/type") != "ExternalName"
}

fn allocates_node_ports(service: &Object) -> bool {
    match service.text("/spec/type") {
        "NodePort" => true,
        "LoadBalancer" => service["spec"]["allocateLoadBalancerNodePorts"] != false,
        _ => false,
    }
}

fn needs_health_check_node_port(service: &Object) -> bool {
    service.text("/spec/type") == "LoadBalancer" && service.text("/spec/externalTrafficPolicy") == "Local"
}

fn supports_node_ports(service: &Object) -> bool {
    matches!(service.text("/spec/type"), "NodePort" | "LoadBalancer")
}

/// The addresses that a Service owns. An ExternalName Service can store a `clusterIP` that was never allocated.
fn addresses_of(service: &Object) -> Vec<IpAddr> {
    if !needs_cluster_ip(service) {
        return Vec::new();
    }
    // Services that were stored before Kubernetes 1.20 have only the single field.
    let addresses = match service.items("/spec/clusterIPs") {
        [] => std::slice::from_ref(&service["spec"]["clusterIP"]),
        addresses => addresses,
    };
    addresses.iter().filter_map(|text| text.as_str()?.parse().ok()).collect()
}

fn port(number: &Value) -> Option<u16> {
    number.as_u64().and_then(|number| u16::try_from(number).ok()).filter(|number| *number != 0)
}

/// The node ports that a Service owns. An ExternalName Service can store a `nodePort` that was never allocated.
pub fn ports_of(service: &Object) -> HashSet<u16> {
    if supports_node_ports(service) { ports_in_spec(service) } else { HashSet::new() }
}

/// All node ports in a Service's spec, including the health check node port.
fn ports_in_spec(service: &Object) -> HashSet<u16> {
    let ports = service.items("/spec/ports").iter().filter_map(|item| port(&item["nodePort"]));
    ports.chain(port(&service["spec"]["healthCheckNodePort"])).collect()
}

pub async fn create(call: &WriteContext<'_>, service: &mut Object) -> Result<Allocation, Status> {
    if let Some(address) = service["spec"]["clusterIP"].as_str().filter(|address| !address.is_empty())
        && service.items("/spec/clusterIPs").is_empty()
    {
        service["spec"]["clusterIPs"] = json!([address]);
    }
    allocate(call, None, service).await
}

pub async fn update(call: &WriteContext<'_>, old: &Object, new: &mut Object) -> Result<Allocation, Status> {
    // The client may know only `clusterIP`, not `clusterIPs`.
    if old["spec"]["clusterIP"] == new["spec"]["clusterIP"] && new.items("/spec/clusterIPs").is_empty() {
        copy(old, new, "spec.clusterIPs");
    }
    drop_type_dependent_fields(old, new);
    patch_allocated_values(old, new);
    let mut allocation = allocate(call, Some(old), new).await?;
    let before = addresses_of(old);
    let after = addresses_of(new);
    allocation.old_addresses = before.into_iter().filter(|address| !after.contains(address)).collect();
    let after = ports_of(new);
    allocation.old_ports = ports_of(old).into_iter().filter(|port| !after.contains(port)).collect();
    Ok(allocation)
}

/// The allocation that releases a deleted Service's IPs and ports.
pub fn delete(call: &WriteContext<'_>, service: &Object) -> Allocation {
    let mut freed = Allocation::new(call);
    freed.old_addresses = addresses_of(service);
    freed.old_ports = ports_of(service).into_iter().collect();
    freed
}

/// Drops the fields that only the old Service type uses, unless the client has also changed them.
fn drop_type_dependent_fields(old: &Object, new: &mut Object) {
    let is_same = |new: &Object, field: &str| old["spec"][field] == new["spec"][field];
    let mut dropped: Vec<&str> = Vec::new();
    if needs_cluster_ip(old) && !needs_cluster_ip(new) {
        if is_same(new, "clusterIP") && is_same(new, "clusterIPs") {
            dropped.extend(["clusterIP", "clusterIPs"]);
        }
        dropped.extend(["ipFamilies", "ipFamilyPolicy"].into_iter().filter(|field| is_same(new, field)));
    }
    let is_load_balancer = |service: &Object| service.text("/spec/type") == "LoadBalancer";
    if needs_health_check_node_port(old) && !needs_health_check_node_port(new) && is_same(new, "healthCheckNodePort") {
        dropped.push("healthCheckNodePort");
    }
    if is_load_balancer(old) && !is_load_balancer(new) {
        let fields = ["allocateLoadBalancerNodePorts", "loadBalancerClass"];
        dropped.extend(fields.into_iter().filter(|field| is_same(new, field)));
    }
    let is_externally_accessible = |service: &Object| {
        supports_node_ports(service)
            || service.text("/spec/type") == "ClusterIP" && !service.items("/spec/externalIPs").is_empty()
    };
    if is_externally_accessible(old) && !is_externally_accessible(new) && is_same(new, "externalTrafficPolicy") {
        dropped.push("externalTrafficPolicy");
    }
    dropped.iter().for_each(|field| remove(new, &format!("spec.{field}")));
    if supports_node_ports(old) && !supports_node_ports(new) && ports_in_spec(new).is_subset(&ports_in_spec(old)) {
        for item in new["spec"]["ports"].as_array_mut().into_iter().flatten() {
            remove(item, "nodePort");
        }
    }
    if !is_load_balancer(new) {
        put(new, "status.loadBalancer", json!({}));
    }
}

/// Keeps allocated values that an update omits (upstream's `patchAllocatedValues`).
fn patch_allocated_values(old: &Object, new: &mut Object) {
    if needs_cluster_ip(old) && needs_cluster_ip(new) {
        if new.text("/spec/clusterIP").is_empty() {
            copy(old, new, "spec.clusterIP");
        }
        if new.items("/spec/clusterIPs").is_empty() {
            copy(old, new, "spec.clusterIPs");
        }
    }
    // If a client changes only `clusterIP`, apply the change to `clusterIPs` too.
    let was = old.text("/spec/clusterIP");
    let is = new.text("/spec/clusterIP").to_owned();
    if was != is && old["spec"]["clusterIPs"] == new["spec"]["clusterIPs"] {
        if is.is_empty() {
            remove(new, "spec.clusterIPs");
        } else {
            put(new, "spec.clusterIPs", json!([is]));
        }
    }
    if allocates_node_ports(old) && allocates_node_ports(new) {
        let used: HashSet<u64> = new
            .items("/spec/ports")
            .iter()
            .filter_map(|item| item["nodePort"].as_u64())
            .filter(|port| *port != 0)
            .collect();
        let had: HashMap<&Value, &Value> = old.items("/spec/ports").iter().rev().map(|it| (&it["name"], it)).collect();
        for item in new["spec"]["ports"].as_array_mut().into_iter().flatten() {
            let before = had.get(&item["name"]);
            if port(&item["nodePort"]).is_none()
                && let Some(number) = before.and_then(|before| before["nodePort"].as_u64())
                && !used.contains(&number)
            {
                item["nodePort"] = number.into();
            }
        }
    }
    if needs_health_check_node_port(old)
        && needs_health_check_node_port(new)
        && port(&new["spec"]["healthCheckNodePort"]).is_none()
    {
        copy(old, new, "spec.healthCheckNodePort");
    }
}

async fn allocate(call: &WriteContext<'_>, old: Option<&Object>, service: &mut Object) -> Result<Allocation, Status> {
    if service.text("/spec/type") == "ExternalName" {
        remove(service, "spec.internalTrafficPolicy");
    }
    let mut allocation = Allocation::new(call);
    let done = async {
        allocate_cluster_ips(call, old, service, &mut allocation).await?;
        allocate_node_ports(call, old, service, &mut allocation).await
    };
    match done.await {
        Ok(()) => Ok(allocation),
        Err(status) => {
            allocation.finish().await;
            Err(status)
        }
    }
}

/// The indexes of `clusterIPs` that need allocation. Validation rejects changes to the others later.
fn unallocated_indexes(old: Option<&Object>, service: &Object) -> std::ops::Range<usize> {
    let count = |service: &Object| service.items("/spec/ipFamilies").len();
    match old.filter(|old| needs_cluster_ip(old)) {
        None => 0..count(service),
        Some(old) if old.text("/spec/clusterIP") != "None" && (count(old), count(service)) == (1, 2) => 1..2,
        Some(_) => 0..0,
    }
}

async fn allocate_cluster_ips(
    call: &WriteContext<'_>,
    old: Option<&Object>,
    service: &mut Object,
    allocation: &mut Allocation,
) -> Result<(), Status> {
    if !needs_cluster_ip(service) {
        return Ok(());
    }
    let ranges = ranges(call.registry);
    families::complete(service, old, &ranges)
        .map_err(|causes| Status::invalid("", "Service", service.name(), &causes))?;
    let mut given: Vec<Value> = service.items("/spec/clusterIPs").to_vec();
    if given.first().is_some_and(|first| first == "None") {
        return Ok(());
    }
    for index in unallocated_indexes(old, service) {
        let family = service["spec"]["ipFamilies"][index].as_str().unwrap_or("");
        let Some(range) = ranges.iter().find(|range| range.family() == family) else { continue };
        let wanted = given.get(index).and_then(Value::as_str).unwrap_or("");
        let address = address(call, service, range, wanted, allocation).await?;
        let text = Value::from(address.to_string());
        if index < given.len() {
            given[index] = text;
        } else {
            given.push(text);
        }
        service["spec"]["clusterIPs"] = given.clone().into();
        service["spec"]["clusterIP"] = given[0].clone();
    }
    Ok(())
}

/// Allocates the `wanted` IP, or any IP if it is empty. `range` is the configured Service CIDR of the family.
async fn address(
    call: &WriteContext<'_>,
    service: &Object,
    range: &Range,
    wanted: &str,
    allocation: &mut Allocation,
) -> Result<IpAddr, Status> {
    let registry = call.registry;
    let name = service.name();
    let refused =
        |why: String| invalid(service, Cause::invalid("spec.clusterIPs", service["spec"]["clusterIPs"].clone(), &why));
    if wanted.is_empty() {
        if call.options.dry_run {
            // A dry run returns a placeholder.
            return Ok(range.network());
        }
        let mut found = Err(addresses::AllocationError::Full);
        for range in addresses::usable_ranges(registry, range).await? {
            found = addresses::allocate_next(registry, &range, allocation.parent()).await;
            if !matches!(found, Err(addresses::AllocationError::Full)) {
                break;
            }
        }
        let (address, reserved) = found.map_err(|error| match error {
            addresses::AllocationError::Full => {
                Status::internal(&format!("failed to allocate a serviceIP for Service {name:?}: {error}"))
            }
            // Clients take 422 as final, but a failure of the store is no fault of the Service.
            addresses::AllocationError::Store(status) => status,
            addresses::AllocationError::Allocated => refused(format!("failed to allocate IP: {error}")),
        })?;
        allocation.new_addresses.push((address, reserved));
        return Ok(address);
    }
    let Ok(address) = wanted.parse::<IpAddr>() else {
        return Err(Status::internal(&format!("failed to parse service IP {wanted:?}")));
    };
    let refused = |why: String| refused(format!("failed to allocate IP {wanted}: {why}"));
    let mut range = *range;
    if !call.options.dry_run && !range.covers(address) {
        let others = addresses::usable_ranges(registry, &range).await?;
        let Some(other) = others.into_iter().find(|other| other.covers(address)) else {
            return Err(refused("the provided network does not match the current range".to_owned()));
        };
        range = other;
    }
    if !range.contains(address) {
        let why = format!("the provided IP ({wanted}) is not in the valid range. The range of valid IPs is {range}");
        return Err(refused(why));
    }
    if !call.options.dry_run {
        let reserved = addresses::allocate(registry, address, allocation.parent()).await;
        let reserved = reserved.map_err(|error| match error {
            addresses::AllocationError::Store(status) => status,
            _ => refused(error.to_string()),
        });
        allocation.new_addresses.push((address, reserved?));
    }
    Ok(address)
}

/// A node port to allocate.
struct PortRequest {
    /// The index in `spec.ports`; `None` for the health check node port.
    index: Option<usize>,
    requested: Option<u16>,
}

/// The node ports to allocate for a new Service. Entries with the same `port` and different protocols share a node
/// port: the second result has pairs of an index and the index that it copies from.
fn node_ports_for_create(items: &mut [Value], allocates: bool) -> (Vec<PortRequest>, Vec<(usize, usize)>) {
    let mut wanted: Vec<PortRequest> = Vec::new();
    let mut shares: Vec<(usize, usize)> = Vec::new();
    // For each `port`, the first node port that an entry asks for, and the position of its first request.
    let asked = items.iter().rev().filter_map(|item| Some((item["port"].as_i64(), port(&item["nodePort"])?)));
    let asked: HashMap<_, u16> = asked.collect();
    let mut firsts: HashMap<_, usize> = HashMap::new();
    for (index, item) in items.iter_mut().enumerate() {
        let own = port(&item["nodePort"]);
        if own.is_none() && !allocates {
            continue;
        }
        let number = item["port"].as_i64();
        let like = firsts.get(&number).map(|at| &wanted[*at]);
        match (like, own) {
            (None, _) => {
                firsts.insert(number, wanted.len());
                let requested = asked.get(&number).copied();
                if let Some(requested) = requested {
                    item["nodePort"] = requested.into();
                }
                wanted.push(PortRequest { index: Some(index), requested });
            }
            (Some(PortRequest { index: Some(first), .. }), None) => shares.push((index, *first)),
            (Some(like), Some(_)) if like.requested != own => {
                wanted.push(PortRequest { index: Some(index), requested: own })
            }
            _ => {}
        }
    }
    (wanted, shares)
}

/// The node ports to allocate in an update.
fn node_ports_for_update(items: &[Value], allocates: bool, had: &HashSet<u16>) -> Vec<PortRequest> {
    let mut wanted = Vec::new();
    let mut seen = HashSet::new();
    for (index, item) in items.iter().enumerate() {
        let requested = port(&item["nodePort"]);
        let is_new = match requested {
            Some(number) => !had.contains(&number) && seen.insert(number),
            None => allocates,
        };
        if is_new {
            wanted.push(PortRequest { index: Some(index), requested });
        }
    }
    wanted
}

/// Finds a node port that occurs twice with the same protocol.
fn duplicate_node_port(items: &[Value]) -> Option<String> {
    let mut seen = HashSet::new();
    let ports = items.iter().filter_map(|item| Some((item.text("/protocol"), port(&item["nodePort"])?)));
    let mut ports = ports.skip_while(|port| seen.insert(*port));
    ports.next().map(|(protocol, number)| format!("{{{protocol} {number}}}"))
}

async fn allocate_node_ports(
    call: &WriteContext<'_>,
    old: Option<&Object>,
    service: &mut Object,
    allocation: &mut Allocation,
) -> Result<(), Status> {
    let is_out_of_range = |number: &Value| number.as_i64().is_some_and(|number| u16::try_from(number).is_err());
    let numbers = service.items("/spec/ports").iter().map(|item| &item["nodePort"]);
    if numbers.chain([&service["spec"]["healthCheckNodePort"]]).any(is_out_of_range) {
        // Validation reports the invalid port.
        return Ok(());
    }
    let mut wanted = Vec::new();
    let mut shares = Vec::new();
    let allocates = allocates_node_ports(service);
    if supports_node_ports(service)
        && let Some(items) = service["spec"]["ports"].as_array_mut()
    {
        match old {
            Some(old) => {
                if let Some(duplicate) = duplicate_node_port(items) {
                    return Err(Status::new(500, "", format!("duplicate nodePort: {duplicate}")));
                }
                wanted = node_ports_for_update(items, allocates, &ports_of(old));
            }
            None => (wanted, shares) = node_ports_for_create(items, allocates),
        }
    }
    if needs_health_check_node_port(service) && !old.is_some_and(needs_health_check_node_port) {
        wanted.push(PortRequest { index: None, requested: port(&service["spec"]["healthCheckNodePort"]) });
    }
    if wanted.is_empty() {
        return Ok(());
    }
    let requested: Vec<Option<u16>> = wanted.iter().map(|wanted| wanted.requested).collect();
    let bitmap = ports::Bitmap::read(call.registry, At::Newest).await?;
    let found = if call.options.dry_run { bitmap.choose_dry_run(&requested) } else { bitmap.choose(&requested) };
    let found = found.map_err(|(at, refused)| match wanted[at] {
        PortRequest { index: Some(index), requested: Some(number) } => {
            let field = format!("spec.ports[{index}].nodePort");
            invalid(service, Cause::invalid(&field, number, &refused.to_string()))
        }
        PortRequest { index: Some(_), requested: None } => {
            Status::internal(&format!("failed to allocate a nodePort: {refused}"))
        }
        PortRequest { index: None, requested } => {
            let (what, number) = requested.map_or(("a", 0), |number| ("requested", number));
            Status::internal(&format!("failed to allocate {what} HealthCheck NodePort {number}: {refused}"))
        }
    })?;
    allocation.new_ports.clone_from(&found);
    for (wanted, number) in wanted.iter().zip(found) {
        set_port(service, wanted.index, number);
    }
    for (index, first) in shares {
        let number = service["spec"]["ports"][first]["nodePort"].clone();
        service["spec"]["ports"][index]["nodePort"] = number;
    }
    Ok(())
}

fn set_port(service: &mut Object, index: Option<usize>, number: u16) {
    match index {
        Some(index) => service["spec"]["ports"][index]["nodePort"] = number.into(),
        None => service["spec"]["healthCheckNodePort"] = number.into(),
    }
}
