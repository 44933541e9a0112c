//! An IP address that moves between the machines of one link, such as a virtual IP. The caller decides who holds it.
//!
//! The kernel gets the address with a lifetime of seconds, so a holder that is killed or frozen loses it by itself. It
//! is a deprecated host address without a route, which the kernel does not choose as a source.

mod contender;
pub(crate) mod election;
mod neighbours;

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6, UdpSocket},
    os::fd::AsRawFd,
    time::Duration,
};

use ipnet::IpNet;
use socket2::{Domain, Protocol, Socket, Type};

pub use self::contender::Contender;
pub(crate) use self::neighbours::Neighbours;
use crate::{
    Error,
    kernel::{
        Family,
        addresses::{self, Address},
        exec, links,
    },
};

/// How long an address stays without a renewal, if its machine can serve without `rudder`: longer than a restart takes,
/// and shorter than a silent node stays Ready.
pub const LIFETIME: Duration = Duration::from_secs(30);
/// How long another machine has to answer ARP or neighbour discovery.
const PROBE_TIME: Duration = Duration::from_secs(1);
const DISCARD_PORT: u16 = 9;
/// The header of an ARP request for IPv4 on Ethernet.
const ARP_REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
const BROADCAST: Mac = [0xff; 6];

pub(crate) type Mac = [u8; 6];
/// An interface's index, an IP family and the interface's MAC address.
pub(crate) type LinkId = (u32, Family, Mac);

#[derive(Clone, Debug)]
pub struct FloatingAddress {
    address: IpAddr,
    interface: u32,
    mac: Mac,
}

impl FloatingAddress {
    /// Finds the interface whose subnet has the address. Fails if the address cannot float there.
    pub fn new(address: IpAddr) -> Result<Self, Error> {
        let refuse = |reason: &str| Error::Option(format!("{address} {reason}"));
        let mut fixed = addresses::all().map_err(Error::Netlink)?;
        fixed.retain(|own| !own.is_floating);
        if fixed.iter().any(|own| own.net.addr() == address) {
            return Err(refuse("is this machine's own address"));
        }
        let on_link = fixed.iter().filter(|own| own.is_global && own.net.contains(&address));
        let own = on_link.max_by_key(|own| own.net.prefix_len());
        let own = own.ok_or_else(|| refuse("is in no subnet of this machine"))?;
        if address == own.net.network() || address.is_ipv4() && address == own.net.broadcast() {
            return Err(refuse(&format!("is not a host address of {}", own.net.trunc())));
        }
        let mac = addresses::ethernet_address(own.interface).map_err(Error::Netlink)?;
        let mac = mac.ok_or_else(|| refuse("is on an interface that is not Ethernet, where it cannot be announced"))?;
        Ok(Self { address, interface: own.interface, mac })
    }

    pub(crate) fn link(&self) -> LinkId {
        (self.interface, Family::of(self.address), self.mac)
    }

    /// Whether another machine has the address now, apart from those whose own addresses are `known`.
    pub async fn is_in_use(&self, known: &[IpAddr]) -> Result<bool, Error> {
        exec::run("ip", &["neighbour", "flush", "to", &self.address.to_string()], "").await?;
        // Any packet makes the kernel resolve an address. If none can be sent, the table stays empty.
        for address in known.iter().chain([&self.address]) {
            let any: IpAddr =
                if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
            let _ = UdpSocket::bind((any, 0)).and_then(|socket| socket.send_to(&[], (*address, DISCARD_PORT)));
        }
        // A free address never answers, so there is no event to wait for.
        tokio::time::sleep(PROBE_TIME).await;
        let neighbours = links::listing("ip", &["neighbour", "show"]).await?;
        let macs = |addresses: &[IpAddr]| {
            let is_listed = |text: &str| text.parse().is_ok_and(|address| addresses.contains(&address));
            let entries = neighbours.iter().filter(|entry| entry["dst"].as_str().is_some_and(is_listed));
            Vec::from_iter(entries.filter_map(|entry| entry.get("lladdr")))
        };
        let known = macs(known);
        Ok(macs(&[self.address]).iter().any(|mac| !known.contains(mac)))
    }

    /// Adds the address or extends its lifetime, so that it is gone after `limit` at the latest.
    pub fn hold(&self, limit: Duration) -> Result<(), Error> {
        // Lifetimes are whole seconds, and the kernel's timer may be late.
        const KERNEL_DELAY: Duration = Duration::from_millis(1250);
        match u32::try_from(limit.saturating_sub(KERNEL_DELAY).as_secs()) {
            Ok(seconds @ 1..) => addresses::add_floating(self.interface, self.address, seconds).map_err(Error::Netlink),
            _ => Ok(()),
        }
    }

    pub fn release(&self) -> Result<(), Error> {
        addresses::delete(self.interface, IpNet::from(self.address)).map_err(Error::Netlink)
    }

    /// Tells the link that this machine has the address: by gratuitous ARP, or an unsolicited neighbour advertisement.
    pub fn announce(&self) -> Result<(), Error> {
        let sent = match self.address {
            IpAddr::V4(address) => self.send_announcement(address),
            IpAddr::V6(address) => self.send_advertisement(address),
        };
        sent.map_err(|error| Error::Option(format!("cannot announce {}: {error}", self.address)))
    }

    /// An ARP announcement (RFC 5227, 2.3).
    fn send_announcement(&self, address: Ipv4Addr) -> io::Result<()> {
        let address = address.octets();
        let packet = [&ARP_REQUEST[..], &self.mac, &address, &[0; 6], &address].concat();
        send_arp(&Socket::new(Domain::PACKET, Type::DGRAM, None)?, self.interface, BROADCAST, &packet)
    }

    /// An unsolicited neighbour advertisement (RFC 4861, 7.2.6). The kernel fills in the checksum.
    fn send_advertisement(&self, address: Ipv6Addr) -> io::Result<()> {
        const ADVERTISEMENT_WITH_OVERRIDE: [u8; 8] = [136, 0, 0, 0, 0x20, 0, 0, 0];
        const TARGET_LINK_ADDRESS: [u8; 2] = [2, 1];
        const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
        let packet = [&ADVERTISEMENT_WITH_OVERRIDE[..], &address.octets(), &TARGET_LINK_ADDRESS, &self.mac].concat();
        let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
        // Receivers drop neighbour discovery with any other hop limit.
        socket.set_multicast_hops_v6(255)?;
        socket.set_multicast_loop_v6(false)?;
        socket.send_to(&packet, &SocketAddrV6::new(ALL_NODES, 0, 0, self.interface).into()).map(drop)
    }
}

fn arp_address(interface: u32, [a, b, c, d, e, f]: Mac) -> libc::sockaddr_ll {
    libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (libc::ETH_P_ARP as u16).to_be(),
        sll_ifindex: interface as i32,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [a, b, c, d, e, f, 0, 0],
    }
}

fn send_arp(socket: &Socket, interface: u32, to: Mac, packet: &[u8]) -> io::Result<()> {
    let to = arp_address(interface, to);
    let data = packet.as_ptr().cast();
    let length = size_of_val(&to) as libc::socklen_t;
    // SAFETY: the socket is open, and the pointers and lengths describe `packet` and `to`.
    match unsafe { libc::sendto(socket.as_raw_fd(), data, packet.len(), 0, (&raw const to).cast(), length) } {
        0.. => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Tells the link that this machine has one of its own addresses. A link that is not Ethernet needs no announcement.
pub fn announce_own(address: IpAddr) -> Result<(), Error> {
    let all = addresses::all().map_err(Error::Netlink)?;
    let Some(own) = all.iter().find(|own| own.net.addr() == address) else { return Ok(()) };
    let mac = addresses::ethernet_address(own.interface).map_err(Error::Netlink)?;
    mac.map_or(Ok(()), |mac| FloatingAddress { address, interface: own.interface, mac }.announce())
}

/// The floating addresses that this machine holds now. They must not be taken for its own.
pub fn held() -> Vec<IpAddr> {
    let all = addresses::all().unwrap_or_default();
    all.iter().filter(|address| address.is_floating).map(|address| address.net.addr()).collect()
}

pub(crate) fn remove() -> Result<(), Error> {
    let delete = |held: &Address| addresses::delete(held.interface, held.net);
    let removed =
        addresses::all().and_then(|all| all.iter().filter(|address| address.is_floating).try_for_each(delete));
    removed.map_err(Error::Netlink)
}
