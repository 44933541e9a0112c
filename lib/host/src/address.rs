//! This machine's IP address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use ipnet::IpNet;

use crate::families::{Family, HasFamily as _};

/// Name prefixes of interfaces that container tools create. Other machines do not reach their addresses.
const LOCAL_INTERFACES: [&str; 10] =
    ["docker", "br-", "virbr", "lxcbr", "lxdbr", "incusbr", "podman", "cni", "flannel", "veth"];

#[derive(Debug, thiserror::Error)]
#[error("no network interface has an {0} address that other machines could reach: give one with --node-ip")]
pub struct NoAddress(Family);

/// Returns the source address of the family's default route, or else the first usable address of an interface.
/// Addresses in the `cluster` ranges are not usable, and neither are `virtual_ips` and unstable IPv6 addresses.
pub fn find(family: Family, cluster: &[IpNet], virtual_ips: &[IpAddr]) -> Result<IpAddr, NoAddress> {
    let mut excluded = virtual_ips.to_vec();
    excluded.extend(unstable_addresses(&std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default()));
    let is_usable = |address: &IpAddr| {
        let link_local = match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        address.family() == family
            && !address.is_loopback()
            && !address.is_unspecified()
            && !link_local
            && !excluded.contains(address)
            && !cluster.iter().any(|range| range.contains(address))
    };
    let source = default_source(family).ok();
    if let Some(address) = source.filter(is_usable) {
        return Ok(address);
    }
    let mut interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    interfaces.retain(|interface| {
        interface.is_oper_up() && !LOCAL_INTERFACES.iter().any(|prefix| interface.name.starts_with(prefix))
    });
    // With privacy extensions the source is a temporary address, and its interface has a stable one too.
    let uplink = interfaces.iter().find(|interface| Some(interface.ip()) == source).map(|found| found.index);
    interfaces.sort_by_key(|interface| Some(interface.index) != uplink);
    interfaces.iter().map(if_addrs::Interface::ip).find(is_usable).ok_or(NoAddress(family))
}

/// The source address of the family's default route.
pub fn default_source(family: Family) -> std::io::Result<IpAddr> {
    // Connecting a UDP socket only selects a route; it sends nothing. The targets are documentation addresses.
    let (any, target): (IpAddr, IpAddr) = match family {
        Family::V4 => (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(192, 0, 2, 1).into()),
        Family::V6 => (Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1).into()),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect((target, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// The addresses in `/proc/net/if_inet6` that are temporary, on their way out, or in use by another machine.
fn unstable_addresses(table: &str) -> Vec<IpAddr> {
    const UNSTABLE: u32 = libc::IFA_F_TEMPORARY | libc::IFA_F_DEPRECATED | libc::IFA_F_DADFAILED;
    let unstable = |line: &str| {
        let mut columns = line.split_whitespace();
        let address = Ipv6Addr::from_bits(u128::from_str_radix(columns.next()?, 16).ok()?);
        (u32::from_str_radix(columns.nth(3)?, 16).ok()? & UNSTABLE != 0).then_some(IpAddr::V6(address))
    };
    table.lines().filter_map(unstable).collect()
}

/// Whether an interface of this machine has the address, other than as a virtual IP.
pub fn is_local(address: IpAddr, virtual_ips: &[IpAddr]) -> std::io::Result<bool> {
    Ok(if_addrs::get_if_addrs()?.iter().any(|interface| interface.ip() == address) && !virtual_ips.contains(&address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_and_deprecated_addresses_are_unstable() {
        let table = "fd000000000000000000000000000001 02 40 00 01     eth0
                     fd000000000000000000000000000002 02 40 00 80     eth0
                     fd000000000000000000000000000003 02 40 00 20     eth0
                     fd000000000000000000000000000004 02 40 00 00     eth0";
        assert_eq!(format!("{:?}", unstable_addresses(table)), "[fd00::1, fd00::3]");
    }
}
