//! Asks a link which machine has an address, and hears the answers and announcements: ARP, or neighbour discovery.

use std::{
    io::{self, Read as _},
    net::{IpAddr, Ipv6Addr, SocketAddrV6},
    num::NonZeroU32,
    os::fd::AsRawFd,
};

use socket2::{Domain, Protocol, Socket, Type};

use super::{ARP_REQUEST, BROADCAST, FloatingAddress, Mac, arp_address, send_arp};
use crate::kernel::{
    Family,
    socket::{force_buffer_sizes, set_option},
};

const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const SOURCE_LINK_ADDRESS: u8 = 1;
const TARGET_LINK_ADDRESS: u8 = 2;
/// The socket option that selects ICMPv6 types, which `libc` lacks.
const ICMP6_FILTER: libc::c_int = 1;
/// The answers for all addresses come in one burst, and one that is dropped counts against its sender.
const RECEIVE_BUFFER: libc::c_int = 2 << 20;
/// The number of packets that one call reads, so that a flood cannot hold it up.
const MAX_READ: usize = 8192;

/// One IP family on one interface.
pub struct Neighbours {
    socket: Socket,
    family: Family,
    interface: u32,
    mac: Mac,
}

impl Neighbours {
    /// Listens on the link of this address.
    pub fn of(floating: &FloatingAddress) -> io::Result<Self> {
        let &FloatingAddress { address, interface, mac } = floating;
        let family = Family::of(address);
        let socket = if family == Family::V4 { arp_socket(interface)? } else { discovery_socket(interface)? };
        socket.set_nonblocking(true)?;
        force_buffer_sizes(&socket, RECEIVE_BUFFER);
        Ok(Self { socket, family, interface, mac })
    }

    /// Asks who has the address. An ARP request goes only to `holder`, if one is given. Neighbour discovery has a
    /// multicast group for each address, and so disturbs no other machine either.
    pub fn ask(&self, address: IpAddr, holder: Option<Mac>) -> io::Result<()> {
        match address {
            // This is an ARP probe (RFC 5227, 2.1.1). Without a sender address it changes no cache.
            IpAddr::V4(address) => {
                let packet = [&ARP_REQUEST[..], &self.mac, &[0; 10], &address.octets()].concat();
                send_arp(&self.socket, self.interface, holder.unwrap_or(BROADCAST), &packet)
            }
            IpAddr::V6(address) => {
                let header = [SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
                let packet = [&header[..], &address.octets(), &[SOURCE_LINK_ADDRESS, 1], &self.mac].concat();
                let groups = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
                let group = Ipv6Addr::from_bits(groups.to_bits() | address.to_bits() & 0xff_ffff);
                self.socket.send_to(&packet, &SocketAddrV6::new(group, 0, 0, self.interface).into()).map(drop)
            }
        }
    }

    /// The addresses that other machines have claimed since the last call.
    pub fn claims(&self) -> impl Iterator<Item = (IpAddr, Mac)> {
        let parse = if self.family == Family::V4 { arp_claim } else { advertised_claim };
        let mut buffer = [0; 256];
        let packets = std::iter::from_fn(move || (&self.socket).read(&mut buffer).ok().map(|n| parse(&buffer[..n])));
        packets.take(MAX_READ).flatten().filter(|(_, mac)| *mac != self.mac)
    }
}

fn arp_socket(interface: u32) -> io::Result<Socket> {
    // Without a protocol the socket receives nothing before it is bound, so nothing from a pod's interface.
    let socket = Socket::new(Domain::PACKET, Type::DGRAM, None)?;
    let own = arp_address(interface, BROADCAST);
    // SAFETY: the socket is open, and the pointer and length describe `own`.
    match unsafe { libc::bind(socket.as_raw_fd(), (&raw const own).cast(), size_of_val(&own) as libc::socklen_t) } {
        0 => Ok(socket),
        _ => Err(io::Error::last_os_error()),
    }
}

fn discovery_socket(interface: u32) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
    socket.bind_device_by_index_v6(NonZeroU32::new(interface))?;
    // Receivers drop neighbour discovery with any other hop limit.
    socket.set_multicast_hops_v6(255)?;
    socket.set_multicast_loop_v6(false)?;
    // A bit that is set blocks its type.
    let mut blocked = [u32::MAX; 8];
    blocked[usize::from(ADVERTISEMENT / 32)] &= !(1 << (ADVERTISEMENT % 32));
    set_option(&socket, libc::IPPROTO_ICMPV6, ICMP6_FILTER, &blocked)?;
    // With this minimum, the kernel drops what a router has forwarded.
    set_option(&socket, libc::IPPROTO_IPV6, libc::IPV6_MINHOPCOUNT, &255)?;
    Ok(socket)
}

/// The sender of a request or a reply.
fn arp_claim(packet: &[u8]) -> Option<(IpAddr, Mac)> {
    let (_operation, sender) = packet.strip_prefix(&ARP_REQUEST[..6])?.split_at_checked(2)?;
    let (mac, rest) = sender.split_first_chunk()?;
    Some((IpAddr::from(*rest.first_chunk::<4>()?), *mac))
}

fn advertised_claim(packet: &[u8]) -> Option<(IpAddr, Mac)> {
    let (target, options) = packet.strip_prefix(&[ADVERTISEMENT, 0])?.get(6..)?.split_first_chunk::<16>()?;
    Some((IpAddr::from(*target), *options.strip_prefix(&[TARGET_LINK_ADDRESS, 1])?.first_chunk()?))
}
