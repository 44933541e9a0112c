//! Encodes a rule as the expressions of the kernel's nftables machine.
//!
//! Each statement loads its fields into the first registers, and then compares or uses them. The numbers of attributes
//! and constants are those of linux/netfilter/nf_tables.h.

use std::net::IpAddr;

use ipnet::IpNet;

use super::{
    Family, Field, Rule,
    batch::{VALUE, push_address, push_verdict},
    field::key_length,
    netlink::{self, nested},
    rule::{Interval, Statement, Test},
};

const VERDICT_REGISTER: u32 = 0;
/// The first of the sixteen registers of four bytes.
const FIRST_REGISTER: u32 = 8;

/// A constant set that belongs to one rule. It must be created before the rule.
pub struct AnonymousSet {
    /// It identifies the set within its batch.
    pub id: u32,
    pub key: Vec<Field>,
    pub has_intervals: bool,
    /// Each key, and whether it is the first value after an interval.
    pub elements: Vec<(Vec<u8>, bool)>,
}

/// The kernel replaces the pattern by a number.
pub const ANONYMOUS_NAME: &str = "__set%d";

pub struct Encoded {
    pub expressions: Vec<u8>,
    pub sets: Vec<AnonymousSet>,
}

/// Numbers the rule's sets from `first_set_id` on. Returns `None` for a rule that no packet can match.
pub fn encode(rule: &Rule, first_set_id: u32) -> Option<Encoded> {
    let mut encoder = Encoder { family: rule.family, first_set_id, expressions: Vec::new(), sets: Vec::new() };
    for statement in &rule.statements {
        match statement {
            Statement::Match { test, expected: true, .. } if test.is_empty() => return None,
            Statement::Match { test, .. } if test.is_empty() => {}
            _ => encoder.statement(statement),
        }
    }
    Some(Encoded { expressions: encoder.expressions, sets: encoder.sets })
}

/// The value of an expression's attribute.
enum Operand<'a> {
    Number(u32),
    Bytes(&'a [u8]),
    Name(&'a str),
    /// The content of registers.
    Data(&'a [u8]),
    Verdict(i32, Option<&'a str>),
}

use Operand::{Bytes, Data, Name, Number};

struct Encoder {
    family: Family,
    first_set_id: u32,
    expressions: Vec<u8>,
    sets: Vec<AnonymousSet>,
}

impl Encoder {
    fn statement(&mut self, statement: &Statement) {
        match statement {
            Statement::Match { key, test, expected } => {
                self.load_all(key, FIRST_REGISTER);
                self.test(key, test, *expected);
            }
            Statement::Mark(bits) => {
                const MARK: u32 = 3;
                self.push("ct", &[(1, Number(FIRST_REGISTER)), (2, Number(MARK))]);
                self.bitwise(FIRST_REGISTER, &(!bits).to_ne_bytes(), &bits.to_ne_bytes());
                self.push("ct", &[(4, Number(FIRST_REGISTER)), (2, Number(MARK))]);
            }
            Statement::Remember { set, key, value, seconds } => {
                const UPDATE: u32 = 1;
                let value_register = self.load_all(key, FIRST_REGISTER);
                self.load_all(value, value_register);
                let timeout = (u64::from(*seconds) * 1000).to_be_bytes();
                let mut operands =
                    vec![(1, Name(set)), (3, Number(UPDATE)), (4, Number(FIRST_REGISTER)), (6, Bytes(&timeout))];
                operands.extend((!value.is_empty()).then_some((5, Number(value_register))));
                self.push("dynset", &operands);
            }
            Statement::Dispatch { key, map } => self.look_up_value(key, map, VERDICT_REGISTER),
            Statement::Dnat(target) => {
                self.immediate(FIRST_REGISTER, Data(&octets(target.ip())));
                self.immediate(self.port_register(), Data(&target.port().to_be_bytes()));
                self.dnat();
            }
            Statement::DnatByMap { key, map } => {
                self.look_up_value(key, map, FIRST_REGISTER);
                self.dnat();
            }
            Statement::Masquerade { is_random: false } => self.push("masq", &[]),
            Statement::Masquerade { is_random: true } => {
                const FULLY_RANDOM: u32 = 0x10;
                self.push("masq", &[(1, Number(FULLY_RANDOM))]);
            }
            Statement::Reject => {
                let port_unreachable = if self.family == Family::V4 { 3 } else { 4 };
                self.push("reject", &[(1, Number(0)), (2, Bytes(&[port_unreachable]))]);
            }
            Statement::Reset => self.push("reject", &[(1, Number(1))]),
            Statement::Accept => self.immediate(VERDICT_REGISTER, Operand::Verdict(libc::NF_ACCEPT, None)),
            Statement::Verdict(value) => {
                let (code, chain) = value.verdict().expect("the builder of rules takes only verdicts");
                self.immediate(VERDICT_REGISTER, Operand::Verdict(code, chain));
            }
        }
    }

    /// Tests the key that is in the first registers.
    fn test(&mut self, key: &[Field], test: &Test, expected: bool) {
        match test {
            Test::StartsWith(bytes) => self.compare(bytes, expected),
            Test::HasAnyBit(bits) => {
                self.bitwise(FIRST_REGISTER, &bits.to_ne_bytes(), &[0; 4]);
                self.compare(&[0; 4], !expected);
            }
            Test::Within(intervals) => self.test_intervals(key, intervals, expected),
            Test::OneOf(keys) => {
                let elements = keys.iter().map(|key| (key.clone(), false)).collect();
                self.look_up_anonymous(key, false, elements, expected);
            }
            Test::InSet(set) => {
                self.push("lookup", &[(1, Name(set)), (2, Number(FIRST_REGISTER)), (5, inversion(expected))]);
            }
        }
    }

    fn test_intervals(&mut self, key: &[Field], intervals: &[Interval], expected: bool) {
        let length = key_length(key, self.family);
        let bytes = |number: u128| number.to_be_bytes()[16 - length..].to_vec();
        match *intervals {
            [(first, last)] if first == last => self.compare(&bytes(first), expected),
            [(first, last)] if is_address(key) && is_network(first, last) => {
                self.bitwise(FIRST_REGISTER, &bytes(!(first ^ last)), &bytes(0));
                self.compare(&bytes(first), expected);
            }
            [(first, last)] => {
                let [first, last] = [first, last].map(bytes);
                let register = (1, Number(FIRST_REGISTER));
                self.push("range", &[register, (2, inversion(expected)), (3, Data(&first)), (4, Data(&last))]);
            }
            _ if intervals.iter().all(|(first, last)| first == last) => {
                let elements = intervals.iter().map(|(only, _)| (bytes(*only), false)).collect();
                self.look_up_anonymous(key, false, elements, expected);
            }
            _ => {
                let highest = u128::MAX >> (128 - 8 * length);
                // `nft` lists a set correctly only if the values before its first interval have an element too.
                let mut elements = Vec::from_iter((intervals[0].0 != 0).then(|| (bytes(0), true)));
                for (first, last) in intervals {
                    // An interval that begins where the last one ends continues it.
                    if elements.pop_if(|(end, _)| *end == bytes(*first)).is_none() {
                        elements.push((bytes(*first), false));
                    }
                    elements.extend((*last != highest).then(|| (bytes(last + 1), true)));
                }
                self.look_up_anonymous(key, true, elements, expected);
            }
        }
    }

    fn look_up_anonymous(
        &mut self,
        key: &[Field],
        has_intervals: bool,
        elements: Vec<(Vec<u8>, bool)>,
        expected: bool,
    ) {
        let id = self.first_set_id + self.sets.len() as u32;
        self.sets.push(AnonymousSet { id, key: key.to_vec(), has_intervals, elements });
        let register = (2, Number(FIRST_REGISTER));
        self.push("lookup", &[(1, Name(ANONYMOUS_NAME)), register, (4, Number(id)), (5, inversion(expected))]);
    }

    fn look_up_value(&mut self, key: &[Field], map: &str, register: u32) {
        self.load_all(key, FIRST_REGISTER);
        self.push("lookup", &[(1, Name(map)), (2, Number(FIRST_REGISTER)), (3, Number(register))]);
    }

    /// Returns the first register that stays free.
    fn load_all(&mut self, fields: &[Field], mut register: u32) -> u32 {
        for field in fields {
            self.load(*field, register);
            register += field.length(self.family).div_ceil(4) as u32;
        }
        register
    }

    fn load(&mut self, field: Field, register: u32) {
        const LINK: u32 = 0;
        const NETWORK: u32 = 1;
        const TRANSPORT: u32 = 2;
        let is_v4 = self.family == Family::V4;
        let length = field.length(self.family) as u32;
        let by_family = |v4: u32, v6: u32| if is_v4 { v4 } else { v6 };
        let payload = |base, offset| ("payload", vec![(2, Number(base)), (3, Number(offset)), (4, Number(length))]);
        let meta = |key| ("meta", vec![(2, Number(key))]);
        let connection = |key| ("ct", vec![(2, Number(key))]);
        let original = |key| ("ct", vec![(2, Number(key)), (3, Bytes(&[0]))]);
        let route = |result, flags| ("fib", vec![(2, Number(result)), (3, Number(flags))]);
        let (name, mut operands) = match field {
            Field::Source | Field::SourceNetwork(_) | Field::SourceBroadcast(_) => payload(NETWORK, by_family(12, 8)),
            Field::Destination => payload(NETWORK, by_family(16, 24)),
            Field::Ttl => payload(NETWORK, by_family(8, 7)),
            Field::Port => payload(TRANSPORT, 2),
            Field::Icmpv6Type => payload(TRANSPORT, 0),
            Field::NeighborTarget => payload(TRANSPORT, 8),
            Field::VxlanId => payload(TRANSPORT, 12),
            Field::SourceMac => payload(LINK, 6),
            Field::EtherType => payload(LINK, 12),
            Field::ArpSource => payload(NETWORK, 14),
            Field::Input => meta(6),
            Field::Output => meta(7),
            Field::SocketUser => meta(10),
            Field::Protocol => meta(16),
            Field::PacketType => meta(19),
            Field::ConnectionState => connection(0),
            Field::ConnectionDirection => connection(1),
            Field::ConnectionStatus => connection(2),
            Field::ConnectionMark => connection(3),
            Field::OriginalPort => original(12),
            Field::OriginalSource => original(by_family(19, 21)),
            Field::OriginalDestination => original(by_family(20, 22)),
            Field::Random(modulus) => ("numgen", vec![(2, Number(modulus)), (3, Number(1))]),
            Field::Constant(offset) => ("numgen", vec![(2, Number(1)), (3, Number(0)), (4, Number(offset))]),
            Field::SourceType => route(3, 0x1),
            Field::DestinationType => route(3, 0x2),
            Field::ReversePath => route(1, 0x1 | 0x8),
        };
        operands.push((1, Number(register)));
        self.push(name, &operands);
        if let Field::SourceNetwork(prefix) | Field::SourceBroadcast(prefix) = field {
            let network = IpNet::new_assert(self.family.unspecified(), prefix);
            let host = if field == Field::SourceNetwork(prefix) { network.addr() } else { network.hostmask() };
            self.bitwise(register, &octets(network.netmask()), &octets(host));
        }
    }

    fn compare(&mut self, bytes: &[u8], expected: bool) {
        self.push("cmp", &[(1, Number(FIRST_REGISTER)), (2, inversion(expected)), (3, Data(bytes))]);
    }

    /// Replaces a register's value by `value & mask ^ xor`.
    fn bitwise(&mut self, register: u32, mask: &[u8], xor: &[u8]) {
        let length = Number(mask.len() as u32);
        self.push(
            "bitwise",
            &[(1, Number(register)), (2, Number(register)), (3, length), (4, Data(mask)), (5, Data(xor))],
        );
    }

    fn immediate(&mut self, register: u32, value: Operand<'_>) {
        self.push("immediate", &[(1, Number(register)), (2, value)]);
    }

    /// The register after an address in the first ones.
    fn port_register(&self) -> u32 {
        FIRST_REGISTER + Field::Destination.length(self.family) as u32 / 4
    }

    fn dnat(&mut self) {
        const DNAT: u32 = 1;
        let family = Number(self.family.number().into());
        let port = Number(self.port_register());
        self.push("nat", &[(1, Number(DNAT)), (2, family), (3, Number(FIRST_REGISTER)), (5, port)]);
    }

    fn push(&mut self, name: &str, operands: &[(u16, Operand<'_>)]) {
        let push_operands = |bytes: &mut Vec<u8>| {
            for (kind, operand) in operands {
                match operand {
                    Number(number) => netlink::push(bytes, *kind, &number.to_be_bytes()),
                    Bytes(value) => netlink::push(bytes, *kind, value),
                    Name(name) => netlink::push_string(bytes, *kind, name),
                    Data(value) => nested(bytes, *kind, |bytes| netlink::push(bytes, VALUE, value)),
                    Operand::Verdict(code, chain) => nested(bytes, *kind, |bytes| push_verdict(bytes, *code, *chain)),
                }
            }
        };
        nested(&mut self.expressions, 1, |bytes| {
            netlink::push_string(bytes, 1, name);
            nested(bytes, 2, push_operands);
        });
    }
}

/// Comparisons, ranges and lookups are all inverted by the value 1.
fn inversion(expected: bool) -> Operand<'static> {
    Number((!expected).into())
}

fn is_address(key: &[Field]) -> bool {
    matches!(key, [Field::Source | Field::Destination | Field::OriginalDestination])
}

/// Whether an interval has a prefix length. `nft` lists it as such only if the rule masks the address.
fn is_network(first: u128, last: u128) -> bool {
    let host_bits = first ^ last;
    first & host_bits == 0 && host_bits & host_bits.wrapping_add(1) == 0 && first != 0
}

fn octets(address: IpAddr) -> Vec<u8> {
    let mut bytes = Vec::new();
    push_address(&mut bytes, address);
    bytes
}
