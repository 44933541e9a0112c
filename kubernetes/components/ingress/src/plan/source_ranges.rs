//! A load balancer's source ranges on ports 80 and 443 of the nodes. No Service stands before these ports, so the
//! proxy enforces the ranges itself.

use api_client::Key;
use api_types::{ApiObject as _, core::Service};
use ipnet::IpNet;

use super::{
    Input,
    gateway::Gateway,
    ingress::networks,
    settings::{NAME, NAMESPACE},
};

/// A list with commas that counts if `spec.loadBalancerSourceRanges` is empty.
pub const ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// A Gateway's ranges are copied into each of its routes.
pub const GATEWAY_RANGES_MAX: usize = 100;

/// The ranges of the proxy's own Service. `None` stands for all clients.
pub fn of_proxy(input: &Input<'_>) -> Option<Vec<IpNet>> {
    // A cloud's balancer enforces them itself, and may connect from an address of its own.
    if input.has_cloud {
        return None;
    }
    of_service(input.lookup.service(&Key::new(NAMESPACE, NAME)).as_deref()?)
}

/// The ranges of a Gateway. Its other listeners get them through the annotation's copy on its Service.
pub fn of_gateway(gateway: &Gateway) -> Option<Vec<IpNet>> {
    parse(gateway.spec.infrastructure.annotations.get(ANNOTATION)?)
}

fn of_service(service: &Service) -> Option<Vec<IpNet>> {
    let ranges = Vec::from_iter(service.spec.load_balancer_source_ranges.iter().map(|range| range.as_str()));
    if ranges.is_empty() { parse(service.annotation(ANNOTATION)?) } else { parse(&ranges.join(",")) }
}

/// As in the service proxy, an invalid range admits nobody, and `0.0.0.0/0` alone admits both IP families.
fn parse(list: &str) -> Option<Vec<IpNet>> {
    let is_open = matches!(list.trim(), "" | "0.0.0.0/0");
    (!is_open).then(|| list.split(',').flat_map(networks).flatten().collect())
}
