//! A second copy of the pods' host ports, in a table that is restored after a flush.
//!
//! The CNI plugin `portmap` writes its rules once, when a pod starts. This table has a later priority, so it translates
//! only connections for which those rules are gone.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use api_types::core::{ContainerPort, Pod};
use ipnet::IpNet;

use crate::{
    kernel::{Commands, Family, Field, Hook, Rule, rule::Statement},
    objects::{container_ports, pod_address, transport_protocol},
};

pub const TABLE: &str = "rudder-host-ports";

/// Returns the table's definition for the pods of this node. It is empty if no pod has a host port.
pub fn definition(pods: &[Arc<Pod>], own_ranges: &[IpNet], service_ranges: &[IpNet]) -> Commands {
    let mut commands = Commands::default();
    for family in Family::available() {
        let mut ports = Vec::new();
        let mut masquerade = Vec::new();
        for pod in pods {
            let address = pod_address(pod, family).filter(|it| own_ranges.iter().any(|range| range.contains(it)));
            let Some(address) = address else { continue };
            let rules = Vec::from_iter(container_ports(pod).filter_map(|port| rule(port, address)));
            if !rules.is_empty() {
                ports.extend(rules);
                // The pod could not respond to a loopback address or to its own address.
                let sources = [family.loopback(), address.into()];
                let unanswerable = Rule::new(family).translated().address(Field::Source, sources);
                let keep_port = Statement::Masquerade { is_random: false };
                masquerade.push(unanswerable.address(Field::Destination, [address]).with(keep_port));
            }
        }
        if ports.is_empty() {
            continue;
        }
        // The cluster's DNS address is local, but it is not the host's.
        let to_host = |loopback: Option<IpNet>| {
            let others = service_ranges.iter().copied().chain(loopback);
            let rule = Rule::new(family).address(Field::Destination, others).negated();
            [rule.local(Field::DestinationType).jump("ports")]
        };
        commands.chain(family, "ports", ports);
        commands.base_chain(family, "prerouting", Hook::Prerouting.nat(-99), to_host(Some(family.loopback())));
        // IPv6 cannot route from its loopback address.
        let unroutable = (family == Family::V6).then(|| family.loopback());
        commands.base_chain(family, "output", Hook::Output.nat(-99), to_host(unroutable));
        commands.base_chain(family, "postrouting", Hook::Postrouting.nat(101), masquerade);
    }
    commands
}

fn rule(port: &ContainerPort, pod: IpAddr) -> Option<Rule> {
    let number = |port: i32| u16::try_from(port).ok().filter(|port| *port != 0);
    let host_port = number(port.host_port)?;
    let target = SocketAddr::new(pod, number(port.container_port)?);
    let mut rule = Rule::new(Family::of(pod));
    if !port.host_ip.is_empty() {
        let host = port.host_ip.addr().filter(|host| host.is_ipv4() == pod.is_ipv4())?;
        if !host.is_unspecified() {
            rule = rule.address(Field::Destination, [host]);
        }
    }
    Some(rule.port(transport_protocol(&port.protocol)?, host_port).dnat(target))
}
