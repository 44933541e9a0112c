//! The node's IP addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use tokio::net::{UdpSocket, lookup_host};

use crate::{Error, Options};

/// Documentation addresses, which only the default route covers.
const DEFAULT_ROUTE_TARGETS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1))];

/// Whether `--node-ip` gives the addresses. `0.0.0.0` and `::` only choose a family.
pub fn is_fixed(options: &Options) -> bool {
    options.node_ips.first().is_some_and(|address| !address.is_unspecified())
}

fn local() -> std::io::Result<Vec<IpAddr>> {
    Ok(if_addrs::get_if_addrs()?.iter().map(if_addrs::Interface::ip).collect())
}

fn is_usable(address: &IpAddr) -> bool {
    let link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !address.is_loopback() && !address.is_unspecified() && !link_local
}

/// Chooses the addresses of `--node-ip`, else the local address that the node's name resolves to, else the source
/// address of the default route.
pub async fn choose(options: &Options) -> Result<Vec<IpAddr>, Error> {
    if is_fixed(options) {
        return Ok(options.node_ips.clone());
    }
    let named = lookup_host((options.node_name.as_str(), 0)).await.into_iter().flatten().map(|found| found.ip());
    let local = local()?;
    let mut found: Vec<IpAddr> = named.filter(|address| local.contains(address)).collect();
    for target in DEFAULT_ROUTE_TARGETS {
        found.extend(source_towards(target).await.ok());
    }
    found.retain(is_usable);
    let prefers_v6 = options.node_ips.first().is_some_and(IpAddr::is_ipv6);
    found.sort_by_key(|address| address.is_ipv6() != prefers_v6);
    found.first().map(|address| vec![*address]).ok_or(Error::Address)
}

/// Nothing is sent: connecting a UDP socket only selects a route.
async fn source_towards(target: IpAddr) -> std::io::Result<IpAddr> {
    let any = if target.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect((target, 9)).await?;
    Ok(socket.local_addr()?.ip())
}

/// Whether the machine has lost the chosen address and has another. An additional address or a new route changes
/// nothing.
pub async fn has_changed(options: &Options, current: &[IpAddr]) -> bool {
    !is_fixed(options)
        && local().is_ok_and(|local| current.iter().any(|address| !local.contains(address)))
        && choose(options).await.is_ok_and(|new| new != current)
}
