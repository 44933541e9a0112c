//! Converts the ports of a policy's rule to what rules match.

use std::collections::{BTreeMap, BTreeSet};

use api_types::{
    IntOrString, Str,
    core::{Pod, Protocol},
    networking::NetworkPolicyPort,
};

use crate::{
    kernel::{self, rule::Interval},
    objects::{container_ports, protocol_or_tcp, transport_protocol},
};

/// The protocols and names of container ports.
pub type NamedPorts = BTreeSet<(kernel::Protocol, Str)>;

/// Returns the first and the last port number, or `None` for a named port.
fn range(port: &NetworkPolicyPort) -> Option<(i32, i32)> {
    match port.port {
        None => Some((0, 65535)),
        Some(IntOrString::Int(first)) => Some((first, port.end_port.unwrap_or(first))),
        Some(IntOrString::String(_)) => None,
    }
}

fn name(port: &NetworkPolicyPort) -> Option<&str> {
    match &port.port {
        Some(IntOrString::String(name)) => Some(name),
        _ => None,
    }
}

/// Whether a rule's ports allow the port with this protocol, number and name. An empty list allows all.
pub fn allows(ports: &[NetworkPolicyPort], protocol: &Protocol, number: i32, port_name: &str) -> bool {
    let matches = |port: &NetworkPolicyPort| {
        range(port).is_some_and(|(first, last)| (first..=last).contains(&number)) || name(port) == Some(port_name)
    };
    ports.is_empty() || ports.iter().any(|port| protocol_or_tcp(&port.protocol) == protocol && matches(port))
}

/// Returns the numeric ranges of each protocol. Not every kernel accepts the protocol in a key that has ranges.
pub fn numbered(ports: &[NetworkPolicyPort]) -> BTreeMap<kernel::Protocol, Vec<Interval>> {
    let mut ranges: BTreeMap<kernel::Protocol, Vec<Interval>> = BTreeMap::new();
    for port in ports {
        let (Some(protocol), Some((first, last))) = (transport_protocol(&port.protocol), range(port)) else { continue };
        if let (Ok(first), Ok(last)) = (u16::try_from(first), u16::try_from(last)) {
            ranges.entry(protocol).or_default().push((first.into(), last.into()));
        }
    }
    ranges
}

pub fn named(ports: &[NetworkPolicyPort]) -> NamedPorts {
    ports.iter().filter_map(|port| Some((transport_protocol(&port.protocol)?, name(port)?.into()))).collect()
}

/// Returns the numbers that these names have in a pod.
pub fn resolve(names: &NamedPorts, pod: &Pod) -> BTreeSet<(kernel::Protocol, u16)> {
    let resolved = container_ports(pod).filter_map(|port| {
        let protocol = transport_protocol(&port.protocol)?;
        let number = u16::try_from(port.container_port).ok()?;
        names.contains(&(protocol, port.name.clone())).then_some((protocol, number))
    });
    resolved.collect()
}
