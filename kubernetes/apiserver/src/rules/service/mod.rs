//! Services: their addresses and node ports, which no two of them share.
//!
//! Both are chosen before validating admission, which must see them, and are confirmed by the transaction that writes
//! the Service ([`allocation`]). [`repair`] corrects what crashes and users leave behind.

mod addresses;
mod allocation;
mod families;
mod ports;
mod range;
pub mod repair;

use std::{collections::HashSet, net::IpAddr};

pub use allocation::Allocation;
pub use range::Range;
use schema::{Object, ObjectExt};
use serde_json::{Value, json};

use crate::{
    Cause, Status,
    registry::Registry,
    storage::At,
    write::{
        Call,
        metadata::{copy, put, remove},
    },
};

fn ranges(registry: &Registry) -> Vec<Range> {
    registry.config.service_ranges.iter().filter_map(|text| Range::parse(text)).collect()
}

fn invalid(service: &Object, cause: Cause) -> Status {
    Status::invalid("", "Service", service.name(), &[cause])
}

fn needs_address(service: &Object) -> bool {
    service.text("/spec/type") != "ExternalName"
}

fn has_ports(service: &Object) -> bool {
    match service.text("/spec/type") {
        "NodePort" => true,
        "LoadBalancer" => service["spec"]["allocateLoadBalancerNodePorts"] != false,
        _ => false,
    }
}

fn has_health_port(service: &Object) -> bool {
    service.text("/spec/type") == "LoadBalancer" && service.text("/spec/externalTrafficPolicy") == "Local"
}

fn is_open(service: &Object) -> bool {
    matches!(service.text("/spec/type"), "NodePort" | "LoadBalancer")
}

/// The addresses that a Service owns. An ExternalName Service can store a `clusterIP` that was never allocated.
fn addresses_of(service: &Object) -> Vec<IpAddr> {
    if !needs_address(service) {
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
    if is_open(service) { ports_in_spec(service) } else { HashSet::new() }
}

/// All node ports that a Service names, that of health checks included.
fn ports_in_spec(service: &Object) -> HashSet<u16> {
    let ports = service.items("/spec/ports").iter().filter_map(|item| port(&item["nodePort"]));
    ports.chain(port(&service["spec"]["healthCheckNodePort"])).collect()
}

pub async fn create(call: &Call<'_>, service: &mut Object) -> Result<Allocation, Status> {
    if let Some(address) = service["spec"]["clusterIP"].as_str().filter(|address| !address.is_empty())
        && service.items("/spec/clusterIPs").is_empty()
    {
        service["spec"]["clusterIPs"] = json!([address]);
    }
    take(call, None, service).await
}

pub async fn update(call: &Call<'_>, old: &Object, new: &mut Object) -> Result<Allocation, Status> {
    // From a client that knows the single address only.
    if old["spec"]["clusterIP"] == new["spec"]["clusterIP"] && new.items("/spec/clusterIPs").is_empty() {
        copy(old, new, "spec.clusterIPs");
    }
    drop_what_the_type_has_not(old, new);
    keep_allocated(old, new);
    let mut taken = take(call, Some(old), new).await?;
    let (before, after) = (addresses_of(old), addresses_of(new));
    taken.old_addresses = before.into_iter().filter(|address| !after.contains(address)).collect();
    let after = ports_of(new);
    taken.old_ports = ports_of(old).into_iter().filter(|port| !after.contains(port)).collect();
    Ok(taken)
}

/// What deleting a Service gives back.
pub fn delete(call: &Call<'_>, service: &Object) -> Allocation {
    let mut freed = Allocation::new(call);
    freed.old_addresses = addresses_of(service);
    freed.old_ports = ports_of(service).into_iter().collect();
    freed
}

/// Fields that only the old type had go, unless the client has changed them too.
fn drop_what_the_type_has_not(old: &Object, new: &mut Object) {
    let is_same = |new: &Object, field: &str| old["spec"][field] == new["spec"][field];
    let mut gone: Vec<&str> = Vec::new();
    if needs_address(old) && !needs_address(new) {
        if is_same(new, "clusterIP") && is_same(new, "clusterIPs") {
            gone.extend(["clusterIP", "clusterIPs"]);
        }
        gone.extend(["ipFamilies", "ipFamilyPolicy"].into_iter().filter(|field| is_same(new, field)));
    }
    let is_balanced = |service: &Object| service.text("/spec/type") == "LoadBalancer";
    if has_health_port(old) && !has_health_port(new) && is_same(new, "healthCheckNodePort") {
        gone.push("healthCheckNodePort");
    }
    if is_balanced(old) && !is_balanced(new) {
        let fields = ["allocateLoadBalancerNodePorts", "loadBalancerClass"];
        gone.extend(fields.into_iter().filter(|field| is_same(new, field)));
    }
    let is_reachable = |service: &Object| {
        is_open(service) || service.text("/spec/type") == "ClusterIP" && !service.items("/spec/externalIPs").is_empty()
    };
    if is_reachable(old) && !is_reachable(new) && is_same(new, "externalTrafficPolicy") {
        gone.push("externalTrafficPolicy");
    }
    gone.iter().for_each(|field| remove(new, &format!("spec.{field}")));
    if is_open(old) && !is_open(new) && ports_in_spec(new).is_subset(&ports_in_spec(old)) {
        for item in new["spec"]["ports"].as_array_mut().into_iter().flatten() {
            remove(item, "nodePort");
        }
    }
    if !is_balanced(new) {
        put(new, "status.loadBalancer", json!({}));
    }
}

/// A client that leaves out what it was given does not want something else.
fn keep_allocated(old: &Object, new: &mut Object) {
    if needs_address(old) && needs_address(new) {
        if new.text("/spec/clusterIP").is_empty() {
            copy(old, new, "spec.clusterIP");
        }
        if new.items("/spec/clusterIPs").is_empty() {
            copy(old, new, "spec.clusterIPs");
        }
    }
    // Clients that know the single address only mean the list, too.
    let (was, is) = (old.text("/spec/clusterIP"), new.text("/spec/clusterIP").to_owned());
    if was != is && old["spec"]["clusterIPs"] == new["spec"]["clusterIPs"] {
        if is.is_empty() {
            remove(new, "spec.clusterIPs");
        } else {
            put(new, "spec.clusterIPs", json!([is]));
        }
    }
    if has_ports(old) && has_ports(new) {
        let used: HashSet<u64> = new
            .items("/spec/ports")
            .iter()
            .filter_map(|item| item["nodePort"].as_u64())
            .filter(|port| *port != 0)
            .collect();
        let had = old.items("/spec/ports").to_vec();
        for item in new["spec"]["ports"].as_array_mut().into_iter().flatten() {
            let before = had.iter().find(|before| before["name"] == item["name"]);
            if port(&item["nodePort"]).is_none()
                && let Some(number) = before.and_then(|before| before["nodePort"].as_u64())
                && !used.contains(&number)
            {
                item["nodePort"] = number.into();
            }
        }
    }
    if has_health_port(old) && has_health_port(new) && port(&new["spec"]["healthCheckNodePort"]).is_none() {
        copy(old, new, "spec.healthCheckNodePort");
    }
}

async fn take(call: &Call<'_>, old: Option<&Object>, service: &mut Object) -> Result<Allocation, Status> {
    if service.text("/spec/type") == "ExternalName" {
        remove(service, "spec.internalTrafficPolicy");
    }
    let mut taken = Allocation::new(call);
    let done = async {
        take_addresses(call, old, service, &mut taken).await?;
        take_ports(call, old, service, &mut taken).await
    };
    match done.await {
        Ok(()) => Ok(taken),
        Err(status) => {
            taken.finish().await;
            Err(status)
        }
    }
}

/// Which of its addresses a service is still to get, by their place. Others stay as they are: that they may not change is
/// said later.
fn lacking(old: Option<&Object>, service: &Object) -> std::ops::Range<usize> {
    let count = |service: &Object| service.items("/spec/ipFamilies").len();
    match old.filter(|old| needs_address(old)) {
        None => 0..count(service),
        Some(old) if old.text("/spec/clusterIP") != "None" && (count(old), count(service)) == (1, 2) => 1..2,
        Some(_) => 0..0,
    }
}

async fn take_addresses(
    call: &Call<'_>,
    old: Option<&Object>,
    service: &mut Object,
    taken: &mut Allocation,
) -> Result<(), Status> {
    if !needs_address(service) {
        return Ok(());
    }
    let ranges = ranges(call.registry);
    families::complete(service, old, &ranges)
        .map_err(|causes| Status::invalid("", "Service", service.name(), &causes))?;
    let mut given: Vec<Value> = service.items("/spec/clusterIPs").to_vec();
    if given.first().is_some_and(|first| first == "None") {
        return Ok(());
    }
    for index in lacking(old, service) {
        let family = service["spec"]["ipFamilies"][index].as_str().unwrap_or("");
        let Some(range) = ranges.iter().find(|range| range.family() == family) else { continue };
        let wanted = given.get(index).and_then(Value::as_str).unwrap_or("");
        let address = address(call, service, range, wanted, taken).await?;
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

/// One address for a service: the one that it wants, or any. `range` is the cluster's own one of the family.
async fn address(
    call: &Call<'_>,
    service: &Object,
    range: &Range,
    wanted: &str,
    taken: &mut Allocation,
) -> Result<IpAddr, Status> {
    let (registry, name) = (call.registry, service.name());
    let refused =
        |why: String| invalid(service, Cause::invalid("spec.clusterIPs", service["spec"]["clusterIPs"].clone(), &why));
    if wanted.is_empty() {
        if call.options.dry_run {
            // Nobody will use it.
            return Ok(range.network());
        }
        let mut found = Err(addresses::Refused::Full);
        for range in addresses::usable_ranges(registry, range).await? {
            found = addresses::take_any(registry, &range, taken.parent()).await;
            if !matches!(found, Err(addresses::Refused::Full)) {
                break;
            }
        }
        let (address, reserved) = found.map_err(|error| match error {
            addresses::Refused::Full => {
                Status::internal(&format!("failed to allocate a serviceIP for Service {name:?}: {error}"))
            }
            _ => refused(format!("failed to allocate IP: {error}")),
        })?;
        taken.new_addresses.push((address, reserved));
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
        let reserved = addresses::take(registry, address, taken.parent()).await;
        taken.new_addresses.push((address, reserved.map_err(|error| refused(error.to_string()))?));
    }
    Ok(address)
}

/// A node port that is to be taken.
struct Wanted {
    /// Of the service's port, none for that of health checks.
    index: Option<usize>,
    asked: Option<u16>,
}

/// The node ports that a new service is to get. Ports of one number, for several protocols, share theirs: `(port, like)`.
fn first_ports(items: &mut [Value], allocates: bool) -> (Vec<Wanted>, Vec<(usize, usize)>) {
    let (mut wanted, mut shares): (Vec<Wanted>, Vec<(usize, usize)>) = (Vec::new(), Vec::new());
    for index in 0..items.len() {
        let own = port(&items[index]["nodePort"]);
        if own.is_none() && !allocates {
            continue;
        }
        let number = &items[index]["port"];
        let like = wanted.iter().find(|known| known.index.is_some_and(|at| items[at]["port"] == *number));
        match (like, own) {
            (None, _) => {
                let same = items.iter().filter(|item| item["port"] == *number);
                let asked = same.filter_map(|item| port(&item["nodePort"])).next();
                if let Some(asked) = asked {
                    items[index]["nodePort"] = asked.into();
                }
                wanted.push(Wanted { index: Some(index), asked });
            }
            (Some(Wanted { index: Some(first), .. }), None) => shares.push((index, *first)),
            (Some(like), Some(_)) if like.asked != own => wanted.push(Wanted { index: Some(index), asked: own }),
            _ => {}
        }
    }
    (wanted, shares)
}

/// The node ports that a service did not have before.
fn further_ports(items: &[Value], allocates: bool, had: &HashSet<u16>) -> Vec<Wanted> {
    let mut wanted: Vec<Wanted> = Vec::new();
    for (index, item) in items.iter().enumerate() {
        let asked = port(&item["nodePort"]);
        let is_new = match asked {
            Some(number) => !had.contains(&number) && wanted.iter().all(|known| known.asked != asked),
            None => allocates,
        };
        if is_new {
            wanted.push(Wanted { index: Some(index), asked });
        }
    }
    wanted
}

/// A node port that stands there twice with the same protocol.
fn port_twice(items: &[Value]) -> Option<String> {
    let mut seen = HashSet::new();
    let ports = items.iter().filter_map(|item| Some((item.text("/protocol"), port(&item["nodePort"])?)));
    let mut ports = ports.skip_while(|port| seen.insert(*port));
    ports.next().map(|(protocol, number)| format!("{{{protocol} {number}}}"))
}

async fn take_ports(
    call: &Call<'_>,
    old: Option<&Object>,
    service: &mut Object,
    taken: &mut Allocation,
) -> Result<(), Status> {
    let is_no_port = |number: &Value| number.as_i64().is_some_and(|number| u16::try_from(number).is_err());
    let numbers = service.items("/spec/ports").iter().map(|item| &item["nodePort"]);
    if numbers.chain([&service["spec"]["healthCheckNodePort"]]).any(is_no_port) {
        // Validation names it.
        return Ok(());
    }
    let (mut wanted, mut shares) = (Vec::new(), Vec::new());
    let allocates = has_ports(service);
    if is_open(service)
        && let Some(items) = service["spec"]["ports"].as_array_mut()
    {
        match old {
            Some(old) => {
                if let Some(twice) = port_twice(items) {
                    return Err(Status::new(500, "", format!("duplicate nodePort: {twice}")));
                }
                wanted = further_ports(items, allocates, &ports_of(old));
            }
            None => (wanted, shares) = first_ports(items, allocates),
        }
    }
    if has_health_port(service) && !old.is_some_and(has_health_port) {
        wanted.push(Wanted { index: None, asked: port(&service["spec"]["healthCheckNodePort"]) });
    }
    if wanted.is_empty() {
        return Ok(());
    }
    let asked: Vec<Option<u16>> = wanted.iter().map(|wanted| wanted.asked).collect();
    let bitmap = ports::Bitmap::read(call.registry, At::Newest).await?;
    let found = if call.options.dry_run { bitmap.try_out(&asked) } else { bitmap.choose(&asked) };
    let found = found.map_err(|(at, refused)| match wanted[at] {
        Wanted { index: Some(index), asked: Some(number) } => {
            let field = format!("spec.ports[{index}].nodePort");
            invalid(service, Cause::invalid(&field, number, &refused.to_string()))
        }
        Wanted { index: Some(_), asked: None } => {
            Status::internal(&format!("failed to allocate a nodePort: {refused}"))
        }
        Wanted { index: None, asked } => {
            let (what, number) = asked.map_or(("a", 0), |number| ("requested", number));
            Status::internal(&format!("failed to allocate {what} HealthCheck NodePort {number}: {refused}"))
        }
    })?;
    taken.new_ports.clone_from(&found);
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
