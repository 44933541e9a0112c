//! Computes the frontends and endpoints of each Service port, from the Service and its EndpointSlices.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api_types::{
    ApiObject, Cidr,
    core::{
        self, LoadBalancerIPMode, Service, ServiceAffinity, ServiceExternalTrafficPolicy, ServiceInternalTrafficPolicy,
        ServiceType,
    },
    discovery::EndpointSlice,
};
use ipnet::IpNet;

use super::endpoint::{NodeInfo, Target, Targets, cluster_endpoints, endpoints, local_endpoints};
use crate::{
    kernel::{Family, Protocol, element::Key},
    objects,
};

/// The API's default for `sessionAffinityConfig.clientIP.timeoutSeconds`.
const DEFAULT_AFFINITY_SECONDS: u32 = 10800;
/// What a rule costs, in elements. It takes far more of the kernel's memory and time.
const RULE_COST: usize = 10;
/// A list with commas that counts if `spec.loadBalancerSourceRanges` is empty.
const SOURCE_RANGES_ANNOTATION: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

/// An address, protocol and port that clients of a Service connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Frontend {
    pub address: IpAddr,
    pub protocol: Protocol,
    pub port: u16,
}

impl Frontend {
    pub fn key(&self) -> Key {
        Key::Port(self.address, self.protocol, self.port)
    }
}

impl fmt::Display for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.key().fmt(f)
    }
}

/// Why a Service has a frontend, from the weakest reason to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// A Service of any namespace may name any address in `externalIPs`.
    ExternalIp,
    /// It may be a node's address, and the Service chooses any port.
    LoadBalancerIp,
    /// The API server gives each node port to one Service.
    NodePort,
    ClusterIp,
}

/// One port of a Service in one address family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePort {
    pub cluster: Frontend,
    /// Node ports, external IPs and load balancer IPs, in order.
    pub external: Vec<Frontend>,
    /// The frontends that only `externalIPs` names, in order.
    pub external_ips: Vec<Frontend>,
    /// Zero if there is none.
    pub node_port: i32,
    /// The frontends that only `source_ranges` may use.
    pub firewalled: Vec<Frontend>,
    pub source_ranges: Vec<IpNet>,
    /// The endpoints for the traffic policy `Cluster`.
    pub cluster_endpoints: Vec<SocketAddr>,
    /// The endpoints for the traffic policy `Local`. Empty if neither policy is `Local`.
    pub local_endpoints: Vec<SocketAddr>,
    /// The local endpoints in use. Their connections to the Service may come back to them and need masquerading.
    pub hairpins: Vec<IpAddr>,
    /// Whether the Service has a usable endpoint on any node.
    pub has_endpoints: bool,
    pub internal_policy_local: bool,
    pub external_policy_local: bool,
    /// The timeout of `ClientIP` session affinity, in seconds.
    pub affinity: Option<u32>,
    /// All serving endpoints of a UDP port, in order. A flow to any other address is stale.
    pub serving_endpoints: Vec<SocketAddr>,
}

impl ServicePort {
    pub fn frontends(&self) -> impl Iterator<Item = &Frontend> {
        std::iter::once(&self.cluster).chain(&self.external)
    }

    pub fn claims(&self) -> impl Iterator<Item = (Frontend, Claim)> {
        let external = self.external.iter().map(|frontend| match self.external_ips.binary_search(frontend) {
            Ok(_) => (*frontend, Claim::ExternalIp),
            Err(_) if i32::from(frontend.port) == self.node_port => (*frontend, Claim::NodePort),
            Err(_) => (*frontend, Claim::LoadBalancerIp),
        });
        std::iter::once((self.cluster, Claim::ClusterIp)).chain(external)
    }

    /// Removes the frontends that only `externalIPs` names and that `is_refused` selects.
    pub(crate) fn remove_external_ips(&mut self, mut is_refused: impl FnMut(&Frontend) -> bool) {
        self.external.retain(|frontend| self.external_ips.binary_search(frontend).is_err() || !is_refused(frontend));
    }
}

fn is_proxied(service: &Service) -> bool {
    service.label(objects::SERVICE_PROXY_NAME_LABEL).is_none()
        && service.spec.type_ != ServiceType::ExternalName
        && objects::cluster_ips(service).next().is_some()
}

/// About the number of elements that [`ports`] leads to, in time that is linear in the objects.
pub fn cost(service: &Service, slices: &[Arc<EndpointSlice>]) -> usize {
    if !is_proxied(service) {
        return 0;
    }
    let spec = &service.spec;
    let targets = Targets::new(slices);
    let balancers = service.status.load_balancer.ingress.len();
    let families = objects::cluster_ips(service).count();
    let has_rules =
        spec.session_affinity == ServiceAffinity::ClientIP && objects::cluster_ips(service).any(|ip| ip.is_ipv6());
    let ranges = source_ranges(service).map_or(0, |ranges| ranges.len());
    let of_port = |port: &core::ServicePort| {
        let frontends = 1 + usize::from(port.node_port != 0) + spec.external_ips.len() + balancers;
        let entries = families + targets.of(port).iter().map(|(_, endpoints)| endpoints.len()).sum::<usize>();
        let rules = if has_rules { entries.saturating_mul(RULE_COST) } else { 0 };
        let allowed = ranges.saturating_mul((frontends - 1).max(1));
        frontends.saturating_mul(entries).saturating_add(allowed).saturating_add(rules)
    };
    spec.ports.iter().map(of_port).fold(0, usize::saturating_add)
}

/// Returns no ports for a Service that has no cluster IP or that another proxy serves.
pub fn ports(service: &Service, slices: &[Arc<EndpointSlice>], node: &NodeInfo) -> Vec<ServicePort> {
    if !is_proxied(service) {
        return Vec::new();
    }
    let mut ports = Vec::new();
    let targets = Targets::new(slices);
    let ranges = source_ranges(service);
    for address in objects::cluster_ips(service) {
        let plan = |port| service_port(service, port, address, targets.of(port), ranges.as_deref(), node);
        ports.extend(service.spec.ports.iter().filter_map(plan));
    }
    ports
}

/// The clients that may use the Service's load balancer, of both families. `None` stands for all.
fn source_ranges(service: &Service) -> Option<Vec<IpNet>> {
    let mut ranges: Vec<Option<IpNet>> = service.spec.load_balancer_source_ranges.iter().map(Cidr::net).collect();
    if ranges.is_empty() {
        let list = service.annotation(SOURCE_RANGES_ANNOTATION).filter(|list| !list.trim().is_empty())?;
        ranges.extend(list.split(',').map(|range| Cidr::from(range).net()));
    }
    // `0.0.0.0/0` alone is upstream's default, and that of many charts, for no restriction.
    let is_default = matches!(ranges[..], [Some(IpNet::V4(range))] if range.prefix_len() == 0);
    (!is_default).then(|| ranges.into_iter().flatten().collect())
}

fn service_port(
    service: &Service,
    port: &core::ServicePort,
    address: IpAddr,
    targets: &[Target<'_>],
    allowed: Option<&[IpNet]>,
    node: &NodeInfo,
) -> Option<ServicePort> {
    let spec = &service.spec;
    let family = Family::of(address);
    let protocol = objects::transport_protocol(&port.protocol)?;
    let number = u16::try_from(port.port).ok()?;
    let frontend = |address: IpAddr| Frontend { address, protocol, port: number };

    let mut external: Vec<Frontend> = Vec::new();
    let of_family = |address: &IpAddr| Family::of(*address) == family;
    if let Ok(node_port @ 1..) = u16::try_from(port.node_port) {
        let addresses = node.node_port_addresses.iter().filter(|address| of_family(address));
        external.extend(addresses.map(|address| Frontend { address: *address, protocol, port: node_port }));
    }
    let ingress = service.status.load_balancer.ingress.iter();
    let ingress = ingress.filter(|ingress| matches!(ingress.ip_mode, None | Some(LoadBalancerIPMode::VIP)));
    let load_balancer: Vec<Frontend> =
        ingress.filter_map(|ingress| ingress.ip.addr()).filter(of_family).map(frontend).collect();
    external.extend(&load_balancer);
    external.sort_unstable();
    let named = spec.external_ips.iter().filter_map(|ip| ip.addr()).filter(of_family).map(frontend);
    let mut external_ips: Vec<Frontend> = named.filter(|named| external.binary_search(named).is_err()).collect();
    external_ips.sort_unstable();
    external.extend(&external_ips);
    external.sort_unstable();
    external.dedup();

    let mut source_ranges: Vec<IpNet> =
        allowed.into_iter().flatten().copied().filter(|range| of_family(&range.addr())).collect();
    // Unlike in kube-proxy, a family without a range is closed: no provider's firewall may stand before the node.
    let is_open = allowed.is_none() || source_ranges.iter().any(|range| range.prefix_len() == 0);
    if is_open {
        source_ranges.clear();
    }
    // Another provider's load balancer may connect to the node port from addresses of its own.
    let is_ours = node.has_balancer && spec.load_balancer_class.as_deref().is_none_or(str::is_empty);
    let firewalled = match (is_open, is_ours) {
        (true, _) => Vec::new(),
        (false, true) => external.clone(),
        (false, false) => load_balancer,
    };
    if node.node_port_addresses.iter().any(|address| source_ranges.iter().any(|range| range.contains(address))) {
        // If a load balancer IP is also an address of the node, the node's own connections have it as their source.
        source_ranges.extend(firewalled.iter().map(|frontend| IpNet::from(frontend.address)));
    }

    let is_externally_accessible = port.node_port != 0 || !external.is_empty();
    let internal_policy_local = spec.internal_traffic_policy == Some(ServiceInternalTrafficPolicy::Local);
    let external_policy_local =
        is_externally_accessible && spec.external_traffic_policy == ServiceExternalTrafficPolicy::Local;
    let endpoints = endpoints(targets, family, node);
    let cluster_endpoints = if internal_policy_local && !is_externally_accessible {
        Vec::new()
    } else {
        cluster_endpoints(&endpoints, node)
    };
    let local_endpoints =
        if internal_policy_local || external_policy_local { local_endpoints(&endpoints) } else { Vec::new() };
    let used = |address: &SocketAddr| {
        [&cluster_endpoints, &local_endpoints].iter().any(|sorted| sorted.binary_search(address).is_ok())
    };
    let mut hairpins: Vec<IpAddr> = endpoints
        .iter()
        .filter(|endpoint| endpoint.local && used(&endpoint.address))
        .map(|endpoint| endpoint.address.ip())
        .collect();
    hairpins.dedup();

    Some(ServicePort {
        cluster: frontend(address),
        external,
        external_ips,
        node_port: port.node_port,
        firewalled,
        source_ranges: IpNet::aggregate(&source_ranges),
        has_endpoints: endpoints.iter().any(|endpoint| endpoint.ready || endpoint.is_serving_and_terminating()),
        hairpins,
        internal_policy_local,
        external_policy_local,
        affinity: affinity_seconds(service),
        serving_endpoints: endpoints
            .iter()
            .filter(|endpoint| endpoint.serving && protocol == Protocol::Udp)
            .map(|endpoint| endpoint.address)
            .collect(),
        cluster_endpoints,
        local_endpoints,
    })
}

fn affinity_seconds(service: &Service) -> Option<u32> {
    let config = service.spec.session_affinity_config.as_deref();
    let seconds = config.and_then(|config| u32::try_from(config.client_ip.as_deref()?.timeout_seconds?).ok());
    (service.spec.session_affinity == ServiceAffinity::ClientIP).then(|| seconds.unwrap_or(DEFAULT_AFFINITY_SECONDS))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::services::element::elements;

    #[test]
    fn the_cost_bounds_the_elements_whichever_lists_are_long() {
        for long in 0..32 {
            let list = |bit: usize| 0..if long >> bit & 1 == 1 { 9 } else { 1 };
            let ports: Vec<_> = list(0).map(|n| json!({"name": format!("p{n}"), "port": 80 + n})).collect();
            let spec = json!({
                "clusterIP": "10.96.0.9", "ports": ports,
                "externalIPs": list(1).map(|n| format!("192.0.2.{n}")).collect::<Vec<_>>(),
                "loadBalancerSourceRanges": list(2).map(|n| format!("255.255.255.{}/32", 255 - 2 * n)).collect::<Vec<_>>(),
            });
            let ingress: Vec<_> = list(3).map(|n| json!({"ip": format!("198.51.100.{n}")})).collect();
            let endpoints: Vec<_> = list(4).map(|n| json!({"addresses": [format!("10.1.0.{n}")]})).collect();
            let service: Arc<Service> =
                objects::fixture(json!({"spec": spec, "status": {"loadBalancer": {"ingress": ingress}}}));
            let slices = [objects::fixture(json!({"ports": ports, "endpoints": endpoints}))];
            let count = elements(&super::ports(&service, &slices, &NodeInfo::default())).len();
            let cost = cost(&service, &slices);
            assert!((cost / RULE_COST..=2 * cost).contains(&count), "{long:05b}: {count} elements for the cost {cost}");
        }
    }

    #[test]
    fn source_ranges_hold_at_every_frontend_only_with_our_own_load_balancer() {
        let firewalled = |has_balancer: bool, class: Option<&str>| {
            let service: Arc<Service> = objects::fixture(json!({
                "spec": {
                    "clusterIPs": ["10.96.0.1"], "ports": [{"port": 80, "nodePort": 30080}], "loadBalancerClass": class,
                    "externalIPs": ["203.0.113.1"], "loadBalancerSourceRanges": ["10.0.0.0/8"],
                },
                "status": {"loadBalancer": {"ingress": [{"ip": "198.51.100.1"}]}},
            }));
            let node_port_addresses = vec!["192.0.2.1".parse().unwrap()];
            let node = NodeInfo { has_balancer, node_port_addresses, ..NodeInfo::default() };
            Vec::from_iter(ports(&service, &[], &node)[0].firewalled.iter().map(|it| it.address.to_string()))
        };
        assert_eq!(firewalled(true, None), ["192.0.2.1", "198.51.100.1", "203.0.113.1"]);
        assert_eq!(firewalled(true, Some("example.org/other")), ["198.51.100.1"]);
        assert_eq!(firewalled(false, None), ["198.51.100.1"]);
    }

    #[test]
    fn source_ranges_of_the_field_or_the_annotation_hold_for_both_families() {
        let allowed = |field: &[&str], annotation: &str| {
            let service: Arc<Service> = objects::fixture(json!({
                "metadata": {"annotations": {SOURCE_RANGES_ANNOTATION: annotation}},
                "spec": {
                    "clusterIPs": ["10.96.0.1", "fd00:96::1"], "ports": [{"port": 80}],
                    "loadBalancerSourceRanges": field,
                },
                "status": {"loadBalancer": {"ingress": [{"ip": "198.51.100.1"}, {"ip": "2001:db8::1"}]}},
            }));
            let describe = |port: &ServicePort| {
                if port.firewalled.is_empty() { "all".to_owned() } else { format!("{:?}", port.source_ranges) }
            };
            ports(&service, &[], &NodeInfo::default()).iter().map(describe).collect::<Vec<_>>()
        };
        for (list, expected) in [
            (&[][..], ["all", "all"]),
            (&["0.0.0.0/0"], ["all", "all"]),
            (&["0.0.0.0/0", "::/0"], ["all", "all"]),
            (&["0.0.0.0/0", " fd00::/8 "], ["all", "[fd00::/8]"]),
            (&["192.0.2.0/24"], ["[192.0.2.0/24]", "[]"]),
            (&["::/0"], ["[]", "all"]),
            (&["office"], ["[]", "[]"]),
        ] {
            assert_eq!(allowed(list, " "), expected, "{list:?}");
            assert_eq!(allowed(&[], &list.join(",")), expected, "{list:?}");
        }
        assert_eq!(allowed(&["192.0.2.0/24"], "0.0.0.0/0"), ["[192.0.2.0/24]", "[]"], "the field comes first");
    }
}
