//! The netlink messages of one nftables transaction.
//!
//! The program `nft` is not used: old versions lack features of the kernel, and some crash on others' tables. The
//! numbers of messages, attributes and flags are those of linux/netfilter/nf_tables.h.

use std::{
    io::{self, ErrorKind, Read as _},
    net::IpAddr,
};

use rustix::net::sockopt::set_socket_send_buffer_size_force;
use socket2::Socket;

use super::{
    Family, Field, Rule,
    command::{Attachment, Command, Commands, SetType, TableFamily, Values},
    element::{Element, Key, Value},
    expression::{self, ANONYMOUS_NAME, AnonymousSet},
    field::{key_length, key_type, set_user_data},
    netlink::{self, attribute, nested},
};
use crate::Error;

const NEW_TABLE: u16 = 0x0a00;
const DELETE_TABLE: u16 = 0x0a02;
const NEW_CHAIN: u16 = 0x0a03;
const DELETE_CHAIN: u16 = 0x0a05;
const NEW_RULE: u16 = 0x0a06;
const DELETE_RULES: u16 = 0x0a08;
const NEW_SET: u16 = 0x0a09;
const NEW_ELEMENTS: u16 = 0x0a0c;
const DELETE_ELEMENTS: u16 = 0x0a0e;

const TABLE: u16 = 1;
const TABLE_FLAGS: u16 = 2;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_TYPE: u16 = 7;
const RULE_CHAIN: u16 = 2;
const RULE_EXPRESSIONS: u16 = 4;
const SET: u16 = 2;
const SET_FLAGS: u16 = 3;
const SET_KEY_TYPE: u16 = 4;
const SET_KEY_LENGTH: u16 = 5;
const SET_VALUE_TYPE: u16 = 6;
const SET_VALUE_LENGTH: u16 = 7;
const SET_DESCRIPTION: u16 = 9;
const SET_ID: u16 = 10;
const SET_USER_DATA: u16 = 13;
pub const ELEMENTS: u16 = 3;
const ELEMENTS_SET_ID: u16 = 4;
const ELEMENT: u16 = 1;
pub const KEY: u16 = 1;
pub const DATA: u16 = 2;
pub const ELEMENT_FLAGS: u16 = 3;
pub const VALUE: u16 = 1;
pub const VERDICT: u16 = 2;
const VERDICT_CODE: u16 = 1;
const VERDICT_CHAIN: u16 = 2;

/// The length of an attribute has 16 bits, so a longer list of elements goes on in another message.
const LIST_BYTES: usize = 60_000;
/// The offset of the sequence number in a message's header.
const SEQUENCE: usize = 8;
/// The length of a message's header together with netfilter's.
const HEADERS: usize = 20;

/// Changes of tables, which the kernel applies as one transaction.
pub struct Batch {
    /// The table that the following changes are for.
    table: String,
    messages: Vec<u8>,
    /// The type and the set of the message that is being collected in `list`.
    current: Option<(u16, Element)>,
    list: Vec<u8>,
    next_set_id: u32,
}

impl Batch {
    pub fn new(table: &str) -> Self {
        let mut messages = Vec::new();
        push_boundary(&mut messages, libc::NFNL_MSG_BATCH_BEGIN);
        Self { table: table.to_owned(), messages, current: None, list: Vec::new(), next_set_id: 1 }
    }

    /// Directs the following changes to another table.
    pub fn select(&mut self, table: &str) {
        self.end_message();
        table.clone_into(&mut self.table);
    }

    /// Creates the table unless it exists. An owned one belongs to the socket that commits the batch: other programs
    /// can neither change nor flush it, and it disappears when that socket is closed.
    pub fn add_table(&mut self, family: TableFamily, is_owned: bool) {
        const OWNER: u32 = 0x2;
        self.push_message(NEW_TABLE, family, |payload| {
            push_number(payload, TABLE_FLAGS, if is_owned { OWNER } else { 0 })
        });
    }

    /// Deletes the table, whether it exists or not.
    pub fn delete_table(&mut self, family: TableFamily, is_owned: bool) {
        self.add_table(family, is_owned);
        self.push_message(DELETE_TABLE, family, |_| {});
    }

    pub fn run(&mut self, commands: &Commands) {
        for (family, name, command) in &commands.0 {
            match (command, *family) {
                (Command::AddSet(kind), TableFamily::Ip(ip)) => self.add_set(ip, name, kind),
                (Command::AddSet(_), TableFamily::Bridge) => unreachable!("named sets have an IP family"),
                // A deletion without a list deletes all elements.
                (Command::FlushSet, _) => self.push_elements(DELETE_ELEMENTS, *family, name, None, &[]),
                (Command::WriteChain(attachment, rules), _) => {
                    self.empty_chain(*family, name, *attachment);
                    rules.iter().for_each(|rule| self.add_rule(*family, name, rule));
                }
                (Command::DeleteChain, _) => {
                    self.empty_chain(*family, name, None);
                    self.push_message(DELETE_CHAIN, *family, |payload| netlink::push_string(payload, CHAIN_NAME, name));
                }
            }
        }
    }

    /// Creates a chain, or deletes the rules that it has.
    fn empty_chain(&mut self, family: TableFamily, name: &str, attachment: Option<Attachment>) {
        self.push_message(NEW_CHAIN, family, |payload| {
            netlink::push_string(payload, CHAIN_NAME, name);
            let Some(Attachment { kind, hook, priority }) = attachment else { return };
            netlink::push_string(payload, CHAIN_TYPE, kind);
            nested(payload, CHAIN_HOOK, |payload| {
                push_number(payload, 1, hook as u32);
                push_number(payload, 2, priority as u32);
            });
        });
        self.push_message(DELETE_RULES, family, |payload| netlink::push_string(payload, RULE_CHAIN, name));
    }

    fn add_rule(&mut self, family: TableFamily, chain: &str, rule: &Rule) {
        let Some(encoded) = expression::encode(rule, self.next_set_id) else { return };
        self.next_set_id += encoded.sets.len() as u32;
        encoded.sets.iter().for_each(|set| self.add_anonymous_set(family, rule.family, set));
        self.push_message(NEW_RULE, family, |payload| {
            netlink::push_string(payload, RULE_CHAIN, chain);
            nested(payload, RULE_EXPRESSIONS, |payload| payload.extend(&encoded.expressions));
        });
    }

    fn add_set(&mut self, family: Family, name: &str, kind: &SetType) {
        const MAP: u32 = 0x8;
        const TIMEOUT_AND_DYNAMIC: u32 = 0x10 | 0x20;
        const VERDICT_TYPE: u32 = 0xffff_ff00;
        let value: &[Field] = if kind.values == Values::Endpoints { &[Field::Destination, Field::Port] } else { &[] };
        let map = if kind.values == Values::None { 0 } else { MAP };
        let flags = map | kind.capacity.map_or(0, |_| TIMEOUT_AND_DYNAMIC);
        let id = self.next_set_id;
        self.next_set_id += 1;
        self.push_message(NEW_SET, family.into(), |payload| {
            push_set(payload, name, id, flags, kind.capacity);
            push_key_type(payload, kind.key, family);
            match kind.values {
                Values::None => {}
                Values::Verdicts => push_number(payload, SET_VALUE_TYPE, VERDICT_TYPE),
                Values::Endpoints => {
                    push_number(payload, SET_VALUE_TYPE, key_type(value, family));
                    push_number(payload, SET_VALUE_LENGTH, key_length(value, family) as u32);
                }
            }
            netlink::push(payload, SET_USER_DATA, &set_user_data(kind.key, value, family, kind.protocol));
        });
    }

    fn add_anonymous_set(&mut self, table_family: TableFamily, family: Family, set: &AnonymousSet) {
        const ANONYMOUS_AND_CONSTANT: u32 = 0x1 | 0x2;
        const INTERVALS: u32 = 0x4;
        const INTERVAL_END: u32 = 0x1;
        let flags = ANONYMOUS_AND_CONSTANT | if set.has_intervals { INTERVALS } else { 0 };
        self.push_message(NEW_SET, table_family, |payload| {
            push_set(payload, ANONYMOUS_NAME, set.id, flags, Some(set.elements.len() as u32));
            push_key_type(payload, &set.key, family);
            netlink::push(payload, SET_USER_DATA, &set_user_data(&set.key, &[], family, None));
        });
        // No element takes more than 100 bytes.
        for elements in set.elements.chunks(LIST_BYTES / 100) {
            let mut list = Vec::new();
            for (key, is_end) in elements {
                nested(&mut list, ELEMENT, |list| {
                    nested(list, KEY, |list| netlink::push(list, VALUE, key));
                    if *is_end {
                        push_number(list, ELEMENT_FLAGS, INTERVAL_END);
                    }
                });
            }
            self.push_elements(NEW_ELEMENTS, table_family, ANONYMOUS_NAME, Some(set.id), &list);
        }
    }

    /// The batch fails if the set has the key.
    pub fn add(&mut self, element: &Element) {
        self.continue_message(NEW_ELEMENTS, element);
        nested(&mut self.list, ELEMENT, |list| push_element(list, element));
    }

    /// The batch fails if the set lacks the key.
    pub fn delete(&mut self, element: &Element) {
        self.continue_message(DELETE_ELEMENTS, element);
        nested(&mut self.list, ELEMENT, |list| push_key(list, element.key));
    }

    /// Deletes an element by its key as the kernel has listed it.
    pub fn delete_listed(&mut self, family: Family, set: &str, key: &[u8]) {
        let mut list = Vec::new();
        nested(&mut list, ELEMENT, |list| nested(list, KEY, |list| netlink::push(list, VALUE, key)));
        self.push_elements(DELETE_ELEMENTS, family.into(), set, None, &list);
    }

    fn continue_message(&mut self, kind: u16, element: &Element) {
        let fits = |(current, first): &(u16, Element)| *current == kind && first.is_in_set_of(element);
        if self.list.len() > LIST_BYTES || !self.current.as_ref().is_some_and(fits) {
            self.end_message();
            self.current = Some((kind, element.clone()));
        }
    }

    fn end_message(&mut self) {
        if let Some((kind, first)) = self.current.take() {
            let list = std::mem::take(&mut self.list);
            self.push_elements(kind, first.key.family().into(), &first.set, None, &list);
        }
    }

    fn push_elements(&mut self, kind: u16, family: TableFamily, set: &str, id: Option<u32>, list: &[u8]) {
        self.push_message(kind, family, |payload| {
            netlink::push_string(payload, SET, set);
            if let Some(id) = id {
                push_number(payload, ELEMENTS_SET_ID, id);
            }
            if !list.is_empty() {
                nested(payload, ELEMENTS, |payload| payload.extend(list));
            }
        });
    }

    fn push_message(&mut self, kind: u16, family: TableFamily, fill: impl FnOnce(&mut Vec<u8>)) {
        self.end_message();
        let mut payload = vec![family.number(), 0, 0, 0];
        netlink::push_string(&mut payload, TABLE, &self.table);
        fill(&mut payload);
        let flags = match kind {
            NEW_ELEMENTS => libc::NLM_F_CREATE | libc::NLM_F_EXCL,
            NEW_RULE => libc::NLM_F_CREATE | libc::NLM_F_APPEND,
            NEW_TABLE | NEW_CHAIN | NEW_SET => libc::NLM_F_CREATE,
            _ => 0,
        };
        let start = self.messages.len();
        netlink::push_message(&mut self.messages, kind, flags, &payload);
        // An error repeats the sequence number, which then leads to the message.
        self.messages[start + SEQUENCE..][..4].copy_from_slice(&(start as u32).to_ne_bytes());
    }

    /// Blocks while another program's transaction runs.
    pub fn commit(mut self, socket: &Socket) -> Result<(), Error> {
        self.end_message();
        push_boundary(&mut self.messages, libc::NFNL_MSG_BATCH_END);
        let (offset, source) = match self.exchange(socket) {
            Ok(None) => return Ok(()),
            Ok(Some(failure)) => failure,
            Err(error) => (0, error),
        };
        let object = self.describe(offset).unwrap_or_else(|| format!("the table {}", self.table));
        Err(Error::Nftables { object, source })
    }

    /// Returns the offset of the first message that the kernel has refused, and its error.
    fn exchange(&self, mut socket: &Socket) -> io::Result<Option<(usize, io::Error)>> {
        // A transaction must be one datagram.
        if socket.send_buffer_size()? / 2 < self.messages.len() {
            enlarge_send_buffer(socket, self.messages.len())?;
        }
        socket.set_nonblocking(true)?;
        socket.send(&self.messages)?;
        // The kernel has processed the batch when `send` returns, and responds only to report failures. All are read,
        // so that the socket can be used again.
        let mut first = None;
        let mut overflow = None;
        let mut response = [0; 64];
        loop {
            match socket.read(&mut response) {
                Ok(_) => {
                    let offset = netlink::bytes(&response, SEQUENCE).map_or(0, u32::from_ne_bytes);
                    first = first.or(Some((offset as usize, netlink::error_of(&response))));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(first.or(overflow)),
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => overflow = Some((0, error)),
                Err(error) => return Err(error),
            }
        }
    }

    /// Names what the message at this offset is about, as `nft list` takes it.
    fn describe(&self, offset: usize) -> Option<String> {
        let message = self.messages.get(offset..).filter(|_| offset != 0)?;
        let body = message.get(HEADERS..u32::from_ne_bytes(netlink::bytes(message, 0)?) as usize)?;
        let family = TableFamily::ALL.into_iter().find(|family| family.number() == message[HEADERS - 4])?.name();
        let table = netlink::text(body, TABLE);
        let (what, name) = match u16::from_ne_bytes(netlink::bytes(message, 4)?) {
            NEW_TABLE | DELETE_TABLE => return Some(format!("the table {family} {table}")),
            NEW_CHAIN | DELETE_CHAIN => ("the chain", CHAIN_NAME),
            NEW_RULE | DELETE_RULES => ("a rule of the chain", RULE_CHAIN),
            NEW_SET => ("the set", SET),
            _ => ("an element of the set", SET),
        };
        Some(format!("{what} {family} {table} {}", netlink::text(body, name)))
    }
}

fn enlarge_send_buffer(socket: &Socket, bytes: usize) -> io::Result<()> {
    // In a user namespace, the limit `net.core.wmem_max` applies.
    set_socket_send_buffer_size_force(socket, bytes).or_else(|_| socket.set_send_buffer_size(bytes))
}

fn push_boundary(messages: &mut Vec<u8>, kind: i32) {
    netlink::push_message(messages, kind as u16, 0, &[0, 0, 0, libc::NFNL_SUBSYS_NFTABLES as u8]);
}

fn push_number(bytes: &mut Vec<u8>, kind: u16, number: u32) {
    netlink::push(bytes, kind, &number.to_be_bytes());
}

fn push_set(payload: &mut Vec<u8>, name: &str, id: u32, flags: u32, size: Option<u32>) {
    netlink::push_string(payload, SET, name);
    push_number(payload, SET_ID, id);
    push_number(payload, SET_FLAGS, flags);
    if let Some(size) = size {
        nested(payload, SET_DESCRIPTION, |payload| push_number(payload, 1, size));
    }
}

fn push_key_type(payload: &mut Vec<u8>, key: &[Field], family: Family) {
    push_number(payload, SET_KEY_TYPE, key_type(key, family));
    push_number(payload, SET_KEY_LENGTH, key_length(key, family) as u32);
}

/// Appends the attributes of an element, as the kernel takes and lists them.
pub fn push_element(bytes: &mut Vec<u8>, element: &Element) {
    push_key(bytes, element.key);
    if let Value::Endpoint(endpoint) = &element.value {
        let fields = |bytes: &mut Vec<u8>| {
            push_address(bytes, endpoint.ip());
            push_field(bytes, &endpoint.port().to_be_bytes());
        };
        nested(bytes, DATA, |bytes| attribute(bytes, VALUE, fields));
    } else if let Some((code, chain)) = element.value.verdict() {
        nested(bytes, DATA, |bytes| push_verdict(bytes, code, chain));
    }
}

pub fn push_verdict(bytes: &mut Vec<u8>, code: i32, chain: Option<&str>) {
    nested(bytes, VERDICT, |bytes| {
        netlink::push(bytes, VERDICT_CODE, &code.to_be_bytes());
        if let Some(chain) = chain {
            netlink::push_string(bytes, VERDICT_CHAIN, chain);
        }
    });
}

fn push_key(bytes: &mut Vec<u8>, key: Key) {
    let fields = |bytes: &mut Vec<u8>| match key {
        Key::Address(address) => push_address(bytes, address),
        Key::Pair(source, destination) => {
            push_address(bytes, source);
            push_address(bytes, destination);
        }
        Key::Port(address, protocol, port) => {
            push_address(bytes, address);
            push_field(bytes, &[protocol as u8]);
            push_field(bytes, &port.to_be_bytes());
        }
        Key::Index(address, port, index) => {
            push_address(bytes, address);
            push_field(bytes, &port.to_be_bytes());
            push_field(bytes, &index.to_ne_bytes());
        }
        Key::Sources(address, protocol, port, net) => {
            push_address(bytes, address);
            push_field(bytes, &[protocol as u8]);
            push_field(bytes, &port.to_be_bytes());
            push_address(bytes, net.network());
            push_address(bytes, net.broadcast());
        }
    };
    nested(bytes, KEY, |bytes| attribute(bytes, VALUE, fields));
}

pub fn push_address(bytes: &mut Vec<u8>, address: IpAddr) {
    match address {
        IpAddr::V4(address) => bytes.extend(address.octets()),
        IpAddr::V6(address) => bytes.extend(address.octets()),
    }
}

/// Each field of a concatenation fills whole registers of four bytes.
pub fn push_field(bytes: &mut Vec<u8>, field: &[u8]) {
    bytes.extend(field);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
}
