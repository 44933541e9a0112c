//! A second copy of the pods' host ports, in a table that is restored after a flush.
//!
//! The CNI plugin `portmap` writes its rules once, when a pod starts. This table has a later priority, so it translates
//! only connections for which those rules are gone.

use std::{fmt::Write as _, net::IpAddr, sync::Arc};

use api_types::core::{ContainerPort, Pod, Protocol};
use ipnet::IpNet;

use crate::{
    kernel::{Family, nft},
    objects::{container_ports, pod_address},
};

pub const TABLE: &str = "rudder-host-ports";

/// Returns the table's definition for the pods of this node. It is empty if no pod has a host port.
pub fn definition(pods: &[Arc<Pod>], own_ranges: &[IpNet], service_ranges: &[IpNet]) -> String {
    let mut text = String::new();
    for family in Family::available() {
        let ip = family.name();
        let loopback = if family == Family::V4 { "127.0.0.0/8" } else { "::1" };
        let mut ports = String::new();
        let mut masquerade = String::new();
        for pod in pods {
            let address = pod_address(pod, family).filter(|it| own_ranges.iter().any(|range| range.contains(it)));
            let Some(address) = address else { continue };
            let rules: String = container_ports(pod).filter_map(|port| rule(port, address)).collect();
            if !rules.is_empty() {
                ports += &rules;
                // The pod could not respond to a loopback address or to its own address.
                let sources = format!("{ip} saddr {{ {loopback}, {address} }}");
                let _ = writeln!(masquerade, "ct status dnat {sources} {ip} daddr {address} masquerade");
            }
        }
        if ports.is_empty() {
            continue;
        }
        // The cluster's DNS address is local, but it is not the host's.
        let services = family.ranges(service_ranges);
        let except =
            if services.is_empty() { String::new() } else { format!("{ip} daddr != {{ {} }}", nft::list(services)) };
        // IPv6 cannot route from its loopback address.
        let from_host = if family == Family::V4 { "" } else { "ip6 daddr != ::1" };
        let _ = writeln!(
            text,
            "table {ip} {TABLE} {{
    chain ports {{\n{ports}}}
    chain prerouting {{
        type nat hook prerouting priority -99;
        {ip} daddr != {loopback} {except} fib daddr type local jump ports
    }}
    chain output {{
        type nat hook output priority -99;
        {from_host} {except} fib daddr type local jump ports
    }}
    chain postrouting {{\ntype nat hook postrouting priority 101;\n{masquerade}}}
}}"
        );
    }
    text
}

fn rule(port: &ContainerPort, pod: IpAddr) -> Option<String> {
    let number = |port: i32| u16::try_from(port).ok().filter(|port| *port != 0);
    let host_port = number(port.host_port)?;
    let target = std::net::SocketAddr::new(pod, number(port.container_port)?);
    let protocol = match port.protocol {
        Protocol::UDP => "udp",
        Protocol::SCTP => "sctp",
        _ => "tcp",
    };
    let mut destination = String::new();
    if !port.host_ip.is_empty() {
        let host = port.host_ip.addr().filter(|host| host.is_ipv4() == pod.is_ipv4())?;
        if !host.is_unspecified() {
            destination = format!("{} daddr {host} ", Family::of(host).name());
        }
    }
    Some(format!("{destination}{protocol} dport {host_port} dnat to {target}\n"))
}
