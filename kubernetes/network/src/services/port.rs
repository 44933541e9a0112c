//! Computes the frontends and endpoints of each Service port, from the Service and its EndpointSlices.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use ipnet::IpNet;
use schema::{Object, ObjectExt};

use super::endpoint::{NodeInfo, cluster_endpoints, endpoints, local_endpoints};
use crate::kernel::Family;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    pub const ALL: [Self; 3] = [Self::Tcp, Self::Udp, Self::Sctp];

    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }

    fn read(text: &str) -> Option<Self> {
        match text {
            "" | "TCP" => Some(Self::Tcp),
            "UDP" => Some(Self::Udp),
            "SCTP" => Some(Self::Sctp),
            _ => None,
        }
    }
}

/// An address, protocol and port that clients of a Service connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Frontend {
    pub address: IpAddr,
    pub protocol: Protocol,
    pub port: u16,
}

impl fmt::Display for Frontend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} . {} . {}", self.address, self.protocol.name(), self.port)
    }
}

/// One port of a Service in one address family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServicePort {
    pub cluster: Frontend,
    /// Node ports, external IPs and load balancer IPs.
    pub external: Vec<Frontend>,
    /// The load balancer frontends that only `source_ranges` may use.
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
    /// All serving endpoints. A UDP flow to any other address is stale.
    pub serving_endpoints: Vec<SocketAddr>,
}

impl ServicePort {
    pub fn frontends(&self) -> impl Iterator<Item = &Frontend> {
        std::iter::once(&self.cluster).chain(&self.external)
    }
}

/// Returns no ports for a Service that has no cluster IP or that another proxy serves.
pub fn ports(service: &Object, slices: &[Arc<Object>], node: &NodeInfo) -> Vec<ServicePort> {
    if service.label("service.kubernetes.io/service-proxy-name").is_some() || service["spec"]["type"] == "ExternalName"
    {
        return Vec::new();
    }
    let mut addresses: Vec<IpAddr> = texts(service.items("/spec/clusterIPs")).collect();
    if addresses.is_empty() {
        addresses.extend(service.text("/spec/clusterIP").parse::<IpAddr>());
    }
    let mut ports = Vec::new();
    for address in addresses {
        ports.extend(service.items("/spec/ports").iter().filter_map(|port| one(service, port, address, slices, node)));
    }
    ports
}

fn one(
    service: &Object,
    port: &Object,
    address: IpAddr,
    slices: &[Arc<Object>],
    node: &NodeInfo,
) -> Option<ServicePort> {
    let family = Family::of(address);
    let protocol = Protocol::read(port.text("/protocol"))?;
    let number = u16::try_from(port.int("/port")?).ok()?;
    let at = |address: IpAddr| Frontend { address, protocol, port: number };

    let mut external: Vec<Frontend> = Vec::new();
    let of_family = |address: &IpAddr| Family::of(*address) == family;
    if let Some(node_port) = port.int("/nodePort").and_then(|port| u16::try_from(port).ok()).filter(|port| *port != 0) {
        let addresses = node.node_port_addresses.iter().filter(|address| of_family(address));
        external.extend(addresses.map(|address| Frontend { address: *address, protocol, port: node_port }));
    }
    external.extend(texts(service.items("/spec/externalIPs")).filter(of_family).map(at));
    let ingress = service.items("/status/loadBalancer/ingress").iter();
    let ingress = ingress.filter(|ingress| ingress["ipMode"].as_str().is_none_or(|mode| mode == "VIP"));
    let load_balancer: Vec<Frontend> =
        ingress.filter_map(|ingress| ingress.text("/ip").parse().ok()).filter(of_family).map(at).collect();
    external.extend(&load_balancer);
    external.sort_unstable();
    external.dedup();

    let mut source_ranges: Vec<IpNet> = service
        .items("/spec/loadBalancerSourceRanges")
        .iter()
        .filter_map(|range| range.as_str()?.trim().parse().ok())
        .filter(|range: &IpNet| of_family(&range.addr()))
        .collect();
    if source_ranges.iter().any(|range| range.prefix_len() == 0) {
        source_ranges.clear();
    }
    let firewalled = if source_ranges.is_empty() { Vec::new() } else { load_balancer };
    if node.node_port_addresses.iter().any(|address| source_ranges.iter().any(|range| range.contains(address))) {
        // If a load balancer IP is also an address of the node, the node's own connections have it as their source.
        source_ranges.extend(firewalled.iter().map(|frontend| IpNet::from(frontend.address)));
    }

    let reachable = port.int("/nodePort").is_some_and(|port| port != 0) || !external.is_empty();
    let internal_policy_local = service["spec"]["internalTrafficPolicy"] == "Local";
    let external_policy_local = reachable && service["spec"]["externalTrafficPolicy"] == "Local";
    let endpoints = endpoints(slices, port.text("/name"), &protocol.name().to_uppercase(), family, node);
    let cluster_endpoints =
        if internal_policy_local && !reachable { Vec::new() } else { cluster_endpoints(&endpoints, node) };
    let local_endpoints =
        if internal_policy_local || external_policy_local { local_endpoints(&endpoints) } else { Vec::new() };
    let used = |address: &SocketAddr| cluster_endpoints.contains(address) || local_endpoints.contains(address);
    let mut hairpins: Vec<IpAddr> = endpoints
        .iter()
        .filter(|endpoint| endpoint.local && used(&endpoint.address))
        .map(|endpoint| endpoint.address.ip())
        .collect();
    hairpins.dedup();
    let sticky = service["spec"]["sessionAffinity"] == "ClientIP";
    let seconds = service.int("/spec/sessionAffinityConfig/clientIP/timeoutSeconds").unwrap_or(10800);

    Some(ServicePort {
        cluster: at(address),
        external,
        firewalled,
        source_ranges: IpNet::aggregate(&source_ranges),
        has_endpoints: endpoints.iter().any(|endpoint| endpoint.ready || endpoint.serving && endpoint.terminating),
        hairpins,
        internal_policy_local,
        external_policy_local,
        affinity: sticky.then(|| u32::try_from(seconds).unwrap_or(10800)),
        serving_endpoints: endpoints
            .iter()
            .filter(|endpoint| endpoint.serving)
            .map(|endpoint| endpoint.address)
            .collect(),
        cluster_endpoints,
        local_endpoints,
    })
}

fn texts<T: std::str::FromStr>(list: &[Object]) -> impl Iterator<Item = T> {
    list.iter().filter_map(|item| item.as_str()?.parse().ok())
}
