//! The rules of nftables chains. A rule is built in the order in which `nft` lists it: matches first, then its effect.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use ipnet::IpNet;

use super::{Family, Field, Protocol, element::Value};

// The bits of a connection's state and status, from linux/netfilter/nf_conntrack_common.h.
const ESTABLISHED_OR_RELATED: u32 = 0x2 | 0x4;
const NEW: u32 = 0x8;
const DESTINATION_NAT: u32 = 0x20;

/// The first and the last value of a field, as numbers.
pub type Interval = (u128, u128);

pub fn address_number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// An interface's name as the field [`Field::Input`] has it.
pub fn interface_bytes(name: &str) -> Vec<u8> {
    let mut bytes = name.as_bytes().to_vec();
    bytes.resize(libc::IFNAMSIZ, 0);
    bytes
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub family: Family,
    pub statements: Vec<Statement>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Statement {
    /// The rule goes on if the test has the outcome `expected`.
    Match {
        key: Vec<Field>,
        test: Test,
        expected: bool,
    },
    /// Sets these bits of the connection's mark.
    Mark(u32),
    /// Adds an element to a set or a map, or renews it.
    Remember {
        set: &'static str,
        key: Vec<Field>,
        value: Vec<Field>,
        seconds: u32,
    },
    /// Takes the verdict from a map.
    Dispatch {
        key: Vec<Field>,
        map: &'static str,
    },
    Dnat(SocketAddr),
    /// Takes the new destination from a map.
    DnatByMap {
        key: Vec<Field>,
        map: &'static str,
    },
    Masquerade {
        is_random: bool,
    },
    /// Responds with ICMP's "port unreachable".
    Reject,
    /// Responds with a TCP reset.
    Reset,
    Accept,
    /// Drops, jumps or goes to a chain.
    Verdict(Value),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Test {
    StartsWith(Vec<u8>),
    HasAnyBit(u32),
    /// The field, in network byte order, is in one of these intervals. They are in order and do not overlap.
    Within(Vec<Interval>),
    /// The key is one of these, in which each field fills whole registers.
    OneOf(Vec<Vec<u8>>),
    InSet(Arc<str>),
}

impl Rule {
    pub fn new(family: Family) -> Self {
        Self { family, statements: Vec::new() }
    }

    pub fn with(mut self, statement: Statement) -> Self {
        self.statements.push(statement);
        self
    }

    /// Appends the statements of another rule.
    pub fn and(mut self, other: &Self) -> Self {
        self.statements.extend_from_slice(&other.statements);
        self
    }

    fn test(self, key: &[Field], test: Test) -> Self {
        self.with(Statement::Match { key: key.to_vec(), test, expected: true })
    }

    /// Inverts the match that was added last.
    pub(crate) fn negated(mut self) -> Self {
        let Some(Statement::Match { expected, .. }) = self.statements.last_mut() else {
            unreachable!("only a match can be negated");
        };
        *expected = !*expected;
        self
    }

    /// The intervals may overlap. Without any, no packet matches.
    pub fn within(self, field: Field, intervals: impl IntoIterator<Item = Interval>) -> Self {
        let mut intervals = Vec::from_iter(intervals);
        intervals.sort_unstable();
        intervals.dedup_by(|next, kept| {
            let overlaps = next.0 <= kept.1;
            if overlaps {
                kept.1 = kept.1.max(next.1);
            }
            overlaps
        });
        self.test(&[field], Test::Within(intervals))
    }

    /// For a field in network byte order.
    pub fn equals(self, field: Field, value: impl Into<u128>) -> Self {
        self.equals_any(field, [value])
    }

    pub(crate) fn equals_any(self, field: Field, values: impl IntoIterator<Item = impl Into<u128>>) -> Self {
        self.within(field, values.into_iter().map(Into::into).map(|value| (value, value)))
    }

    /// Matches these addresses or networks. Those of the other family are left out.
    pub fn address(self, field: Field, ranges: impl IntoIterator<Item = impl Into<IpNet>>) -> Self {
        let family = self.family;
        let ranges = ranges.into_iter().map(Into::into).filter(|range| Family::of(range.addr()) == family);
        self.within(field, ranges.map(|range| (address_number(range.network()), address_number(range.broadcast()))))
    }

    pub fn one_of(self, key: &[Field], keys: Vec<Vec<u8>>) -> Self {
        self.test(key, Test::OneOf(keys))
    }

    pub(crate) fn in_set(self, key: &[Field], set: impl Into<Arc<str>>) -> Self {
        self.test(key, Test::InSet(set.into()))
    }

    pub fn protocol(self, protocol: Protocol) -> Self {
        self.equals(Field::Protocol, protocol as u8)
    }

    pub fn port(self, protocol: Protocol, port: u16) -> Self {
        self.protocol(protocol).equals(Field::Port, port)
    }

    pub(crate) fn icmpv6(self, types: &[u8]) -> Self {
        self.equals(Field::Protocol, libc::IPPROTO_ICMPV6 as u8).equals_any(Field::Icmpv6Type, types.iter().copied())
    }

    /// A name that ends in `*` stands for all that begin like it.
    pub fn interface(self, field: Field, name: &str) -> Self {
        let bytes = name.strip_suffix('*').map_or_else(|| interface_bytes(name), |prefix| prefix.as_bytes().to_vec());
        self.test(&[field], Test::StartsWith(bytes))
    }

    fn equals_native(self, field: Field, value: u32) -> Self {
        self.test(&[field], Test::StartsWith(value.to_ne_bytes().to_vec()))
    }

    /// For [`Field::SourceType`] and [`Field::DestinationType`]: the address is one of this machine's.
    pub fn local(self, field: Field) -> Self {
        self.equals_native(field, libc::RTN_LOCAL.into())
    }

    /// The packet comes from a socket that root has opened.
    pub(crate) fn by_root(self) -> Self {
        self.equals_native(Field::SocketUser, 0)
    }

    /// The route to the source does not lead through the input interface.
    pub(crate) fn without_reverse_path(self) -> Self {
        self.equals_native(Field::ReversePath, 0)
    }

    /// Matches one packet in `count`, at random.
    pub(crate) fn one_in(self, count: usize) -> Self {
        self.equals_native(Field::Random(count as u32), 0)
    }

    pub(crate) fn new_connection(self) -> Self {
        self.test(&[Field::ConnectionState], Test::HasAnyBit(NEW))
    }

    /// The packet belongs to a connection that has had a response, or is an error about one.
    pub fn established(self) -> Self {
        self.test(&[Field::ConnectionState], Test::HasAnyBit(ESTABLISHED_OR_RELATED))
    }

    /// The connection's destination has been translated.
    pub(crate) fn translated(self) -> Self {
        self.test(&[Field::ConnectionStatus], Test::HasAnyBit(DESTINATION_NAT))
    }

    /// The connection has exactly this mark.
    pub(crate) fn marked(self, mark: u32) -> Self {
        self.equals_native(Field::ConnectionMark, mark)
    }

    pub(crate) fn original_direction(self) -> Self {
        self.equals(Field::ConnectionDirection, 0_u8)
    }

    pub fn mark(self, bits: u32) -> Self {
        self.with(Statement::Mark(bits))
    }

    pub(crate) fn dispatch(self, key: &[Field], map: &'static str) -> Self {
        self.with(Statement::Dispatch { key: key.to_vec(), map })
    }

    pub fn dnat(self, target: SocketAddr) -> Self {
        self.with(Statement::Dnat(target))
    }

    /// Masquerades with a random source port, so that connections that begin together do not collide.
    pub fn masquerade(self) -> Self {
        self.with(Statement::Masquerade { is_random: true })
    }

    pub fn reject(self) -> Self {
        self.with(Statement::Reject)
    }

    pub fn accept(self) -> Self {
        self.with(Statement::Accept)
    }

    pub fn drop(self) -> Self {
        self.with(Statement::Verdict(Value::Drop))
    }

    pub(crate) fn jump(self, chain: &str) -> Self {
        self.with(Statement::Verdict(Value::Jump(chain.into())))
    }

    pub(crate) fn goto(self, chain: &str) -> Self {
        self.with(Statement::Verdict(Value::Goto(chain.into())))
    }
}

impl Test {
    /// Whether the test is false for every packet, because its list is empty.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Within(intervals) => intervals.is_empty(),
            Self::OneOf(keys) => keys.is_empty(),
            _ => false,
        }
    }
}
