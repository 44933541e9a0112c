//! Deletes and marks entries of the kernel's connection tracking table, over netlink.

use std::{io, net::SocketAddr};

use super::{
    Family, Protocol,
    netlink::{self, attributes, nested, value},
};
use crate::Error;

// Message and attribute types of linux/netfilter/nfnetlink_conntrack.h.
const UPDATE: u16 = 0x0100;
const GET: u16 = 0x0101;
const DELETE: u16 = 0x0102;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const PROTOCOL_INFO: u16 = 4;
const TCP_INFO: u16 = 1;
const TCP_STATE: u16 = 1;
const MARK: u16 = 8;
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
    /// `None` for other protocols.
    pub state: Option<TcpState>,
}

#[derive(Clone, Copy, Debug)]
pub enum TcpState {
    /// The SYN has had no answer.
    Opening,
    /// One side may still wait for the other.
    Open,
    Closed,
}

#[derive(Clone, Copy)]
pub enum Change {
    Delete,
    /// Replaces the connection's mark.
    Mark(u32),
}

/// Deletes the connections of this protocol, or of any, for which `is_stale` returns true. It reads the table once.
pub async fn delete_flows(
    family: Family,
    protocol: Option<Protocol>,
    is_stale: impl Fn(&Flow) -> bool + Send + 'static,
) -> Result<(), Error> {
    change_flows(family, protocol, move |flow| is_stale(flow).then_some(Change::Delete)).await.map(drop)
}

/// Like [`delete_flows`], with a choice of the change. Returns the connections that it has changed.
pub async fn change_flows(
    family: Family,
    protocol: Option<Protocol>,
    decide: impl Fn(&Flow) -> Option<Change> + Send + 'static,
) -> Result<Vec<Flow>, Error> {
    let changed = tokio::task::spawn_blocking(move || change(family, protocol, decide)).await;
    changed.unwrap_or_else(|error| Err(error.into())).map_err(Error::Netlink)
}

fn change(
    family: Family,
    protocol: Option<Protocol>,
    decide: impl Fn(&Flow) -> Option<Change>,
) -> io::Result<Vec<Flow>> {
    let socket = netlink::open(libc::NETLINK_NETFILTER)?;
    let header = [family.number(), 0, 0, 0];
    let mut request = header.to_vec();
    if let Some(protocol) = protocol {
        let number = |transport: &mut Vec<u8>| netlink::push(transport, PROTOCOL, &[protocol as u8]);
        nested(&mut request, ORIGINAL, |tuple| nested(tuple, TRANSPORT, number));
        nested(&mut request, FILTER, |filter| netlink::push(filter, FILTER_ORIGINAL, &BY_PROTOCOL.to_ne_bytes()));
    }
    let mut changes = Vec::new();
    let mut flows = Vec::new();
    netlink::request(&socket, GET, true, &request, |message| {
        let entry = message.get(header.len()..).unwrap_or_default();
        // Kernels before 5.8 ignore the filter.
        let has_protocol = |number| protocol.is_none_or(|protocol| protocol as u8 == number);
        // A deletion without a tuple would flush the whole table.
        if let Some(original) = value(entry, ORIGINAL)
            && let Some((number, source, destination)) = parse_tuple(original, family)
            && let Some((_, responder, _)) = value(entry, REPLY).and_then(|reply| parse_tuple(reply, family))
            && has_protocol(number)
            && let flow = (Flow { source, destination, responder, state: tcp_state(entry) })
            && let Some(change) = decide(&flow)
        {
            let mut request = header.to_vec();
            nested(&mut request, ORIGINAL, |tuple| tuple.extend(original));
            for (kind, value) in attributes(entry).filter(|(kind, _)| matches!(*kind, ID | ZONE)) {
                netlink::push(&mut request, kind, value);
            }
            if let Change::Mark(mark) = change {
                netlink::push(&mut request, MARK, &mark.to_be_bytes());
                changes.push((UPDATE, request));
            } else {
                changes.push((DELETE, request));
            }
            flows.push(flow);
        }
        true
    })?;
    let mut result = Ok(flows);
    for (kind, request) in changes {
        match netlink::change_on(&socket, kind, 0, &request) {
            // A connection that is not found has ended meanwhile.
            Err(error) if error.kind() != io::ErrorKind::NotFound => result = result.and(Err(error)),
            _ => {}
        }
    }
    result
}

/// The numbers are those of linux/netfilter/nf_conntrack_tcp.h.
fn tcp_state(entry: &[u8]) -> Option<TcpState> {
    Some(match value(value(value(entry, PROTOCOL_INFO)?, TCP_INFO)?, TCP_STATE)?.first()? {
        1 => TcpState::Opening,
        2..=5 => TcpState::Open,
        _ => TcpState::Closed,
    })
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
