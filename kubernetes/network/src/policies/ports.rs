//! Converts the ports of a policy's rule to nftables syntax.

use std::collections::{BTreeMap, BTreeSet};

use api_types::{IntOrString, core::Protocol, networking::NetworkPolicyPort};

use super::peers::AddressedPod;
use crate::objects::{container_ports, protocol_or_tcp};

fn nft_protocol(port: &NetworkPolicyPort) -> String {
    protocol_or_tcp(&port.protocol).as_str().to_lowercase()
}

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
pub fn numbered(ports: &[NetworkPolicyPort]) -> BTreeMap<String, Vec<String>> {
    let sorted: BTreeSet<_> = ports.iter().filter_map(|port| Some((nft_protocol(port), range(port)?))).collect();
    // The kernel rejects overlapping ranges.
    let mut merged: Vec<(String, i32, i32)> = Vec::new();
    for (protocol, (first, last)) in sorted {
        match merged.last_mut() {
            Some((previous, _, end)) if *previous == protocol && first <= end.saturating_add(1) => {
                *end = last.max(*end)
            }
            _ => merged.push((protocol, first, last)),
        }
    }
    let mut ranges: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (protocol, first, last) in merged {
        let range = if first == last { first.to_string() } else { format!("{first}-{last}") };
        ranges.entry(protocol).or_default().push(range);
    }
    ranges
}

/// Resolves the named ports against these destination pods, to elements `address . protocol . port`.
pub fn named(ports: &[NetworkPolicyPort], destinations: &[AddressedPod<'_>]) -> BTreeSet<String> {
    let mut elements = BTreeSet::new();
    for port in ports {
        let Some(name) = name(port) else { continue };
        for AddressedPod { pod, address } in destinations {
            for exposed in container_ports(pod) {
                if exposed.name == name && protocol_or_tcp(&exposed.protocol) == protocol_or_tcp(&port.protocol) {
                    elements.insert(format!("{address} . {} . {}", nft_protocol(port), exposed.container_port));
                }
            }
        }
    }
    elements
}
