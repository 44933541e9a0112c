//! The elements of nftables sets and maps, and a transaction that changes them.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use ipnet::IpNet;

use super::{Commands, Family};

/// A transport protocol, with its IP protocol number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    Tcp = 6,
    Udp = 17,
    Sctp = 132,
}

impl Protocol {
    pub const ALL: [Self; 3] = [Self::Tcp, Self::Udp, Self::Sctp];

    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Key {
    Address(IpAddr),
    /// A source and a destination.
    Pair(IpAddr, IpAddr),
    Port(IpAddr, Protocol, u16),
    /// An address, a port and a number that `numgen` draws.
    Index(IpAddr, u16, u32),
    /// An address, a protocol, a port, and a network of sources as two fields: its first and its last address.
    Sources(IpAddr, Protocol, u16, IpNet),
}

impl Key {
    pub fn family(self) -> Family {
        let (Self::Address(address)
        | Self::Pair(address, _)
        | Self::Port(address, ..)
        | Self::Index(address, ..)
        | Self::Sources(address, ..)) = self;
        Family::of(address)
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => write!(f, "{address}"),
            Self::Pair(source, destination) => write!(f, "{source} . {destination}"),
            Self::Port(address, protocol, port) => write!(f, "{address} . {} . {port}", protocol.name()),
            Self::Index(address, port, index) => write!(f, "{address} . {port} . {index}"),
            Self::Sources(address, protocol, port, net) => {
                write!(f, "{address} . {} . {port} . {} . {}", protocol.name(), net.network(), net.broadcast())
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// An element of a set has no value.
    None,
    Endpoint(SocketAddr),
    Drop,
    Jump(Arc<str>),
    Goto(Arc<str>),
}

impl Value {
    /// The kernel's code of a verdict, and its chain.
    pub fn verdict(&self) -> Option<(i32, Option<&str>)> {
        match self {
            Self::None | Self::Endpoint(_) => None,
            Self::Drop => Some((libc::NF_DROP, None)),
            Self::Jump(chain) => Some((libc::NFT_JUMP, Some(chain))),
            Self::Goto(chain) => Some((libc::NFT_GOTO, Some(chain))),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Element {
    pub set: Arc<str>,
    pub key: Key,
    pub value: Value,
}

impl Element {
    pub fn is_in_set_of(&self, other: &Self) -> bool {
        self.set == other.set && self.key.family() == other.key.family()
    }
}

/// One atomic change of a table. Its parts are applied in the order of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    /// Changes of chains and of whole sets.
    pub commands: Commands,
    /// Elements that the table has, with the values that they have there.
    pub removed: Vec<Element>,
    /// Elements whose keys the table does not have.
    pub added: Vec<Element>,
}

impl Transaction {
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty() && self.removed.is_empty() && self.added.is_empty()
    }

    /// Renders the changes of elements as commands for `nft`.
    #[cfg(test)]
    pub fn text(&self, table: &str) -> String {
        use std::fmt::Write as _;
        let mut text = String::new();
        for (verb, elements) in [("delete", &self.removed), ("add", &self.added)] {
            for elements in elements.chunk_by(Element::is_in_set_of) {
                let ip = elements[0].key.family().name();
                let set = &elements[0].set;
                let _ = write!(text, "{verb} element {ip} {table} {set} {{");
                for (index, Element { key, value, .. }) in elements.iter().enumerate() {
                    let _ = write!(text, "{} {key}", if index == 0 { "" } else { "," });
                    let _ = match if verb == "add" { value } else { &Value::None } {
                        Value::None => Ok(()),
                        Value::Endpoint(endpoint) => write!(text, " : {} . {}", endpoint.ip(), endpoint.port()),
                        Value::Drop => write!(text, " : drop"),
                        Value::Jump(chain) => write!(text, " : jump {chain}"),
                        Value::Goto(chain) => write!(text, " : goto {chain}"),
                    };
                }
                text += " }\n";
            }
        }
        text
    }
}
