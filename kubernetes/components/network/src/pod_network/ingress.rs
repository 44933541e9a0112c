//! The rules with which a pod keeps its address on the way to an Ingress proxy. Masqueraded, the visitors of a tunnel's
//! pod would pass an allow-list for the nodes' network.
//!
//! Where nodes use VXLAN or WireGuard, their network may not carry pods' addresses, so the connection goes to the
//! other end of that tunnel. The kernel translates a destination only once, so these rules also take the place of the
//! service proxy's for the proxies' own Services.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api_types::{
    ApiObject as _, Str,
    core::{LoadBalancerIPMode, Node, NodeAddressType, NodeConditionType, Service},
};

use crate::{
    kernel::{CONNECTION_MARK, Family, Field, Protocol, Rule},
    objects,
};

/// The proxy has these on all addresses, and those of Gateways only on the InternalIPs.
const SHARED_PORTS: [u16; 2] = [80, 443];
/// The key of [`index`].
pub const SERVICES: &str = "of-ingress";

/// Finds the Service of the shared ports, and those of Gateways.
pub fn index(service: &Service) -> Vec<Str> {
    let is_ours = match service.label("app.kubernetes.io/managed-by") {
        Some("rudder-gateway") => true,
        Some("rudder-ingress") => service.namespace() == "kube-system",
        _ => false,
    };
    Vec::from_iter(is_ours.then(|| SERVICES.into()))
}

/// One node's proxy, in one address family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proxy {
    /// The address at which this node's pods reach it.
    target: IpAddr,
    internal: Vec<IpAddr>,
    external: Vec<IpAddr>,
    virtual_ip: Option<IpAddr>,
    ports: BTreeSet<u16>,
    is_ready: bool,
}

impl Proxy {
    pub fn of(node: &Node, internal: &[IpAddr], target: IpAddr) -> Option<Self> {
        // A node can write its annotations and addresses, but not these labels, so it cannot attract others' traffic.
        node.label("node-role.kubernetes.io/control-plane").or(node.label("node-role.kubernetes.io/ingress"))?;
        let ports = node.annotation("rudder.io/ingress-ports")?.split(',').filter_map(|port| port.parse().ok());
        Some(Self {
            target,
            internal: internal.to_vec(),
            external: objects::node_addresses(node, NodeAddressType::ExternalIP).collect(),
            virtual_ip: node.annotation("rudder.io/ingress-virtual-ip").and_then(|address| address.parse().ok()),
            ports: ports.collect(),
            is_ready: node.status.conditions.is_true(NodeConditionType::Ready),
        })
    }
}

#[derive(Default)]
pub struct Ingress<'a> {
    pub proxies: &'a [Proxy],
    pub own_addresses: &'a [IpAddr],
    pub services: Vec<Arc<Service>>,
}

/// They are for the packets of pods.
#[derive(Default)]
pub struct Rules {
    pub before_services: Vec<Rule>,
    /// A Service or a host port at one of these addresses comes first.
    pub after_services: Vec<Rule>,
    pub before_masquerading: Vec<Rule>,
}

impl Ingress<'_> {
    /// `tunnel_ends` are this node's.
    pub fn rules(&self, family: Family, tunnel_ends: &[IpAddr]) -> Rules {
        let proxies = Vec::from_iter(self.proxies.iter().filter(|proxy| Family::of(proxy.target) == family));
        let with_port = |port: u16| proxies.iter().copied().filter(move |proxy| proxy.ports.contains(&port));
        let exempt = |address: IpAddr, port: u16| {
            Rule::new(family).address(Field::Destination, [address]).port(Protocol::Tcp, port).accept()
        };
        let mut rules = Rules::default();
        for (proxy, port) in proxies.iter().flat_map(|proxy| proxy.ports.iter().map(move |port| (*proxy, *port))) {
            let target = [SocketAddr::new(proxy.target, port)];
            if self.is_own(proxy) {
                // The service proxy could pass it on to a third node, whose responses would not come back through here.
                rules.before_services.extend(translate(
                    family,
                    &[&proxy.internal, tunnel_ends].concat(),
                    port,
                    &target,
                ));
            }
            let external = if SHARED_PORTS.contains(&port) { &proxy.external[..] } else { &[] };
            rules.after_services.extend(translate(family, &[&proxy.internal, external].concat(), port, &target));
            rules.before_masquerading.push(exempt(proxy.target, port));
        }
        for port in SHARED_PORTS {
            let addresses = with_port(port).filter_map(|proxy| proxy.virtual_ip);
            for address in BTreeSet::from_iter(addresses.filter(|address| Family::of(*address) == family)) {
                let holders = Vec::from_iter(with_port(port).filter(|proxy| proxy.virtual_ip == Some(address)));
                // The address moves long before a failed Node stops being ready, so it is kept wherever it can be.
                if holders.iter().all(|proxy| proxy.internal.contains(&proxy.target)) {
                    rules.before_masquerading.push(exempt(address, port));
                } else {
                    rules.after_services.extend(translate(family, &[address], port, &self.best(&holders, port)));
                }
            }
        }
        for service in &self.services {
            let balanced = service.status.load_balancer.ingress.iter();
            let balanced = balanced.filter(|it| matches!(it.ip_mode, None | Some(LoadBalancerIPMode::VIP)));
            let external = balanced.map(|it| &it.ip).chain(&service.spec.external_ips).filter_map(|ip| ip.addr());
            let addresses = Vec::from_iter(objects::cluster_ips(service).chain(external));
            for port in &service.spec.ports {
                let [Ok(number), Ok(node_port)] = [port.port, port.node_port].map(u16::try_from) else { continue };
                let served = if service.name() == "rudder-ingress" { number } else { node_port };
                let targets = self.best(&Vec::from_iter(with_port(served)), served);
                rules.before_services.extend(translate(family, &addresses, number, &targets));
                if node_port != 0 {
                    rules.before_services.extend(translate(family, self.own_addresses, node_port, &targets));
                }
            }
        }
        rules
    }

    fn is_own(&self, proxy: &Proxy) -> bool {
        self.own_addresses.contains(&proxy.target)
    }

    /// Returns this node's proxy, or else the ready ones, or else all.
    fn best(&self, proxies: &[&Proxy], port: u16) -> Vec<SocketAddr> {
        let rank = |proxy: &&Proxy| (self.is_own(proxy), proxy.is_ready);
        let best = proxies.iter().map(rank).max();
        proxies.iter().filter(|it| Some(rank(it)) == best).map(|proxy| SocketAddr::new(proxy.target, port)).collect()
    }
}

/// Returns the rules that give each target an equal share of the connections to these addresses.
fn translate(family: Family, addresses: &[IpAddr], port: u16, targets: &[SocketAddr]) -> Vec<Rule> {
    let connection = Rule::new(family).address(Field::Destination, addresses.iter().copied()).port(Protocol::Tcp, port);
    let share = |(index, target): (usize, &SocketAddr)| {
        connection.clone().one_in(targets.len() - index).mark(CONNECTION_MARK).dnat(*target)
    };
    targets.iter().enumerate().map(share).collect()
}
