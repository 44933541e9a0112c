//! Gives Services addresses from the pool. Their statuses are the only record of what is in use.

use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
    sync::Arc,
};

use api_client::Key;
use api_types::{
    ApiObject,
    core::{IPFamilyPolicy, Service},
};
use ipnet::IpNet;

use super::{
    Plan, ingress,
    pool::{self, Pool},
};
use crate::{kernel::Family, objects};

/// A Service's annotation with the addresses that it requests, or with `nodes` for the nodes' addresses.
const REQUEST: &str = "rudder.io/load-balancer-addresses";
const REFUSED: &str = "AddressUnavailable";
const EXHAUSTED: &str = "AddressPoolExhausted";

/// Whether the Service gets addresses from the pool instead of the nodes' addresses.
pub fn uses_pool(service: &Service, pool: &Pool) -> bool {
    match service.annotation(REQUEST).map(str::trim) {
        Some(request) if !request.is_empty() => request != "nodes",
        _ => families(service).any(|family| pool.has_family(family)) || is_protected(service, pool),
    }
}

/// While the pool has an invalid entry, a Service keeps an address outside it: the entry may be a mistyped range.
fn is_protected(service: &Service, pool: &Pool) -> bool {
    !pool.errors.is_empty() && pool::is_marked(service)
}

fn families(service: &Service) -> impl Iterator<Item = Family> {
    objects::cluster_ips(service).map(Family::of)
}

fn requested(service: &Service) -> Result<Vec<IpAddr>, String> {
    let annotation = service.annotation(REQUEST).filter(|request| !request.trim().is_empty());
    let text = annotation.unwrap_or(service.spec.load_balancer_ip.as_str());
    let source = if annotation.is_some() { REQUEST } else { "spec.loadBalancerIP" };
    let mut addresses: Vec<IpAddr> = Vec::new();
    for word in text.split(',').map(str::trim).filter(|word| !word.is_empty()) {
        let address = word.parse().map_err(|_| format!("{source} is not a list of IP addresses"))?;
        let family = Family::of(address);
        if !families(service).any(|own| own == family) {
            return Err(format!("{source}: {address} is not of one of the Service's IP families"));
        }
        if addresses.iter().any(|other| Family::of(*other) == family) {
            return Err(format!("{source} has two addresses of one IP family"));
        }
        addresses.push(address);
    }
    Ok(addresses)
}

/// One IP family of one Service.
struct Slot<'a> {
    service: &'a Arc<Service>,
    family: Family,
    request: Result<Option<IpAddr>, String>,
    address: Option<IpAddr>,
}

/// Plans the addresses of `users`, which are ordered by age. `all` are all Services of the cluster.
///
/// An address that a status has is given to nobody else, even if this plan takes it out of that status: the write
/// may fail.
pub fn allocate(plan: &mut Plan, users: &[&Arc<Service>], all: &[Arc<Service>], pool: &Pool, reserved: &[IpNet]) {
    let is_reserved = |address: IpAddr| reserved.iter().any(|range| range.contains(&address));
    let mut slots = current_slots(users, pool, is_reserved);
    let mut owners: HashMap<IpAddr, &Service> = HashMap::new();
    for service in all {
        let external = service.spec.external_ips.iter().filter_map(|ip| ip.addr());
        owners.extend(ingress(service).chain(external).map(|address| (address, &**service)));
    }
    owners.extend(slots.iter().filter_map(|slot| Some((slot.address?, &**slot.service))));

    // Requests come first, so that a Service that takes any address does not take a requested one.
    for slot in &mut slots {
        let address = match slot.request.clone() {
            Ok(Some(address)) if slot.address != Some(address) => address,
            Ok(_) => continue,
            Err(message) => {
                plan.refuse(slot.service, REFUSED, message);
                continue;
            }
        };
        let cause = match owners.get(&address).map(|owner| Key::from_object(*owner)) {
            _ if !pool.contains(address) => format!("is not in the pool of kube-system/{}", pool::POOL_CONFIG_MAP),
            _ if is_reserved(address) => "belongs to a node or to the cluster's own addresses".into(),
            Some(owner) if owner != Key::from_object(&**slot.service) => format!("belongs to {owner}"),
            _ => {
                slot.address = Some(address);
                owners.insert(address, slot.service);
                plan.takes_free_address = true;
                continue;
            }
        };
        plan.refuse(slot.service, REFUSED, format!("the requested address {address} {cause}"));
    }
    for family in Family::ALL {
        let mut free = pool.addresses(family).filter(|address| !is_reserved(*address));
        let is_waiting = |slot: &&mut Slot| slot.family == family && slot.address.is_none() && slot.request == Ok(None);
        for slot in slots.iter_mut().filter(is_waiting) {
            slot.address = free.find(|address| !owners.contains_key(address));
            let is_required = slot.service.spec.ip_family_policy == Some(IPFamilyPolicy::RequireDualStack);
            if let Some(address) = slot.address {
                owners.insert(address, slot.service);
                plan.takes_free_address = true;
            } else if pool.has_family(family) || is_required {
                let family = if family == Family::V4 { "IPv4" } else { "IPv6" };
                let message = format!("the pool of kube-system/{} has no free {family} address", pool::POOL_CONFIG_MAP);
                plan.refuse(slot.service, EXHAUSTED, message);
            }
        }
    }
    for slots in slots.chunk_by(|one, other| Arc::ptr_eq(one.service, other.service)) {
        let addresses: Vec<IpAddr> = slots.iter().filter_map(|slot| slot.address).collect();
        plan.assign(slots[0].service, &addresses, !addresses.is_empty());
    }
}

/// The slots with the addresses that their Services may keep. Of two Services with one address, the older keeps it.
fn current_slots<'a>(users: &[&'a Arc<Service>], pool: &Pool, is_reserved: impl Fn(IpAddr) -> bool) -> Vec<Slot<'a>> {
    let mut slots = Vec::new();
    let mut kept = HashSet::new();
    for service in users {
        let requested = requested(service);
        for family in families(service) {
            let of_family = |address: &IpAddr| Family::of(*address) == family;
            let address = ingress(service).filter(of_family).find(|address| {
                (pool.contains(*address) || is_protected(service, pool))
                    && !is_reserved(*address)
                    && kept.insert(*address)
            });
            let request = requested.clone().map(|addresses| addresses.into_iter().find(of_family));
            slots.push(Slot { service, family, request, address });
        }
    }
    slots
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::objects::fixture;

    /// A Service that is older than those with later names.
    fn service(name: &str, request: &str, has: &[&str], more: Value) -> Arc<Service> {
        let ingress: Vec<Value> = has.iter().map(|ip| json!({"ip": ip})).collect();
        let conditions = (!has.is_empty()).then(|| json!({"type": pool::POOL_CONDITION, "status": "True"}));
        let mut spec = json!({"type": "LoadBalancer", "clusterIPs": ["10.96.0.1"]});
        spec.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());
        fixture(json!({
            "metadata": {"namespace": "n", "name": name, "annotations": {REQUEST: request}},
            "spec": spec,
            "status": {"loadBalancer": {"ingress": ingress}, "conditions": Vec::from_iter(conditions)},
        }))
    }

    fn plain(name: &str, request: &str, has: &[&str]) -> Arc<Service> {
        service(name, request, has, Value::Null)
    }

    fn planned(pool: &str, services: &[Arc<Service>]) -> Vec<String> {
        let node = fixture(json!({"status": {
            "addresses": [{"type": "InternalIP", "address": "10.0.0.1"}],
            "conditions": [{"type": "Ready", "status": "True"}],
        }}));
        let pool = Pool::of(pool);
        let reserved = ["10.0.0.2/32".parse().unwrap()];
        let plan = crate::balancer::plan(services, &[node], |_| Vec::new(), &Default::default(), (&pool, &reserved));
        let changes = plan.changes.iter().map(|(_, new)| {
            let source = if pool::is_marked(new) { "pool" } else { "plain" };
            format!("{} {source} {:?}", new.name(), ingress(new).collect::<Vec<_>>())
        });
        changes.chain(plan.refused.iter().map(|(service, _, why)| format!("{}: {why}", service.name()))).collect()
    }

    #[test]
    fn addresses_in_use_are_skipped_and_requests_come_first() {
        let services = [
            plain("a", "", &[]),
            service("b", "", &[], json!({"loadBalancerIP": "10.0.0.3"})),
            service("c", "", &["10.0.0.4"], json!({"loadBalancerClass": "example.org/other"})),
            plain("d", "", &["10.0.0.5"]),
            plain("e", "", &[]),
            plain("f", "nodes", &[]),
        ];
        let expected = [
            "c plain [10.0.0.4]",
            "f plain [10.0.0.1]",
            "a pool [10.0.0.6]",
            "b pool [10.0.0.3]",
            "e: the pool of kube-system/rudder-load-balancer has no free IPv4 address",
        ];
        assert_eq!(planned("10.0.0.1-10.0.0.6", &services), expected);
    }

    #[test]
    fn each_family_gets_an_address_in_the_services_order() {
        let both = [service("a", "10.0.0.9", &[], json!({"clusterIPs": ["fd00:96::1", "10.96.0.1"]}))];
        assert_eq!(planned("10.0.0.0/24 fd00::/64", &both), ["a pool [fd00::1, 10.0.0.9]"]);
        assert_eq!(planned("10.0.0.0/24", &both), ["a pool [10.0.0.9]"]);
        assert_eq!(planned("fd00::/64", &[plain("a", "", &[])]), ["a plain [10.0.0.1]"]);
    }

    #[test]
    fn a_refused_request_leaves_the_address_that_the_service_has() {
        for (request, cause) in [
            ("10.0.0.3", "10.0.0.3 belongs to n/a"),
            ("10.0.0.1", "belongs to a node"),
            ("10.0.1.1", "is not in the pool"),
            ("fd00::1", "IP families"),
            ("10.0.0.7,10.0.0.8", "two addresses"),
            ("first", "not a list of IP addresses"),
        ] {
            let planned = planned("10.0.0.0/24", &[plain("a", "", &["10.0.0.3"]), plain("b", request, &["10.0.0.4"])]);
            assert!(matches!(&planned[..], [only] if only.starts_with("b: ") && only.contains(cause)), "{planned:?}");
        }
    }

    #[test]
    fn an_address_is_free_only_when_no_status_has_it() {
        let planned_for = |services: &[Arc<Service>]| planned("10.0.0.3-10.0.0.5", services);
        let moving = [plain("a", "10.0.0.4", &["10.0.0.3"]), plain("b", "", &[])];
        assert_eq!(planned_for(&moving), ["a pool [10.0.0.4]", "b pool [10.0.0.5]"]);
        assert_eq!(planned_for(&[plain("a", "", &["10.0.0.3"]), plain("b", "", &["10.0.0.3"])]), ["b pool [10.0.0.4]"]);
    }

    #[test]
    fn a_mistyped_pool_moves_no_address_but_a_changed_one_does() {
        let services = [plain("a", "", &["10.0.0.3"])];
        assert_eq!(planned("10.0.0.3-10.0.0", &services), [""; 0]);
        assert_eq!(planned("10.0.0.8", &services), ["a pool [10.0.0.8]"]);
        assert_eq!(planned("", &services), ["a plain [10.0.0.1]"]);
    }
}
