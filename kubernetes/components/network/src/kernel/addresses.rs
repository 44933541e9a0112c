//! Interface addresses through netlink. A floating address is renewed twice a second, too often to start `ip` for it.

use std::{io, net::IpAddr};

use ipnet::IpNet;

use super::netlink::{self, attributes, bytes, push};

/// The metric that marks an address as a floating one.
pub const FLOATING_METRIC: u32 = 179;
/// The attribute with an address's metric, which `libc` lacks.
const IFA_RT_PRIORITY: u16 = 9;
/// The sizes of `ifaddrmsg` and `ifinfomsg`.
const ADDRESS_HEADER: usize = 8;
const LINK_HEADER: usize = 16;

pub struct Address {
    /// The address with the prefix length of its subnet.
    pub net: IpNet,
    pub interface: u32,
    pub is_global: bool,
    pub is_floating: bool,
}

impl Address {
    /// Parses the payload of `RTM_NEWADDR` or `RTM_DELADDR`.
    pub fn parse(payload: &[u8]) -> Option<Self> {
        let [_, prefix_length, _, scope] = bytes(payload, 0)?;
        let find = |wanted| attribute(payload.get(ADDRESS_HEADER..)?, wanted);
        let address = find(libc::IFA_LOCAL).or_else(|| find(libc::IFA_ADDRESS))?;
        let address = bytes::<16>(address, 0).map(IpAddr::from).or_else(|| bytes::<4>(address, 0).map(IpAddr::from))?;
        Some(Self {
            net: IpNet::new(address, prefix_length).ok()?,
            interface: u32::from_ne_bytes(bytes(payload, 4)?),
            is_global: scope == libc::RT_SCOPE_UNIVERSE,
            is_floating: find(IFA_RT_PRIORITY) == Some(&FLOATING_METRIC.to_ne_bytes()),
        })
    }
}

fn attribute(all: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(all).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

/// Parses all entries of a dump. It is repeated if it raced with a change.
fn dump<T>(kind: u16, header: &[u8], parse: impl Fn(&[u8]) -> Option<T>) -> io::Result<Vec<T>> {
    loop {
        let mut found = Vec::new();
        let dumped = netlink::request(&netlink::open(libc::NETLINK_ROUTE)?, kind, true, header, |payload| {
            found.extend(parse(payload));
            true
        });
        match dumped {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            dumped => return dumped.map(|_| found),
        }
    }
}

pub fn all() -> io::Result<Vec<Address>> {
    dump(libc::RTM_GETADDR, &[0; ADDRESS_HEADER], Address::parse)
}

/// The interface's MAC address, if it is an Ethernet interface.
pub fn ethernet_address(interface: u32) -> io::Result<Option<[u8; 6]>> {
    let parse = |link: &[u8]| {
        let kind = u16::from_ne_bytes(bytes(link, 2)?);
        let index = u32::from_ne_bytes(bytes(link, 4)?);
        let mac = bytes(attribute(link.get(LINK_HEADER..)?, libc::IFLA_ADDRESS)?, 0)?;
        (index == interface && kind == libc::ARPHRD_ETHER).then_some(mac)
    };
    Ok(dump(libc::RTM_GETLINK, &[0; LINK_HEADER], parse)?.pop())
}

fn message(interface: u32, net: IpNet) -> Vec<u8> {
    let (family, address) = match net.addr() {
        IpAddr::V4(address) => (libc::AF_INET, address.octets().to_vec()),
        IpAddr::V6(address) => (libc::AF_INET6, address.octets().to_vec()),
    };
    let mut payload = [[family as u8, net.prefix_len(), 0, libc::RT_SCOPE_UNIVERSE], interface.to_ne_bytes()].concat();
    push(&mut payload, libc::IFA_LOCAL, &address);
    push(&mut payload, libc::IFA_ADDRESS, &address);
    payload
}

/// Adds a floating address that expires after `seconds`, or sets its lifetime again.
pub fn add_floating(interface: u32, address: IpAddr, seconds: u32) -> io::Result<()> {
    let mut payload = message(interface, address.into());
    // `ifa_cacheinfo`: the preferred lifetime, the valid lifetime, and two timestamps.
    push(&mut payload, libc::IFA_CACHEINFO, &[0, seconds, 0, 0].map(u32::to_ne_bytes).concat());
    push(&mut payload, libc::IFA_FLAGS, &(libc::IFA_F_NODAD | libc::IFA_F_NOPREFIXROUTE).to_ne_bytes());
    push(&mut payload, IFA_RT_PRIORITY, &FLOATING_METRIC.to_ne_bytes());
    netlink::change(libc::RTM_NEWADDR, libc::NLM_F_CREATE | libc::NLM_F_REPLACE, &payload)
}

/// It is not an error if the address or its interface is gone.
pub fn delete(interface: u32, net: IpNet) -> io::Result<()> {
    match netlink::change(libc::RTM_DELADDR, 0, &message(interface, net)) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::ENODEV)) => Ok(()),
        deleted => deleted,
    }
}
