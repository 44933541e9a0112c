//! The elements of the table's sets and maps that a service's port needs.

use std::{
    collections::BTreeMap,
    fmt::{self, Write as _},
    net::{IpAddr, SocketAddr},
};

use super::{
    port::{Frontend, Protocol, ServicePort},
    table::Chain,
};
use crate::nft::Family;

/// The sets and maps, by the names that they have in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Set {
    /// Address, port and number -> endpoint.
    Endpoints(Protocol),
    /// The same for outside clients of a service that keeps them on this node.
    LocalEndpoints(Protocol),
    /// Frontend -> the chain that picks one of so many endpoints.
    Services,
    LocalServices,
    /// Frontend -> what becomes of traffic that no endpoint takes.
    Unserved,
    ClusterIps,
    /// Frontend -> whether its clients keep their address.
    External,
    Hairpins,
    Guarded,
    /// One for each protocol: with `meta l4proto` in a key of ranges, nft 1.0.6 makes a rule that Linux 7.3 refuses.
    Allowed(Protocol),
    /// Frontend -> the chain that remembers which endpoint a client got.
    Remembered,
}

impl Set {
    pub const ALL: [Self; 17] = [
        Self::Endpoints(Protocol::Tcp),
        Self::Endpoints(Protocol::Udp),
        Self::Endpoints(Protocol::Sctp),
        Self::LocalEndpoints(Protocol::Tcp),
        Self::LocalEndpoints(Protocol::Udp),
        Self::LocalEndpoints(Protocol::Sctp),
        Self::Services,
        Self::LocalServices,
        Self::Unserved,
        Self::ClusterIps,
        Self::External,
        Self::Hairpins,
        Self::Guarded,
        Self::Allowed(Protocol::Tcp),
        Self::Allowed(Protocol::Udp),
        Self::Allowed(Protocol::Sctp),
        Self::Remembered,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Endpoints(Protocol::Tcp) => "tcp-endpoints",
            Self::Endpoints(Protocol::Udp) => "udp-endpoints",
            Self::Endpoints(Protocol::Sctp) => "sctp-endpoints",
            Self::LocalEndpoints(Protocol::Tcp) => "local-tcp-endpoints",
            Self::LocalEndpoints(Protocol::Udp) => "local-udp-endpoints",
            Self::LocalEndpoints(Protocol::Sctp) => "local-sctp-endpoints",
            Self::Services => "services",
            Self::LocalServices => "local-services",
            Self::Unserved => "unserved",
            Self::ClusterIps => "cluster-ips",
            Self::External => "external",
            Self::Hairpins => "hairpins",
            Self::Guarded => "guarded",
            Self::Allowed(Protocol::Tcp) => "tcp-allowed",
            Self::Allowed(Protocol::Udp) => "udp-allowed",
            Self::Allowed(Protocol::Sctp) => "sctp-allowed",
            Self::Remembered => "remembered",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value {
    /// A set's element has none.
    Member,
    To(SocketAddr),
    Go(Chain),
    Drop,
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member => Ok(()),
            Self::To(address) => write!(f, " : {} . {}", address.ip(), address.port()),
            Self::Go(chain @ (Chain::Remember(_) | Chain::Masquerade | Chain::MasqueradeOwn)) => {
                write!(f, " : jump {chain}")
            }
            Self::Go(chain) => write!(f, " : goto {chain}"),
            Self::Drop => f.write_str(" : drop"),
        }
    }
}

pub type Elements = BTreeMap<(Family, Set, String), Value>;

pub fn elements(ports: &[ServicePort]) -> Elements {
    let mut elements = Elements::new();
    for port in ports {
        of_port(port, &mut elements);
    }
    elements
}

fn of_port(port: &ServicePort, elements: &mut Elements) {
    let family = Family::of(port.cluster.address);
    let protocol = port.cluster.protocol;
    let mut put = |set: Set, key: String, value: Value| {
        elements.insert((family, set, key), value);
    };
    put(Set::ClusterIps, port.cluster.address.to_string(), Value::Member);
    for address in &port.hairpins {
        put(Set::Hairpins, hairpin(*address), Value::Member);
    }
    for frontend in &port.guarded {
        put(Set::Guarded, frontend.to_string(), Value::Member);
        for range in &port.sources {
            put(
                Set::Allowed(frontend.protocol),
                format!("{} . {} . {range}", frontend.address, frontend.port),
                Value::Member,
            );
        }
    }

    let mut serve = |frontend: &Frontend, here: bool| {
        let endpoints = if here { &port.here } else { &port.anywhere };
        if endpoints.is_empty() {
            let fate = if port.served { Value::Drop } else { Value::Go(Chain::Refuse) };
            return put(Set::Unserved, frontend.to_string(), fate);
        }
        let sticky = port.affinity.is_some();
        put(Set::Services, frontend.to_string(), Value::Go(Chain::pick(protocol, endpoints.len(), sticky, false)));
        numbered(frontend, endpoints, |key, value| put(Set::Endpoints(protocol), key, value));
        if let Some(seconds) = port.affinity {
            put(Set::Remembered, frontend.to_string(), Value::Go(Chain::Remember(seconds)));
        }
    };
    serve(&port.cluster, port.internal_here);
    for frontend in &port.external {
        // What comes from the cluster itself goes to all endpoints, whatever the policy.
        serve(frontend, false);
    }

    for frontend in &port.external {
        let keeps_address = if port.external_here { Chain::MasqueradeOwn } else { Chain::Masquerade };
        put(Set::External, frontend.to_string(), Value::Go(keeps_address));
        if !port.external_here || !port.served {
            continue;
        }
        if port.here.is_empty() {
            put(Set::LocalServices, frontend.to_string(), Value::Drop);
            continue;
        }
        let pick = Chain::pick(protocol, port.here.len(), port.affinity.is_some(), true);
        put(Set::LocalServices, frontend.to_string(), Value::Go(pick));
        numbered(frontend, &port.here, |key, value| put(Set::LocalEndpoints(protocol), key, value));
    }
}

fn numbered(frontend: &Frontend, endpoints: &[SocketAddr], mut put: impl FnMut(String, Value)) {
    for (number, endpoint) in endpoints.iter().enumerate() {
        put(format!("{} . {} . {number}", frontend.address, frontend.port), Value::To(*endpoint));
    }
}

pub fn hairpin(address: IpAddr) -> String {
    format!("{address} . {address}")
}

/// One command for each set that has any of these elements.
pub fn commands<'a>(
    verb: &str,
    table: &str,
    elements: impl IntoIterator<Item = (&'a (Family, Set, String), &'a Value)>,
) -> String {
    let mut text = String::new();
    let mut last = None;
    for ((family, set, key), value) in elements {
        if last == Some((*family, *set)) {
            text += ", ";
        } else {
            if last.is_some() {
                text += " }\n";
            }
            last = Some((*family, *set));
            let _ = write!(text, "{verb} element {} {table} {} {{ ", family.name(), set.name());
        }
        text += key;
        if verb == "add" {
            let _ = write!(text, "{value}");
        }
    }
    if last.is_some() {
        text += " }\n";
    }
    text
}
