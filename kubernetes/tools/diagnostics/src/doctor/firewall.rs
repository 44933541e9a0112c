//! The host's firewall: the cluster's kinds of traffic are followed through its rules.

use std::net::IpAddr;

use cluster_config::{built_ins::BuiltIn, ranges::Ranges};
use control_plane::membership::peer;
use host::families::HasFamily as _;
use ipnet::IpNet;
use network::inspect::{
    self, BRIDGE, Family, VXLAN_PORT, WIREGUARD_PORT,
    firewall::{Block, Firewall, Hook, Manager, Openings, Packet},
};

use super::{
    Outcome,
    openings::{self, Opening},
    ports,
    setup::Setup,
    wait,
};
use crate::{
    findings::{Finding, Severity},
    status::machine::Role,
};

/// Stands for the ports that the kernel chooses.
const EPHEMERAL_PORT: u16 = 47_123;
/// Stands for the ports of applications.
const APPLICATION_PORT: u16 = 443;

/// One kind of traffic that the cluster needs.
struct Flow {
    name: String,
    packet: Packet,
    severity: Severity,
    opening: Opening,
}

fn flow(name: impl Into<String>, packet: Packet, opening: Opening) -> Flow {
    Flow { name: name.into(), packet, severity: Severity::Error, opening }
}

pub fn check(setup: &Setup) -> anyhow::Result<Outcome> {
    let ranges = setup.ranges.as_ref().filter(|_| setup.runs(BuiltIn::PodNetwork));
    let openings = ranges.map(|ranges| Openings {
        own_ranges: ranges.cluster_cidr.iter().map(|range| own_range(setup, *range)).collect(),
        cluster_ranges: ranges.cluster_cidr.to_vec(),
        service_ranges: ranges.service_cidr.to_vec(),
        pod_interface: Some(BRIDGE),
        peers: setup.peers.clone(),
        tunnels: Family::ALL.into(),
        has_wireguard: setup.has_wireguard,
        docker_bridges: Vec::new(),
    });
    let firewall = wait(Firewall::read(openings.as_ref()))?;
    let mut flows = Vec::new();
    let ingress_ports = ports::of_ingress()?;
    for address in &setup.addresses {
        flows.extend(ingress_ports.iter().map(|port| ingress_flow(setup, *address, *port)));
        flows.extend(node_flows(setup, *address));
        flows.extend(ranges.and_then(|ranges| pod_flows(setup, ranges, *address)).into_iter().flatten());
    }
    // Without the ranges, the chains that Rudder will add for the kubelet and the tunnels are not known.
    let is_known =
        |block: &Block| setup.ranges.is_some() || !matches!(block.manager, Manager::Ufw | Manager::Iptables(_));
    let mut chains: Vec<(Block, Vec<&Flow>)> = Vec::new();
    for flow in &flows {
        for block in firewall.blocks(&flow.packet).into_iter().filter(is_known) {
            match chains.iter_mut().find(|(known, _)| (&known.manager, &known.chain) == (&block.manager, &block.chain))
            {
                Some((_, dropped)) => dropped.push(flow),
                None => chains.push((block, vec![flow])),
            }
        }
    }
    let managers = distinct(firewall.managers().map(|manager| openings::name(&manager)));
    let summary =
        if managers.is_empty() { "none".into() } else { format!("{}: no traffic dropped", managers.join(", ")) };
    let findings: Vec<Finding> = chains.iter().map(|(block, flows)| finding(block, flows)).collect();
    Ok(Outcome::new(if findings.is_empty() { summary } else { managers.join(", ") }, findings))
}

fn finding(block: &Block, flows: &[&Flow]) -> Finding {
    let names = distinct(flows.iter().map(|flow| flow.name.clone())).join("; ");
    let by = block.rule.as_ref().map_or_else(|| "its policy".to_owned(), |rule| format!("the rule `{rule}`"));
    let message = format!("{}, chain {}, drops by {by}: {names}", openings::name(&block.manager), block.chain);
    let severity = flows.iter().map(|flow| flow.severity).max().unwrap_or(Severity::Error);
    let mut commands = distinct(flows.iter().filter_map(|flow| flow.opening.command(block, flow.packet.hook)));
    commands.extend((block.manager == Manager::Firewalld).then(|| "firewall-cmd --reload".to_owned()));
    Finding { commands, ..Finding::new(severity, message, openings::cure(&block.manager)) }
}

fn distinct(items: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = std::collections::HashSet::new();
    items.filter(|item| seen.insert(item.clone())).collect()
}

/// This node's part of the pod range, or all of it before the node has one.
fn own_range(setup: &Setup, cluster: IpNet) -> IpNet {
    let mut gateways = setup.link(BRIDGE).into_iter().flat_map(|bridge| &bridge.addresses);
    gateways.find(|gateway| cluster.contains(*gateway)).map_or(cluster, IpNet::trunc)
}

/// A new connection from any machine to this address of the node.
fn incoming(setup: &Setup, address: IpAddr) -> Packet {
    Packet {
        hook: Hook::Input,
        family: Family::of(address),
        source: None,
        destination: Some(address),
        input: setup.uplink(address).map(|link| link.name.clone()),
        output: None,
        protocol: "tcp",
        source_port: EPHEMERAL_PORT,
        port: APPLICATION_PORT,
        is_reply: false,
        is_for_service: false,
    }
}

/// It is a warning, since a site may be meant for other nodes or a tunnel only.
fn ingress_flow(setup: &Setup, address: IpAddr, port: u16) -> Flow {
    let packet = Packet { port, ..incoming(setup, address) };
    let opening = Opening::Port { protocol: "tcp", port, source: None };
    Flow { severity: Severity::Warning, ..flow(format!("visitors of the Ingress ({port}/tcp)"), packet, opening) }
}

fn node_flows(setup: &Setup, address: IpAddr) -> Vec<Flow> {
    let base = incoming(setup, address);
    let to_port = |name: &str, protocol: &'static str, port: u16, source: Option<IpAddr>| {
        let packet = Packet { protocol, port, source, ..base.clone() };
        flow(format!("{name} ({port}/{protocol})"), packet, Opening::Port { protocol, port, source })
    };
    let is_server = setup.role == Role::Server;
    let mut flows = Vec::new();
    if is_server && setup.peers.is_empty() {
        let api = to_port("the API for kubectl and joining nodes", "tcp", setup.options.port, None);
        flows.push(Flow { severity: Severity::Warning, ..api });
    }
    for other in setup.peers.iter().copied().filter(|other| other.family() == address.family()) {
        let from = Some(other);
        flows.extend(is_server.then(|| to_port("the API for other nodes", "tcp", setup.options.port, from)));
        flows.extend(setup.uses_vxlan().then(|| to_port("VXLAN", "udp", VXLAN_PORT, from)));
        flows.extend(setup.has_wireguard.then(|| to_port("WireGuard", "udp", WIREGUARD_PORT, from)));
        let Some(server) = setup.servers.iter().find(|server| server.address == from) else { continue };
        flows.push(to_port("logs and exec", "tcp", setup.kubelet.port, from));
        flows.extend(setup.has_embedded_store().then(|| to_port("the store", "tcp", setup.peer_port(), from)));
        let port = peer::address(&server.name).map_or(setup.options.port, |api| api.port());
        let hook = Hook::Output;
        let source = Some(address);
        let output = base.input.clone();
        let request = Packet { hook, source, destination: from, input: None, output, port, ..base.clone() };
        flows.push(flow("connections to the servers", request, Opening::To(other.into())));
        let reply = Packet { source: from, source_port: port, port: EPHEMERAL_PORT, is_reply: true, ..base.clone() };
        flows.push(flow("replies of the servers", reply, Opening::Replies));
    }
    flows
}

/// Pods are taken to be on the bridge.
fn pod_flows(setup: &Setup, ranges: &Ranges, address: IpAddr) -> Option<Vec<Flow>> {
    let pods = ranges.cluster_cidr.of(address.family())?;
    let mut hosts = own_range(setup, pods).hosts().skip(2);
    let pod = hosts.next();
    let neighbour = hosts.next();
    let bridge = Some(BRIDGE.to_owned());
    let base = incoming(setup, address);
    let to_node = Packet { source: pod, input: bridge.clone(), ..base.clone() };
    let to_pod = Packet { hook: Hook::Forward, destination: pod, output: bridge.clone(), ..base.clone() };
    let leaving = Packet { hook: Hook::Forward, destination: None, output: base.input.clone(), ..to_node.clone() };
    let from_pods = |name: &str, packet: Packet| flow(name, packet, Opening::From(pods));
    let reply = Packet { source_port: APPLICATION_PORT, port: EPHEMERAL_PORT, is_reply: true, ..to_pod.clone() };
    let probe = Packet { hook: Hook::Output, source: None, input: None, ..to_pod.clone() };
    let mut flows = vec![
        from_pods("traffic between pods", Packet { source: neighbour, input: bridge, ..to_pod.clone() }),
        from_pods("traffic from pods to the outside", leaving),
        flow("replies to pods", reply, Opening::Replies),
        flow("probes of pods", probe, Opening::To(pods)),
    ];
    if setup.runs(BuiltIn::Dns) {
        let destination = ranges.dns_addresses().ok()?.into_iter().find(|dns| dns.family() == address.family());
        flows.push(from_pods("cluster DNS", Packet { destination, protocol: "udp", port: 53, ..to_node.clone() }));
    }
    if setup.runs(BuiltIn::Proxy) {
        let node_port = Packet { is_for_service: true, ..to_pod.clone() };
        flows.push(flow("node ports and load balancers", node_port, Opening::Services));
        let api = Packet { port: setup.options.port, is_for_service: true, ..to_node };
        flows.extend((setup.role == Role::Server).then(|| from_pods("the API for pods", api)));
    }
    // Through a tunnel, other nodes' packets have addresses of the pod range.
    let is_direct = !setup.uses_vxlan() && !setup.has_wireguard && setup.link(inspect::WIREGUARD_DEVICE).is_none();
    for other in setup.peers.iter().copied().filter(|other| is_direct && other.family() == address.family()) {
        let packet = Packet { source: Some(other), ..to_pod.clone() };
        flows.push(flow("traffic from other nodes to pods", packet, Opening::From(other.into())));
    }
    Some(flows)
}
