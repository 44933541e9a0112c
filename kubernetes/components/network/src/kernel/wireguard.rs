//! Reads and configures a WireGuard device through generic netlink, so that no key passes through another program.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
};

use ipnet::IpNet;
use socket2::Socket;

use super::netlink::{self, attributes, bytes, push, push_string};

pub type Key = [u8; 32];

// The numbers of `linux/wireguard.h`.
const GET_DEVICE: u8 = 0;
const SET_DEVICE: u8 = 1;
const DEVICE_NAME: u16 = 2;
const DEVICE_PRIVATE_KEY: u16 = 3;
const DEVICE_PUBLIC_KEY: u16 = 4;
const DEVICE_PORT: u16 = 6;
const DEVICE_PEERS: u16 = 8;
const PEER_PUBLIC_KEY: u16 = 1;
const PEER_FLAGS: u16 = 3;
const PEER_ENDPOINT: u16 = 4;
const PEER_RANGES: u16 = 9;
const REMOVE_PEER: u32 = 1;
const REPLACE_RANGES: u32 = 2;
const RANGE_FAMILY: u16 = 1;
const RANGE_ADDRESS: u16 = 2;
const RANGE_LENGTH: u16 = 3;

const NESTED: u16 = libc::NLA_F_NESTED as u16;
/// The size of `genlmsghdr`.
const HEADER: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    pub endpoint: Option<SocketAddr>,
    /// Packets to these ranges go to the peer, and it may send only from them.
    pub ranges: BTreeSet<IpNet>,
}

/// It is not `Debug`, because it has the private key.
#[derive(Default)]
pub struct State {
    pub private_key: Key,
    pub public_key: Key,
    pub port: u16,
    pub peers: BTreeMap<Key, Peer>,
}

pub struct WireGuard {
    socket: Socket,
    family: u16,
}

impl WireGuard {
    /// The kernel loads its module if needed. The error is `NotFound` if it has none.
    pub fn connect() -> io::Result<Self> {
        let socket = netlink::open(libc::NETLINK_GENERIC)?;
        let mut request = header(libc::CTRL_CMD_GETFAMILY as u8);
        push_string(&mut request, libc::CTRL_ATTR_FAMILY_NAME as u16, "wireguard");
        let mut family = None;
        netlink::request(&socket, libc::GENL_ID_CTRL as u16, false, &request, |response| {
            let id = find(response.get(HEADER..).unwrap_or_default(), libc::CTRL_ATTR_FAMILY_ID as u16);
            family = id.and_then(|id| bytes(id, 0)).map(u16::from_ne_bytes);
            false
        })?;
        Ok(Self { socket, family: family.ok_or(io::ErrorKind::InvalidData)? })
    }

    pub fn read(&self, device: &str) -> io::Result<State> {
        let mut state = State::default();
        netlink::request(&self.socket, self.family, true, &message(GET_DEVICE, device), |response| {
            for (kind, value) in attributes(response.get(HEADER..).unwrap_or_default()) {
                match kind {
                    DEVICE_PRIVATE_KEY => state.private_key = bytes(value, 0).unwrap_or_default(),
                    DEVICE_PUBLIC_KEY => state.public_key = bytes(value, 0).unwrap_or_default(),
                    DEVICE_PORT => state.port = bytes(value, 0).map_or(0, u16::from_ne_bytes),
                    DEVICE_PEERS => attributes(value).for_each(|(_, peer)| read_peer(peer, &mut state.peers)),
                    _ => {}
                }
            }
            true
        })?;
        Ok(state)
    }

    pub(crate) fn set_identity(&self, device: &str, private_key: &Key, port: u16) -> io::Result<()> {
        let mut request = message(SET_DEVICE, device);
        push(&mut request, DEVICE_PRIVATE_KEY, private_key);
        push(&mut request, DEVICE_PORT, &port.to_ne_bytes());
        netlink::change_on(&self.socket, self.family, 0, &request)
    }

    /// Adds or changes a peer, which keeps its session. `None` removes it.
    pub(crate) fn set_peer(&self, device: &str, key: &Key, peer: Option<&Peer>) -> io::Result<()> {
        let mut fields = Vec::new();
        push(&mut fields, PEER_PUBLIC_KEY, key);
        push(&mut fields, PEER_FLAGS, &if peer.is_some() { REPLACE_RANGES } else { REMOVE_PEER }.to_ne_bytes());
        if let Some(Peer { endpoint, ranges }) = peer {
            endpoint.iter().for_each(|endpoint| push(&mut fields, PEER_ENDPOINT, &encode_endpoint(*endpoint)));
            push(&mut fields, PEER_RANGES | NESTED, &list(ranges.iter().map(encode_range)));
        }
        let mut request = message(SET_DEVICE, device);
        push(&mut request, DEVICE_PEERS | NESTED, &list([fields]));
        netlink::change_on(&self.socket, self.family, 0, &request)
    }
}

fn header(command: u8) -> Vec<u8> {
    vec![command, 1, 0, 0]
}

fn message(command: u8, device: &str) -> Vec<u8> {
    let mut message = header(command);
    push_string(&mut message, DEVICE_NAME, device);
    message
}

fn list(items: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    let mut list = Vec::new();
    items.into_iter().for_each(|item| push(&mut list, NESTED, &item));
    list
}

fn find(all: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(all).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

/// A peer may continue in the next message of a dump.
fn read_peer(fields: &[u8], peers: &mut BTreeMap<Key, Peer>) {
    let Some(key) = find(fields, PEER_PUBLIC_KEY).and_then(|key| bytes(key, 0)) else { return };
    let peer = peers.entry(key).or_default();
    peer.endpoint = peer.endpoint.or_else(|| decode_endpoint(find(fields, PEER_ENDPOINT)?));
    let ranges = attributes(find(fields, PEER_RANGES).unwrap_or_default());
    peer.ranges.extend(ranges.filter_map(|(_, range)| decode_range(range)));
}

/// Returns a `sockaddr_in` or a `sockaddr_in6`.
fn encode_endpoint(endpoint: SocketAddr) -> Vec<u8> {
    let (family, rest) = match endpoint.ip() {
        IpAddr::V4(address) => (libc::AF_INET, [&address.octets()[..], &[0; 8]].concat()),
        IpAddr::V6(address) => (libc::AF_INET6, [&[0; 4][..], &address.octets(), &[0; 4]].concat()),
    };
    [&(family as u16).to_ne_bytes()[..], &endpoint.port().to_be_bytes(), &rest].concat()
}

fn decode_endpoint(value: &[u8]) -> Option<SocketAddr> {
    let address = bytes::<16>(value, 8).map(IpAddr::from).or_else(|| bytes::<4>(value, 4).map(IpAddr::from))?;
    Some(SocketAddr::new(address, u16::from_be_bytes(bytes(value, 2)?)))
}

fn encode_range(range: &IpNet) -> Vec<u8> {
    let (family, address) = match range.addr() {
        IpAddr::V4(address) => (libc::AF_INET, address.octets().to_vec()),
        IpAddr::V6(address) => (libc::AF_INET6, address.octets().to_vec()),
    };
    let mut fields = Vec::new();
    push(&mut fields, RANGE_FAMILY, &(family as u16).to_ne_bytes());
    push(&mut fields, RANGE_ADDRESS, &address);
    push(&mut fields, RANGE_LENGTH, &[range.prefix_len()]);
    fields
}

fn decode_range(fields: &[u8]) -> Option<IpNet> {
    let address = find(fields, RANGE_ADDRESS)?;
    let address = bytes::<16>(address, 0).map(IpAddr::from).or_else(|| bytes::<4>(address, 0).map(IpAddr::from))?;
    IpNet::new(address, *find(fields, RANGE_LENGTH)?.first()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_and_ranges_have_the_kernels_layout() {
        for (endpoint, range) in [("10.0.0.1:8473", "10.1.2.0/24"), ("[fd00::1]:8473", "fd00:1::/64")] {
            let endpoint: SocketAddr = endpoint.parse().unwrap();
            let range: IpNet = range.parse().unwrap();
            let encoded = encode_endpoint(endpoint);
            assert_eq!(encoded.len(), socket2::SockAddr::from(endpoint).len() as usize);
            assert_eq!(decode_endpoint(&encoded), Some(endpoint));
            assert_eq!(decode_range(&encode_range(&range)), Some(range));
        }
    }
}
