//! Writes elements of nftables sets over netlink. `nft` takes milliseconds to start, and over a kilobyte for each
//! element that it parses.

use std::{
    io::{self, ErrorKind},
    net::IpAddr,
};

use rustix::net::sockopt::set_socket_send_buffer_size_force;
use socket2::Socket;

use super::{
    Family,
    element::{Element, Key, Value},
    netlink::{self, attribute, nested},
};

// Message and attribute types of linux/netfilter/nf_tables.h.
const NEW_ELEMENTS: u16 = 0x0a0c;
const DELETE_ELEMENTS: u16 = 0x0a0e;
const TABLE: u16 = 1;
const SET: u16 = 2;
pub const ELEMENTS: u16 = 3;
const ELEMENT: u16 = 1;
pub const KEY: u16 = 1;
pub const DATA: u16 = 2;
pub const VALUE: u16 = 1;
pub const VERDICT: u16 = 2;
const VERDICT_CODE: u16 = 1;
const VERDICT_CHAIN: u16 = 2;

/// The length of an attribute has 16 bits, so a longer list of elements goes on in another message.
const LIST_BYTES: usize = 60_000;

/// Changes of one table, which the kernel applies as one transaction.
pub struct Batch {
    table: &'static str,
    messages: Vec<u8>,
    /// The type and the set of the message that is being collected in `list`.
    current: Option<(u16, Element)>,
    list: Vec<u8>,
}

impl Batch {
    pub fn new(table: &'static str) -> Self {
        let mut messages = Vec::new();
        push_boundary(&mut messages, libc::NFNL_MSG_BATCH_BEGIN);
        Self { table, messages, current: None, list: Vec::new() }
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
        self.end_message();
        nested(&mut self.list, ELEMENT, |list| nested(list, KEY, |list| netlink::push(list, VALUE, key)));
        self.push_message(DELETE_ELEMENTS, family, set);
    }

    pub fn flush(&mut self, family: Family, set: &str) {
        self.end_message();
        // A deletion without a list deletes all elements.
        self.push_message(DELETE_ELEMENTS, family, set);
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
            self.push_message(kind, first.key.family(), &first.set);
        }
    }

    fn push_message(&mut self, kind: u16, family: Family, set: &str) {
        let mut payload = vec![family.number(), 0, 0, 0];
        netlink::push_string(&mut payload, TABLE, self.table);
        netlink::push_string(&mut payload, SET, set);
        if !self.list.is_empty() {
            nested(&mut payload, ELEMENTS, |payload| payload.append(&mut self.list));
        }
        let flags = if kind == NEW_ELEMENTS { libc::NLM_F_CREATE | libc::NLM_F_EXCL } else { 0 };
        netlink::push_message(&mut self.messages, kind, flags, &payload);
    }

    /// Blocks while another program's transaction runs. After an error, the socket cannot be used again.
    pub fn commit(mut self, socket: &Socket) -> io::Result<()> {
        self.end_message();
        push_boundary(&mut self.messages, libc::NFNL_MSG_BATCH_END);
        // A transaction must be one datagram.
        if socket.send_buffer_size()? / 2 < self.messages.len() {
            enlarge_send_buffer(socket, self.messages.len())?;
        }
        socket.send(&self.messages)?;
        // The kernel has processed the batch when `send` returns, and responds only to report a failure.
        let mut response = [0; 64];
        socket.set_nonblocking(true)?;
        let received = io::Read::read(&mut &*socket, &mut response);
        socket.set_nonblocking(false)?;
        match received {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            Err(error) => Err(error),
            Ok(_) => Err(netlink::error_of(&response)),
        }
    }
}

fn enlarge_send_buffer(socket: &Socket, bytes: usize) -> io::Result<()> {
    // In a user namespace, the limit `net.core.wmem_max` applies.
    set_socket_send_buffer_size_force(socket, bytes).or_else(|_| socket.set_send_buffer_size(bytes))
}

fn push_boundary(messages: &mut Vec<u8>, kind: i32) {
    netlink::push_message(messages, kind as u16, 0, &[0, 0, 0, libc::NFNL_SUBSYS_NFTABLES as u8]);
}

/// Appends the attributes of an element, as the kernel takes and lists them.
pub fn push_element(bytes: &mut Vec<u8>, element: &Element) {
    push_key(bytes, element.key);
    let (code, chain) = match &element.value {
        Value::None => return,
        Value::Endpoint(endpoint) => {
            let fields = |bytes: &mut Vec<u8>| {
                push_address(bytes, endpoint.ip());
                push_field(bytes, &endpoint.port().to_be_bytes());
            };
            return nested(bytes, DATA, |bytes| attribute(bytes, VALUE, fields));
        }
        Value::Drop => (libc::NF_DROP, None),
        Value::Jump(chain) => (libc::NFT_JUMP, Some(chain)),
        Value::Goto(chain) => (libc::NFT_GOTO, Some(chain)),
    };
    let verdict = |bytes: &mut Vec<u8>| {
        netlink::push(bytes, VERDICT_CODE, &code.to_be_bytes());
        if let Some(chain) = chain {
            netlink::push_string(bytes, VERDICT_CHAIN, chain);
        }
    };
    nested(bytes, DATA, |bytes| nested(bytes, VERDICT, verdict));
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

fn push_address(bytes: &mut Vec<u8>, address: IpAddr) {
    match address {
        IpAddr::V4(address) => bytes.extend(address.octets()),
        IpAddr::V6(address) => bytes.extend(address.octets()),
    }
}

/// Each field of a concatenation fills whole registers of four bytes.
fn push_field(bytes: &mut Vec<u8>, field: &[u8]) {
    bytes.extend(field);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
}
