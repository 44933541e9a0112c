//! Makes a TCP client that only waits send a packet, so that it can be reset. CTDB calls that a tickle.
//!
//! The client gets a stray SYN-ACK from the address that it has connected to, to which it must respond (RFC 5961,
//! section 4). Conntrack makes no entry for such a packet.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use etherparse::PacketBuilder;
use socket2::{Domain, Socket, Type};

use super::{
    Family,
    conntrack::{Flow, TcpState},
};
use crate::Error;

/// Tickles the clients of those connections that are open.
pub fn tickle(family: Family, flows: &[Flow]) -> Result<(), Error> {
    let open = flows.iter().filter(|flow| matches!(flow.state, Some(TcpState::Open)));
    send(family, open).map_err(|error| Error::Option(format!("cannot wake the clients: {error}")))
}

fn send<'a>(family: Family, flows: impl Iterator<Item = &'a Flow>) -> io::Result<()> {
    const TTL: u8 = 64;
    let domain = if family == Family::V4 { Domain::IPV4 } else { Domain::IPV6 };
    let socket = Socket::new(domain, Type::RAW, Some(libc::IPPROTO_RAW.into()))?;
    for Flow { source: client, destination: server, .. } in flows {
        let ip = match (server.ip(), client.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => PacketBuilder::ipv4(from.octets(), to.octets(), TTL),
            (IpAddr::V6(from), IpAddr::V6(to)) => PacketBuilder::ipv6(from.octets(), to.octets(), TTL),
            _ => continue,
        };
        let mut packet = Vec::new();
        ip.tcp(server.port(), client.port(), 0, 0).syn().ack(0).write(&mut packet, &[]).map_err(io::Error::other)?;
        // The client may be gone or out of reach too.
        let _ = socket.send_to_with_flags(&packet, &SocketAddr::new(client.ip(), 0).into(), libc::MSG_DONTWAIT);
    }
    Ok(())
}
