//! What a Service asks of the pool, by Rudder's annotation, by MetalLB's or by `spec.loadBalancerIP`.

use std::{collections::BTreeSet, net::IpAddr};

use api_types::{ApiObject, core::Service};

use super::pool::{self, DEFAULT_POOL, POOL_CONFIG_MAP, Pool};
use crate::{kernel::Family, objects};

/// The addresses that a Service requests, or `nodes` for the nodes' addresses. It overrides all other requests.
pub const ADDRESSES: &str = "rudder.io/load-balancer-addresses";
const FIELD: &str = "spec.loadBalancerIP";

/// The current and the deprecated name of one of MetalLB's annotations.
type Names = [&'static str; 2];
const METALLB_ADDRESSES: Names = ["metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs"];
const POOL_NAME: Names = ["metallb.io/address-pool", "metallb.universe.tf/address-pool"];
pub const SHARING_KEY: Names = ["metallb.io/allow-shared-ip", "metallb.universe.tf/allow-shared-ip"];

/// Returns the annotation's name and its value, unless that is empty. As in MetalLB, an empty value under the current
/// name hides the deprecated one.
fn metallb_annotation(service: &Service, names: Names) -> Option<(&'static str, &str)> {
    let found = names.into_iter().find_map(|name| Some((name, service.annotation(name)?)));
    found.filter(|(_, value)| !value.is_empty())
}

fn own_annotation(service: &Service) -> Option<&str> {
    service.annotation(ADDRESSES).map(str::trim).filter(|value| !value.is_empty())
}

pub fn sharing_key(service: &Service) -> Option<&str> {
    metallb_annotation(service, SHARING_KEY).map(|(_, key)| key)
}

/// The pool from which the Service must get its addresses. While the cluster has no named pools, any name stands for
/// its only one.
pub fn pool_name<'a>(service: &'a Service, pool: &Pool) -> Option<&'a str> {
    metallb_annotation(service, POOL_NAME).map(|(_, name)| name).filter(|_| pool.has_named_pools())
}

pub fn families(service: &Service) -> impl Iterator<Item = Family> {
    objects::cluster_ips(service).map(Family::of)
}

/// Whether the Service gets addresses from the pool instead of the nodes' addresses.
pub fn uses_pool(service: &Service, pool: &Pool) -> bool {
    if let Some(value) = own_annotation(service) {
        return value != "nodes";
    }
    let requested = addresses(service).unwrap_or_default();
    families(service).any(|family| pool.has_family(DEFAULT_POOL, family))
        || pool_name(service, pool).is_some()
        || requested.into_iter().any(|address| pool.contains(address))
        || (pool::is_marked(service) && super::ingress(service).any(|address| pool.contains(address)))
        || pool.protects(service)
}

/// The requested addresses, at most one of each family.
pub fn addresses(service: &Service) -> Result<Vec<IpAddr>, String> {
    if let Some(text) = own_annotation(service) {
        return parse(service, ADDRESSES, text);
    }
    let of_field = parse(service, FIELD, service.spec.load_balancer_ip.as_str())?;
    let Some((name, text)) = metallb_annotation(service, METALLB_ADDRESSES) else { return Ok(of_field) };
    let annotated = parse(service, name, text)?;
    if of_field.iter().any(|address| !annotated.contains(address)) {
        return Err(format!("{name} and {FIELD} request different addresses"));
    }
    Ok(annotated)
}

fn parse(service: &Service, source: &str, text: &str) -> Result<Vec<IpAddr>, String> {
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

/// Says why a Service that uses the pool gets no address of the pool that it names.
pub fn ignored_with_pool(service: &Service, pool: &Pool) -> Option<String> {
    let (annotation, name) = metallb_annotation(service, POOL_NAME)?;
    (name != DEFAULT_POOL && !pool.has_named_pools())
        .then(|| format!("{annotation} has no effect, since {}", pool::lacks(name)))
}

/// Says which request is not met by `given`, which are addresses of nodes.
pub fn ignored_with_nodes(service: &Service, given: &BTreeSet<IpAddr>) -> Option<String> {
    if own_annotation(service).is_some() {
        return None;
    }
    let cause = match addresses(service) {
        Err(error) => error,
        Ok(requested) => match requested.iter().find(|address| !given.contains(address)) {
            Some(address) => format!("the requested address {address} is in no pool of kube-system/{POOL_CONFIG_MAP}"),
            None => pool::lacks(metallb_annotation(service, POOL_NAME)?.1),
        },
    };
    Some(format!("{cause}, so the Service has the nodes' addresses"))
}
