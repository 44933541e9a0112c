//! The properties of a packet that rules match and that the keys of sets consist of.

use super::{Family, Protocol};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    Source,
    Destination,
    /// The first address of the source's network with this prefix length.
    SourceNetwork(u8),
    /// The last address of that network.
    SourceBroadcast(u8),
    /// The TTL, or IPv6's hop limit.
    Ttl,
    Protocol,
    /// The destination port.
    Port,
    Icmpv6Type,
    /// The address that a neighbor advertisement is about.
    NeighborTarget,
    VxlanId,
    /// The source of the connection's first packet, before any NAT.
    OriginalSource,
    OriginalDestination,
    OriginalPort,
    ConnectionState,
    ConnectionStatus,
    ConnectionMark,
    /// Zero for the packets of the side that has opened the connection.
    ConnectionDirection,
    /// A random number below this modulus.
    Random(u32),
    /// A constant. `nft` can list it in a key only as a counter modulo 1.
    Constant(u32),
    /// The name of the interface on which the packet came in.
    Input,
    Output,
    /// Unicast, broadcast or multicast.
    PacketType,
    /// The user who owns the packet's socket. A rule with it never matches a socket of the kernel.
    SocketUser,
    /// The type of the route to the source, such as `RTN_LOCAL`.
    SourceType,
    DestinationType,
    /// The index of the input interface if the route to the source leads through it, and otherwise zero.
    ReversePath,
    EtherType,
    SourceMac,
    /// The IPv4 address that an ARP packet announces.
    ArpSource,
}

impl Field {
    pub fn length(self, family: Family) -> usize {
        use Field::*;
        match self {
            Source | Destination | SourceNetwork(_) | SourceBroadcast(_) | OriginalSource | OriginalDestination => {
                if family == Family::V4 {
                    4
                } else {
                    16
                }
            }
            Ttl | Protocol | Icmpv6Type | PacketType | ConnectionDirection => 1,
            Port | OriginalPort | EtherType => 2,
            VxlanId => 3,
            ConnectionState | ConnectionStatus | ConnectionMark | Random(_) | Constant(_) | SourceType
            | DestinationType | SocketUser | ReversePath | ArpSource => 4,
            SourceMac => 6,
            NeighborTarget | Input | Output => 16,
        }
    }

    /// The number of `nft`'s data type. The kernel only stores it, so that `nft` can list a set's elements.
    fn data_type(self, family: Family) -> u32 {
        use Field::*;
        match self {
            Source | Destination | SourceNetwork(_) | SourceBroadcast(_) | OriginalSource | OriginalDestination => {
                if family == Family::V4 {
                    7
                } else {
                    8
                }
            }
            ArpSource => 7,
            NeighborTarget => 8,
            SourceMac => 9,
            Protocol => 12,
            Port | OriginalPort => 13,
            Icmpv6Type => 29,
            PacketType => 31,
            Input | Output => 41,
            // A plain integer has no length, and old versions of `nft` abort when they list a key that has one.
            _ => MARK,
        }
    }
}

const MARK: u32 = 19;

/// The bytes that these fields take as a key. Each field of a concatenation fills whole registers of four bytes.
pub fn key_length(fields: &[Field], family: Family) -> usize {
    match fields {
        [only] => only.length(family),
        _ => fields.iter().map(|field| field.length(family).next_multiple_of(4)).sum(),
    }
}

pub fn key_type(fields: &[Field], family: Family) -> u32 {
    fields.iter().fold(0, |combined, field| combined << 6 | field.data_type(family))
}

/// The user data of a set, from which `nft` learns how to list it.
///
/// It has only what `nft` 1.0.6 writes too, because older versions crash on expressions that they do not know.
pub fn set_user_data(key: &[Field], value: &[Field], family: Family, protocol: Option<Protocol>) -> Vec<u8> {
    // The types of libnftnl's udata.h.
    const KEY_BYTE_ORDER: u8 = 0;
    const KEY_TYPEOF: u8 = 3;
    const VALUE_TYPEOF: u8 = 4;
    const HOST_ENDIAN: u32 = 1;
    const BIG_ENDIAN: u32 = 2;
    let byte_order = match key {
        [Field::Input | Field::Output] => HOST_ENDIAN,
        [_] => BIG_ENDIAN,
        _ => 0,
    };
    let mut data = number(KEY_BYTE_ORDER, byte_order);
    // `nft` can load the listing of a key with a number only if the key is described by its expressions.
    if key.iter().any(|field| matches!(field, Field::Random(_) | Field::Constant(_))) {
        for (kind, fields) in [(KEY_TYPEOF, key), (VALUE_TYPEOF, value)] {
            if !fields.is_empty() {
                data.extend(entry(kind, &concatenation(fields, family, protocol)));
            }
        }
    }
    data
}

/// Describes addresses, ports and numbers with the identifiers of `nft`'s expressions, headers and header fields.
fn concatenation(fields: &[Field], family: Family, protocol: Option<Protocol>) -> Vec<u8> {
    const PAYLOAD: u32 = 7;
    const CONCATENATION: u32 = 13;
    const NUMGEN: u32 = 23;
    let expression = |kind: u32, data: &[u8]| [number(0, kind), entry(1, data)].concat();
    let numbers = |values: &[u32]| Vec::from_iter((0..).zip(values).flat_map(|(kind, value)| number(kind, *value)));
    let describe = |field: &Field| match (field, family, protocol) {
        (Field::Source, Family::V4, _) => expression(PAYLOAD, &numbers(&[12, 11])),
        (Field::Destination, Family::V4, _) => expression(PAYLOAD, &numbers(&[12, 12])),
        (Field::Source, Family::V6, _) => expression(PAYLOAD, &numbers(&[13, 8])),
        (Field::Destination, Family::V6, _) => expression(PAYLOAD, &numbers(&[13, 9])),
        (Field::Port, _, Some(Protocol::Udp)) => expression(PAYLOAD, &numbers(&[6, 2])),
        (Field::Port, _, Some(Protocol::Tcp)) => expression(PAYLOAD, &numbers(&[8, 2])),
        (Field::Port, _, Some(Protocol::Sctp)) => expression(PAYLOAD, &numbers(&[10, 2])),
        (Field::Random(modulus), ..) => expression(NUMGEN, &numbers(&[1, *modulus, 0])),
        (Field::Constant(_), ..) => expression(NUMGEN, &numbers(&[0, 1, 0])),
        _ => unreachable!("no set has {field:?} beside a number"),
    };
    let parts = (0..).zip(fields).flat_map(|(index, field)| entry(index, &describe(field)));
    expression(CONCATENATION, &Vec::from_iter(parts))
}

fn entry(kind: u8, value: &[u8]) -> Vec<u8> {
    [&[kind, value.len() as u8], value].concat()
}

fn number(kind: u8, value: u32) -> Vec<u8> {
    entry(kind, &value.to_ne_bytes())
}
