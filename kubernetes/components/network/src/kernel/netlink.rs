//! Netlink requests, dumps and notifications. Links and routes are written by `ip`; nftables, tracked connections,
//! floating addresses and WireGuard by these.

use std::{
    io::{self, ErrorKind, Read},
    net::IpAddr,
    time::Duration,
};

use rustix::net::netlink::SocketAddrNetlink;
use socket2::{Domain, Socket, Type};

use super::addresses::Address;
use crate::Error;

const HEADER: usize = 16;
/// The kernel sends at most 32 KiB at once.
const BUFFER: usize = 32 * 1024;
const TIMEOUT: Duration = Duration::from_secs(5);

pub fn open(protocol: i32) -> io::Result<Socket> {
    let socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::DGRAM, Some(protocol.into()))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

/// Sends a request and passes each response to `take`, until that returns false. Returns whether the response was read
/// to its end. If not, the socket cannot be used again. A dump that raced with a change fails as `Interrupted`.
pub fn request(
    socket: &Socket,
    kind: u16,
    dump: bool,
    payload: &[u8],
    take: impl FnMut(&[u8]) -> bool,
) -> io::Result<bool> {
    exchange(socket, kind, if dump { libc::NLM_F_DUMP } else { 0 }, payload, take)
}

/// Sends a change of links, addresses or routes, and waits for its acknowledgement.
pub fn change(kind: u16, flags: i32, payload: &[u8]) -> io::Result<()> {
    change_on(&open(libc::NETLINK_ROUTE)?, kind, flags, payload)
}

/// Sends a change on a socket of any protocol, and waits for its acknowledgement.
pub fn change_on(socket: &Socket, kind: u16, flags: i32, payload: &[u8]) -> io::Result<()> {
    exchange(socket, kind, flags | libc::NLM_F_ACK, payload, |_| true).map(drop)
}

fn exchange(
    mut socket: &Socket,
    kind: u16,
    flags: i32,
    payload: &[u8],
    mut take: impl FnMut(&[u8]) -> bool,
) -> io::Result<bool> {
    let dump = flags == libc::NLM_F_DUMP;
    let mut request = Vec::new();
    push_message(&mut request, kind, flags, payload);
    socket.send(&request)?;
    let mut buffer = vec![0; if dump { BUFFER } else { 512 }];
    loop {
        let length = socket.read(&mut buffer)?;
        for message in messages(&buffer[..length]) {
            if i32::from(message.flags) & libc::NLM_F_DUMP_INTR != 0 {
                return Err(ErrorKind::Interrupted.into());
            }
            if matches!(i32::from(message.kind), libc::NLMSG_DONE | libc::NLMSG_ERROR) {
                return match bytes(message.payload, 0).map_or(0, i32::from_ne_bytes) {
                    0.. => Ok(true),
                    code => Err(io::Error::from_raw_os_error(-code)),
                };
            }
            let more = take(message.payload);
            if !dump || !more {
                return Ok(!dump);
            }
        }
    }
}

/// Appends a request, whose payload must be padded to four bytes if another request follows.
pub fn push_message(messages: &mut Vec<u8>, kind: u16, flags: i32, payload: &[u8]) {
    messages.extend(((HEADER + payload.len()) as u32).to_ne_bytes());
    messages.extend(kind.to_ne_bytes());
    messages.extend(((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes());
    messages.extend([0; 8]);
    messages.extend(payload);
}

/// The error that the start of an `NLMSG_ERROR` message reports.
pub fn error_of(message: &[u8]) -> io::Error {
    io::Error::from_raw_os_error(-bytes(message, HEADER).map_or(-libc::EPROTO, i32::from_ne_bytes))
}

struct Message<'a> {
    kind: u16,
    flags: u16,
    payload: &'a [u8],
}

fn messages(mut rest: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(bytes(rest, 0)?) as usize;
        let kind = u16::from_ne_bytes(bytes(rest, 4)?);
        let flags = u16::from_ne_bytes(bytes(rest, 6)?);
        let payload = rest.get(HEADER..length)?;
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(Message { kind, flags, payload })
    })
}

/// The type and value of each attribute.
pub fn attributes(mut rest: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(bytes(rest, 0)?));
        let kind = u16::from_ne_bytes(bytes(rest, 2)?) & libc::NLA_TYPE_MASK as u16;
        let value = rest.get(4..length)?;
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

/// The value of the first attribute of this type.
pub fn value(body: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(body).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

/// The text of the first attribute of this type. It is empty if there is none.
pub fn text(body: &[u8], wanted: u16) -> String {
    String::from_utf8_lossy(value(body, wanted).unwrap_or_default()).trim_end_matches('\0').to_owned()
}

/// Appends an attribute whose value `fill` appends.
pub fn attribute(payload: &mut Vec<u8>, kind: u16, fill: impl FnOnce(&mut Vec<u8>)) {
    let start = payload.len();
    push(payload, kind, &[]);
    fill(payload);
    let length = (payload.len() - start) as u16;
    payload[start..start + 2].copy_from_slice(&length.to_ne_bytes());
    payload.resize(payload.len().next_multiple_of(4), 0);
}

/// Appends an attribute that consists of the attributes that `fill` appends.
pub fn nested(payload: &mut Vec<u8>, kind: u16, fill: impl FnOnce(&mut Vec<u8>)) {
    attribute(payload, kind | libc::NLA_F_NESTED as u16, fill);
}

/// Parses an IPv4 or IPv6 address.
pub fn address(value: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(value).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from)).ok()
}

pub fn push_string(payload: &mut Vec<u8>, kind: u16, text: &str) {
    push(payload, kind, &[text.as_bytes(), &[0]].concat());
}

pub fn push(payload: &mut Vec<u8>, kind: u16, value: &[u8]) {
    payload.extend((value.len() as u16 + 4).to_ne_bytes());
    payload.extend(kind.to_ne_bytes());
    payload.extend(value);
    payload.resize(payload.len().next_multiple_of(4), 0);
}

pub fn bytes<const N: usize>(data: &[u8], at: usize) -> Option<[u8; N]> {
    data.get(at..at + N)?.try_into().ok()
}

/// Notifications about links, addresses, routes and neighbours.
pub struct RouteEvents(Socket);

impl RouteEvents {
    pub fn subscribe() -> Result<Self, Error> {
        let groups = libc::RTMGRP_LINK
            | libc::RTMGRP_NEIGH
            | libc::RTMGRP_IPV4_IFADDR
            | libc::RTMGRP_IPV6_IFADDR
            | libc::RTMGRP_IPV4_ROUTE
            | libc::RTMGRP_IPV6_ROUTE;
        let subscribed = open(libc::NETLINK_ROUTE).and_then(|socket| {
            socket.set_nonblocking(true)?;
            rustix::net::bind(&socket, &SocketAddrNetlink::new(0, groups as u32))?;
            Ok(Self(socket))
        });
        subscribed.map_err(Error::Netlink)
    }

    /// Whether anything changed since the last call. ARP changes neighbours all the time, so they count only on the
    /// interfaces with these indexes. The renewal of a floating address does not count.
    pub fn any(&self, neighbours_of: &[u32]) -> bool {
        let mut buffer = [0; 8192];
        let mut changed = false;
        loop {
            match (&self.0).read(&mut buffer) {
                Ok(length) => {
                    changed |= messages(&buffer[..length]).any(|message| match message.kind {
                        libc::RTM_NEWNEIGH | libc::RTM_DELNEIGH | libc::RTM_GETNEIGH => {
                            neighbours_of.contains(&bytes(message.payload, 4).map_or(0, u32::from_ne_bytes))
                        }
                        libc::RTM_NEWADDR => {
                            !Address::parse(message.payload).is_some_and(|address| address.is_floating)
                        }
                        _ => true,
                    });
                }
                // The socket overflowed, and notifications were lost.
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => changed = true,
                Err(_) => return changed,
            }
        }
    }
}
