//! Sends pings and connection attempts to other machines, and collects their signs of life.

use std::{
    io::{self, ErrorKind},
    net::{IpAddr, SocketAddr, UdpSocket},
    time::Duration,
};

use etherparse::{IcmpEchoHeader, Icmpv4Header, Icmpv4Type, Icmpv6Header, Icmpv6Type};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::{net::TcpStream, task::JoinSet, time::timeout};

use super::detector::{Probe, Sign};
use crate::kernel::{Family, socket::force_buffer_sizes};

/// The data of a ping, which tells it from those of other programs. The second says that the sender is current.
const DATA: [&[u8]; 2] = [b"rudder starting", b"rudder"];
const ECHO: IcmpEchoHeader = IcmpEchoHeader { id: 0x7275, seq: 0 };
/// The nodes' firewalls admit each other at the kubelet's port.
const PORT: u16 = 10250;
/// It allows for one lost SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of packets that one call reads, so that a flood cannot hold it up.
const MAX_READ: usize = 4096;

pub struct Probes {
    /// A raw ICMP socket. This type has the methods for datagrams.
    socket: UdpSocket,
    family: Family,
    /// Each gives the address that has answered.
    connections: JoinSet<Option<IpAddr>>,
}

impl Probes {
    /// The pings come from `own`, by which the other nodes know this one.
    pub fn open(own: IpAddr) -> io::Result<Self> {
        let own = SocketAddr::new(own, 0);
        let protocol = if own.is_ipv4() { Protocol::ICMPV4 } else { Protocol::ICMPV6 };
        let socket = Socket::new(Domain::for_address(own), Type::RAW, Some(protocol))?;
        socket.bind(&own.into())?;
        socket.set_nonblocking(true)?;
        // Pings to a dead neighbour wait for ARP at the socket's expense, and must leave room for the others.
        force_buffer_sizes(&socket, 4 << 20);
        Ok(Self { socket: socket.into(), family: Family::of(own.ip()), connections: JoinSet::new() })
    }

    pub fn send(&mut self, Probe { address, connects, gateway }: Probe, is_current: bool) {
        // A ping that cannot be sent, as without a route, is one that gets no reply.
        let _ = self.socket.send_to(&ping(self.family, DATA[usize::from(is_current)]), (address, 0));
        // A firewall that admits only the tunnel between two nodes lets the second through.
        for target in [Some(address), gateway].into_iter().flatten().filter(|_| connects) {
            self.connections.spawn(async move {
                let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect((target, PORT))).await.ok()?;
                connected.err().is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused).then_some(address)
            });
        }
    }

    /// What has arrived since the last call.
    pub fn signs(&mut self) -> Vec<(IpAddr, Sign)> {
        let connected = std::iter::from_fn(|| self.connections.try_join_next()).flatten().flatten();
        let mut signs = Vec::from_iter(connected.map(|address| (address, Sign::Connection)));
        let mut buffer = [0; 128];
        for _ in 0..MAX_READ {
            let Ok((length, source)) = self.socket.recv_from(&mut buffer) else { break };
            signs.extend(parse(self.family, &buffer[..length]).map(|sign| (source.ip(), sign)));
        }
        signs
    }
}

fn ping(family: Family, data: &[u8]) -> Vec<u8> {
    let header = match family {
        Family::V4 => Icmpv4Header::with_checksum(Icmpv4Type::EchoRequest(ECHO), data).to_bytes().to_vec(),
        // The kernel fills in the checksum.
        Family::V6 => Icmpv6Header::new(Icmpv6Type::EchoRequest(ECHO)).to_bytes().to_vec(),
    };
    [&header, data].concat()
}

/// A raw socket gets IPv4's header, but not IPv6's.
fn parse(family: Family, packet: &[u8]) -> Option<Sign> {
    let (is_reply, data) = match family {
        Family::V4 => match Icmpv4Header::from_slice(etherparse::Ipv4Header::from_slice(packet).ok()?.1).ok()? {
            (Icmpv4Header { icmp_type: Icmpv4Type::EchoReply(_), .. }, data) => (true, data),
            (Icmpv4Header { icmp_type: Icmpv4Type::EchoRequest(_), .. }, data) => (false, data),
            _ => return None,
        },
        Family::V6 => match Icmpv6Header::from_slice(packet).ok()? {
            (Icmpv6Header { icmp_type: Icmpv6Type::EchoReply(_), .. }, data) => (true, data),
            (Icmpv6Header { icmp_type: Icmpv6Type::EchoRequest(_), .. }, data) => (false, data),
            _ => return None,
        },
    };
    let is_current = DATA.iter().position(|known| *known == data)? == 1;
    Some(if is_reply { Sign::Reply } else { Sign::Ping { is_current } })
}
