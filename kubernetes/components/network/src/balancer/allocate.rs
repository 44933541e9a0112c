//! Gives Services addresses from the pool. Their statuses are the only record of what is in use.

#[cfg(test)]
mod generated;

use std::{collections::HashSet, net::IpAddr, sync::Arc};

use api_types::core::{IPFamilyPolicy, Service};
use ipnet::IpNet;

use super::{
    IGNORED, Plan, ingress,
    pool::{self, DEFAULT_POOL, Pool},
    request,
    sharing::{self, Holders},
};
use crate::kernel::Family;

const REFUSED: &str = "AddressUnavailable";
const EXHAUSTED: &str = "AddressPoolExhausted";

/// One IP family of one Service.
struct Slot<'a> {
    service: &'a Arc<Service>,
    family: Family,
    /// The pool that the Service names.
    pool_name: Option<&'a str>,
    request: Result<Option<IpAddr>, String>,
    address: Option<IpAddr>,
}

/// Plans the addresses of `users`, which are ordered by age. `all` are all Services of the cluster.
///
/// A refused request leaves a Service the address that it has.
pub fn allocate(plan: &mut Plan, users: &[&Arc<Service>], all: &[Arc<Service>], pool: &Pool, reserved: &[IpNet]) {
    let mut allocator = Allocator { plan, pool, reserved, holders: holders(users, all) };
    let mut slots: Vec<Slot> = users.iter().flat_map(|service| slots(service, pool)).collect();
    allocator.keep_addresses(&mut slots);
    // Requests come first, so that a Service that takes any address does not take a requested one.
    for slot in &mut slots {
        match slot.request.clone() {
            Ok(Some(address)) => allocator.give_requested(slot, address),
            Ok(None) => {}
            Err(message) => allocator.plan.refuse(slot.service, REFUSED, message),
        }
    }
    for slot in slots.iter_mut().filter(|slot| slot.request == Ok(None)) {
        allocator.give_any(slot);
    }
    for slots in slots.chunk_by(|one, other| Arc::ptr_eq(one.service, other.service)) {
        let service = slots[0].service;
        let addresses: Vec<IpAddr> = slots.iter().filter_map(|slot| slot.address).collect();
        plan.assign(service, &addresses, !addresses.is_empty());
        if !addresses.is_empty()
            && let Some(message) = request::ignored_with_pool(service, pool)
        {
            plan.refuse(service, IGNORED, message);
        }
    }
}

/// An address that a status has counts as held, even if this plan takes it out of that status: the write may fail.
fn holders<'a>(users: &[&Arc<Service>], all: &'a [Arc<Service>]) -> Holders<'a> {
    let users: HashSet<*const Service> = users.iter().map(|service| Arc::as_ptr(service)).collect();
    let mut holders = Holders::default();
    for service in all {
        let external = service.spec.external_ips.iter().filter_map(|ip| ip.addr());
        for address in ingress(service).chain(external) {
            if users.contains(&Arc::as_ptr(service)) {
                holders.add(address, service);
            } else {
                holders.add_outsider(address, service);
            }
        }
    }
    holders
}

fn slots<'a>(service: &'a Arc<Service>, pool: &Pool) -> Vec<Slot<'a>> {
    let pool_name = request::pool_name(service, pool);
    let requested = match pool_name {
        Some(name) if !pool.has_name(name) => Err(pool::lacks(name)),
        _ => request::addresses(service),
    };
    let slot = |family| {
        let of_family = |addresses: Vec<IpAddr>| addresses.into_iter().find(|address| Family::of(*address) == family);
        Slot { service, family, pool_name, request: requested.clone().map(of_family), address: None }
    };
    request::families(service).map(slot).collect()
}

fn has_same_terms(service: &Service) -> bool {
    pool::recorded_terms(service).unwrap_or_default() == sharing::terms(service)
}

struct Allocator<'a, 'p> {
    plan: &'p mut Plan,
    pool: &'p Pool,
    reserved: &'p [IpNet],
    holders: Holders<'a>,
}

impl<'a> Allocator<'a, '_> {
    fn is_reserved(&self, address: IpAddr) -> bool {
        self.reserved.iter().any(|range| range.contains(&address))
    }

    /// Gives the slots the addresses that their Services may keep. Of two Services that cannot share an address, the
    /// one that has changed loses it, and otherwise the younger.
    fn keep_addresses(&mut self, slots: &mut [Slot<'a>]) {
        let mut kept = Holders::default();
        let (unchanged, changed): (Vec<_>, Vec<_>) = slots.iter_mut().partition(|slot| has_same_terms(slot.service));
        self.plan.grants_more |= changed.iter().any(|slot| pool::is_marked(slot.service));
        for slot in unchanged.into_iter().chain(changed) {
            let service = slot.service;
            let may_keep = |address: &IpAddr| {
                Family::of(*address) == slot.family
                    && (self.pool.contains(*address) || self.pool.protects(service))
                    && !self.is_reserved(*address)
            };
            let Some(address) = ingress(service).find(may_keep) else { continue };
            if let Some(cause) = kept.conflict(address, service) {
                self.plan.refuse(service, REFUSED, format!("the Service loses its address, since {address} {cause}"));
            } else {
                kept.add(address, service);
                slot.address = Some(address);
            }
        }
    }

    /// Whether the slot has an address, and need not move to the pool that it names.
    fn is_settled(&self, slot: &Slot<'_>) -> bool {
        let fits = |address| slot.pool_name.is_none_or(|name| self.pool.is_in(name, address));
        slot.address.is_some_and(|address| fits(address) || self.pool.protects(slot.service))
    }

    fn give_requested(&mut self, slot: &mut Slot<'a>, address: IpAddr) {
        if slot.address == Some(address) && self.is_settled(slot) {
            return;
        }
        let cause = match slot.pool_name {
            Some(name) if !self.pool.is_in(name, address) => Some(format!("is not in {}", pool::title(name))),
            _ if !self.pool.contains(address) => Some(format!("is not in {}", pool::title(DEFAULT_POOL))),
            _ if self.is_reserved(address) => Some("belongs to a node or to the cluster's own addresses".into()),
            _ => self.holders.conflict(address, slot.service),
        };
        match cause {
            Some(cause) => self.plan.refuse(slot.service, REFUSED, format!("the requested address {address} {cause}")),
            None => self.give(slot, address),
        }
    }

    /// An address that the Service can share comes first, so that an application's TCP and UDP Services get the same.
    fn give_any(&mut self, slot: &mut Slot<'a>) {
        if self.is_settled(slot) {
            return;
        }
        let name = slot.pool_name.unwrap_or(DEFAULT_POOL);
        let family = slot.family;
        let can_share = |address: &IpAddr| {
            Family::of(*address) == family
                && self.pool.is_in(name, *address)
                && !self.is_reserved(*address)
                && self.holders.conflict(*address, slot.service).is_none()
        };
        let is_free = |address: &IpAddr| !self.holders.contains(*address) && !self.is_reserved(*address);
        let shared = request::sharing_key(slot.service).and_then(|_| self.holders.addresses().find(can_share));
        if let Some(address) = shared.or_else(|| self.pool.addresses(name, family).find(is_free)) {
            return self.give(slot, address);
        }
        // A Service that only prefers two families may do with one.
        let is_optional = slot.service.spec.ip_family_policy != Some(IPFamilyPolicy::RequireDualStack)
            && !self.pool.has_family(name, family)
            && (slot.pool_name.is_none() || request::families(slot.service).any(|it| self.pool.has_family(name, it)));
        if !is_optional {
            let family = if family == Family::V4 { "IPv4" } else { "IPv6" };
            self.plan.refuse(slot.service, EXHAUSTED, format!("{} has no free {family} address", pool::title(name)));
        }
    }

    fn give(&mut self, slot: &mut Slot<'a>, address: IpAddr) {
        slot.address = Some(address);
        self.holders.add(address, slot.service);
        self.plan.grants_more = true;
    }
}

#[cfg(test)]
mod tests {
    use api_types::ApiObject as _;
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
            "metadata": {"namespace": "n", "name": name, "annotations": {request::ADDRESSES: request}},
            "spec": spec,
            "status": {"loadBalancer": {"ingress": ingress}, "conditions": Vec::from_iter(conditions)},
        }))
    }

    fn plain(name: &str, request: &str, has: &[&str]) -> Arc<Service> {
        service(name, request, has, Value::Null)
    }

    /// A Service with one port. Each annotation is `NAME=VALUE`.
    fn annotated(name: &str, annotations: &[&str], port: &str, has: &[&str]) -> Arc<Service> {
        let (number, protocol) = port.split_once('/').unwrap();
        let ports = json!([{"port": number.parse::<u16>().unwrap(), "protocol": protocol}]);
        let mut service = Service::clone(&service(name, "", has, json!({"ports": ports})));
        service.metadata.annotations = annotations.iter().map(|it| it.split_once('=').unwrap()).collect();
        let terms = (!has.is_empty()).then(|| sharing::terms(&service));
        pool::set_mark(&mut service, terms);
        service.into()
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
        assert_eq!(
            planned_for(&[plain("a", "", &["10.0.0.3"]), plain("b", "", &["10.0.0.3"])]),
            [
                "b pool [10.0.0.4]",
                "b: the Service loses its address, since 10.0.0.3 belongs to n/a, which does not share it"
            ]
        );
    }

    #[test]
    fn a_mistyped_pool_moves_no_address_but_a_changed_one_does() {
        let services = [plain("a", "", &["10.0.0.3"])];
        assert_eq!(planned("10.0.0.3-10.0.0", &services), [""; 0]);
        assert_eq!(planned("10.0.0.8", &services), ["a pool [10.0.0.8]"]);
        assert_eq!(planned("", &services), ["a plain [10.0.0.1]"]);
    }

    #[test]
    fn metallbs_annotation_requests_addresses_under_both_names() {
        let requesting = |annotations: &[&str], field: &str| {
            let mut service = Service::clone(&annotated("a", annotations, "80/TCP", &[]));
            service.spec.load_balancer_ip = field.into();
            planned("10.0.0.0/24", &[service.into()])
        };
        let current = "metallb.io/loadBalancerIPs=10.0.0.7";
        let deprecated = "metallb.universe.tf/loadBalancerIPs= 10.0.0.8";
        assert_eq!(requesting(&[deprecated], ""), ["a pool [10.0.0.8]"]);
        assert_eq!(requesting(&[deprecated, current], ""), ["a pool [10.0.0.7]"]);
        assert_eq!(requesting(&[deprecated, "metallb.io/loadBalancerIPs="], ""), ["a pool [10.0.0.3]"]);
        assert_eq!(requesting(&[current, "rudder.io/load-balancer-addresses=10.0.0.9"], ""), ["a pool [10.0.0.9]"]);
        assert_eq!(requesting(&[current], "10.0.0.7"), ["a pool [10.0.0.7]"]);
        assert_eq!(
            requesting(&[current], "10.0.0.8"),
            ["a: metallb.io/loadBalancerIPs and spec.loadBalancerIP request different addresses"]
        );
    }

    #[test]
    fn services_with_one_sharing_key_get_one_address_for_different_ports() {
        let key = "metallb.io/allow-shared-ip=dns";
        let services = [
            annotated("a", &["metallb.universe.tf/allow-shared-ip=dns"], "53/TCP", &["10.0.0.9"]),
            annotated("b", &[key], "53/UDP", &[]),
            annotated("c", &[key], "53/UDP", &[]),
            annotated("d", &[key, "metallb.io/loadBalancerIPs=10.0.0.9"], "53/TCP", &[]),
            annotated("e", &["metallb.io/loadBalancerIPs=10.0.0.9"], "80/TCP", &[]),
        ];
        let expected = [
            "b pool [10.0.0.9]",
            "c pool [10.0.0.3]",
            "d: the requested address 10.0.0.9 has its port 53/TCP in use by n/a",
            "e: the requested address 10.0.0.9 belongs to n/a, which shares it only with the same \
             metallb.io/allow-shared-ip",
        ];
        assert_eq!(planned("10.0.0.0/24", &services), expected);
    }

    #[test]
    fn an_older_service_that_takes_a_sharers_port_loses_the_address() {
        let sharing = |name, port| annotated(name, &["metallb.io/allow-shared-ip=web"], port, &["10.0.0.9"]);
        let mut older = Service::clone(&sharing("a", "80/TCP"));
        older.spec.ports[0].port = 443;
        assert_eq!(
            planned("10.0.0.0/24", &[older.into(), sharing("b", "443/TCP")]),
            [
                "a pool [10.0.0.3]",
                "a: the Service loses its address, since 10.0.0.9 has its port 443/TCP in use by n/b"
            ]
        );
    }

    #[test]
    fn a_named_pool_serves_only_the_services_that_ask_for_it() {
        let naming = |pool: &str, name: &str, has: &[&str]| {
            planned(pool, &[annotated("a", &[&format!("metallb.io/address-pool={name}")], "80/TCP", has)])
        };
        let both = "10.0.0.3; addresses.lan=10.0.1.3";
        assert_eq!(naming(both, "", &[]), ["a pool [10.0.0.3]"]);
        assert_eq!(naming(both, "default", &[]), ["a pool [10.0.0.3]"]);
        assert_eq!(naming(both, "lan", &["10.0.0.3"]), ["a pool [10.0.1.3]"]);
        assert_eq!(naming(both, "wan", &[]), [r#"a: kube-system/rudder-load-balancer has no pool "wan""#]);
        assert_eq!(naming("; addresses.lan=10.0.1.3", "", &[]), ["a plain [10.0.0.1]"]);
        assert_eq!(
            naming("10.0.0.3; addresses.lan=fd00::/64", "lan", &[]),
            [r#"a: the pool "lan" of kube-system/rudder-load-balancer has no free IPv4 address"#]
        );
        // A mistyped line neither moves a Service nor makes the pool's name unknown.
        assert_eq!(naming("10.0.0.3; addresses.lan=10.0.1.3\n10.0.1", "lan", &["10.0.1.4"]), [""; 0]);
        assert_eq!(naming("10.0.0.3; addresses.lan=10.0.1", "lan", &[]).len(), 1);
    }

    #[test]
    fn a_request_without_effect_gets_an_event() {
        for (pool, annotation, cause) in [
            ("10.0.0.3", "metallb.io/address-pool=lan", "metallb.io/address-pool has no effect"),
            ("", "metallb.universe.tf/address-pool=lan", r#"has no pool "lan", so the Service has the nodes'"#),
            ("", "metallb.io/loadBalancerIPs=10.0.0.7", "10.0.0.7 is in no pool"),
            ("", "metallb.io/loadBalancerIPs=first", "not a list of IP addresses"),
        ] {
            let planned = planned(pool, &[annotated("a", &[annotation], "80/TCP", &[])]);
            assert_eq!(planned.len(), 2, "the Service gets an address and an event: {planned:?}");
            assert!(planned[1].contains(cause), "{planned:?}");
        }
        let of_node = annotated("a", &["metallb.io/loadBalancerIPs=10.0.0.1"], "80/TCP", &[]);
        assert_eq!(planned("", &[of_node]), ["a plain [10.0.0.1]"]);
    }
}
