//! Deletes entries of the kernel's connection tracking table, over netlink.

use std::{io, net::SocketAddr};

use super::{
    Family, Protocol,
    netlink::{self, attributes, nested, value},
};
use crate::Error;

// Message and attribute types of linux/netfilter/nfnetlink_conntrack.h.
const GET: u16 = 0x0101;
const DELETE: u16 = 0x0102;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const ID: u16 = 12;
const ZONE: u16 = 18;
const FILTER: u16 = 25;
const FILTER_ORIGINAL: u16 = 1;
const BY_PROTOCOL: u32 = 1 << 3;
const ADDRESSES: u16 = 1;
const TRANSPORT: u16 = 2;
const PROTOCOL: u16 = 1;
const SOURCE_PORT: u16 = 2;
const DESTINATION_PORT: u16 = 3;

/// A tracked connection. Its ports are 0 if its protocol has none.
pub struct Flow {
    pub source: SocketAddr,
    /// The destination before DNAT.
    pub destination: SocketAddr,
    /// The destination after DNAT.
    pub responder: SocketAddr,
}

/// Deletes the connections of this protocol, or of any, for which `is_stale` returns true. It reads the table once.
pub async fn delete_flows(
    family: Family,
    protocol: Option<Protocol>,
    is_stale: impl Fn(&Flow) -> bool + Send + 'static,
) -> Result<(), Error> {
    let deleted = tokio::task::spawn_blocking(move || delete(family, protocol, is_stale)).await;
    deleted.unwrap_or_else(|error| Err(error.into())).map_err(Error::Netlink)
}

fn delete(family: Family, protocol: Option<Protocol>, is_stale: impl Fn(&Flow) -> bool) -> io::Result<()> {
    let socket = netlink::open(libc::NETLINK_NETFILTER)?;
    let header = [family.number(), 0, 0, 0];
    let mut request = header.to_vec();
    if let Some(protocol) = protocol {
        let number = |transport: &mut Vec<u8>| netlink::push(transport, PROTOCOL, &[protocol as u8]);
        nested(&mut request, ORIGINAL, |tuple| nested(tuple, TRANSPORT, number));
        nested(&mut request, FILTER, |filter| netlink::push(filter, FILTER_ORIGINAL, &BY_PROTOCOL.to_ne_bytes()));
    }
    let mut deletions = Vec::new();
    netlink::request(&socket, GET, true, &request, |message| {
        let entry = message.get(header.len()..).unwrap_or_default();
        // Kernels before 5.8 ignore the filter.
        let has_protocol = |number| protocol.is_none_or(|protocol| protocol as u8 == number);
        // A deletion without a tuple would flush the whole table.
        if let Some(original) = value(entry, ORIGINAL)
            && let Some((number, source, destination)) = parse_tuple(original, family)
            && let Some((_, responder, _)) = value(entry, REPLY).and_then(|reply| parse_tuple(reply, family))
            && has_protocol(number)
            && is_stale(&Flow { source, destination, responder })
        {
            let mut deletion = header.to_vec();
            nested(&mut deletion, ORIGINAL, |tuple| tuple.extend(original));
            for (kind, value) in attributes(entry).filter(|(kind, _)| matches!(*kind, ID | ZONE)) {
                netlink::push(&mut deletion, kind, value);
            }
            deletions.push(deletion);
        }
        true
    })?;
    let mut result = Ok(());
    for deletion in deletions {
        match netlink::change_on(&socket, DELETE, 0, &deletion) {
            // The connection has ended meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            deleted => result = result.and(deleted),
        }
    }
    result
}

/// Returns the protocol number, the source and the destination.
fn parse_tuple(tuple: &[u8], family: Family) -> Option<(u8, SocketAddr, SocketAddr)> {
    let addresses = value(tuple, ADDRESSES)?;
    let transport = value(tuple, TRANSPORT)?;
    let end = |address, port| {
        let port = value(transport, port).and_then(|port| netlink::bytes(port, 0)).map_or(0, u16::from_be_bytes);
        Some(SocketAddr::new(netlink::address(value(addresses, address)?)?, port))
    };
    let (source, destination) = if family == Family::V4 { (1, 2) } else { (3, 4) };
    Some((*value(transport, PROTOCOL)?.first()?, end(source, SOURCE_PORT)?, end(destination, DESTINATION_PORT)?))
}
