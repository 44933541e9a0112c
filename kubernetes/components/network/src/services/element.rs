//! The elements of the table's sets and maps for a Service port.

use std::{collections::BTreeMap, net::SocketAddr};

use super::{
    port::{Frontend, ServicePort},
    sticky,
    table::Chain,
};
use crate::kernel::{
    Field, Protocol,
    command::{SetType, Values},
    element::{self, Element, Key},
};

/// The key of a frontend.
pub const FRONTEND: &[Field] = &[Field::Destination, Field::Protocol, Field::Port];

/// The table's sets and maps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Set {
    /// Address, port and index -> endpoint.
    Endpoints(Protocol),
    /// The same for external clients of a Service with `externalTrafficPolicy: Local`.
    LocalEndpoints(Protocol),
    /// Frontend -> the chain that picks one of its endpoints.
    Services,
    LocalServices,
    /// Frontend without endpoints -> reject or drop.
    NoEndpoints,
    ClusterIps,
    /// External frontend -> the chain that masquerades its clients.
    External,
    Hairpins,
    Firewalled,
    /// The source ranges of each firewalled frontend.
    Allowed,
    /// Frontend -> the chain that records a client's endpoint for session affinity.
    Affinity,
}

impl Set {
    pub const ALL: [Self; 15] = [
        Self::Endpoints(Protocol::Tcp),
        Self::Endpoints(Protocol::Udp),
        Self::Endpoints(Protocol::Sctp),
        Self::LocalEndpoints(Protocol::Tcp),
        Self::LocalEndpoints(Protocol::Udp),
        Self::LocalEndpoints(Protocol::Sctp),
        Self::Services,
        Self::LocalServices,
        Self::NoEndpoints,
        Self::ClusterIps,
        Self::External,
        Self::Hairpins,
        Self::Firewalled,
        Self::Allowed,
        Self::Affinity,
    ];

    pub fn kind(self) -> SetType {
        use Field::{Destination, Port, Random, Source};
        match self {
            Self::Endpoints(protocol) | Self::LocalEndpoints(protocol) => {
                SetType { protocol: Some(protocol), ..SetType::new(&[Destination, Port, Random(2)], Values::Endpoints) }
            }
            Self::Services | Self::LocalServices | Self::NoEndpoints | Self::External | Self::Affinity => {
                SetType::new(FRONTEND, Values::Verdicts)
            }
            Self::ClusterIps => SetType::new(&[Destination], Values::None),
            Self::Hairpins => SetType::new(&[Source, Destination], Values::None),
            Self::Firewalled => SetType::new(FRONTEND, Values::None),
            Self::Allowed => SetType::new(&[Destination, Field::Protocol, Port, Source, Source], Values::None),
        }
    }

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
            Self::NoEndpoints => "unserved",
            Self::ClusterIps => "cluster-ips",
            Self::External => "external",
            Self::Hairpins => "hairpins",
            Self::Firewalled => "guarded",
            Self::Allowed => "allowed-sources",
            Self::Affinity => "remembered",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value {
    /// An element of a set, which has no value.
    Member,
    Endpoint(SocketAddr),
    Chain(Chain),
    Drop,
}

pub type Elements = BTreeMap<(Set, Key), Value>;

/// Converts an entry of [`Elements`] for the kernel.
pub fn to_element(((set, key), value): ((Set, Key), Value)) -> Element {
    let value = match value {
        Value::Member => element::Value::None,
        Value::Endpoint(address) => element::Value::Endpoint(address),
        Value::Chain(chain @ (Chain::RecordAffinity(_) | Chain::Masquerade | Chain::MasqueradeOwn)) => {
            element::Value::Jump(chain.to_string().into())
        }
        Value::Chain(chain) => element::Value::Goto(chain.to_string().into()),
        Value::Drop => element::Value::Drop,
    };
    Element { set: set.name().into(), key, value }
}

/// The elements that other ports and Services may need too.
pub fn shared_elements(ports: &[ServicePort]) -> impl Iterator<Item = (Set, Key)> {
    ports.iter().flat_map(|port| {
        let hairpins = port.hairpins.iter().map(|address| (Set::Hairpins, Key::Pair(*address, *address)));
        hairpins.chain([(Set::ClusterIps, Key::Address(port.cluster.address))])
    })
}

/// The elements that belong to these ports alone.
pub fn elements(ports: &[ServicePort]) -> Elements {
    let mut elements = Elements::new();
    for_each_element(ports, |set, key, value| {
        elements.insert((set, key), value);
    });
    elements
}

/// Like [`elements`], without collecting them.
pub fn for_each_element(ports: &[ServicePort], mut put: impl FnMut(Set, Key, Value)) {
    ports.iter().for_each(|port| add_port(port, &mut put));
}

fn add_port(port: &ServicePort, put: &mut impl FnMut(Set, Key, Value)) {
    let protocol = port.cluster.protocol;
    for frontend in &port.firewalled {
        put(Set::Firewalled, frontend.key(), Value::Member);
        for range in &port.source_ranges {
            put(Set::Allowed, Key::Sources(frontend.address, frontend.protocol, frontend.port, *range), Value::Member);
        }
    }

    let mut serve = |frontend: &Frontend, is_local: bool| {
        let endpoints = if is_local { &port.local_endpoints } else { &port.cluster_endpoints };
        if endpoints.is_empty() {
            let verdict = if port.has_endpoints { Value::Drop } else { Value::Chain(Chain::Reject) };
            return put(Set::NoEndpoints, frontend.key(), verdict);
        }
        if let Some(chain) = sticky::chain(port, is_local) {
            return put(Set::Services, frontend.key(), Value::Chain(chain));
        }
        let sticky = port.affinity.is_some();
        put(Set::Services, frontend.key(), Value::Chain(Chain::pick(protocol, endpoints.len(), sticky, false)));
        add_indexed(frontend, endpoints, |key, value| put(Set::Endpoints(protocol), key, value));
        if let Some(seconds) = port.affinity {
            put(Set::Affinity, frontend.key(), Value::Chain(Chain::RecordAffinity(seconds)));
        }
    };
    serve(&port.cluster, port.internal_policy_local);
    for frontend in &port.external {
        // Traffic from inside the cluster goes to all endpoints, whatever the external traffic policy is.
        serve(frontend, false);
    }

    for frontend in &port.external {
        let masquerade = if port.external_policy_local { Chain::MasqueradeOwn } else { Chain::Masquerade };
        put(Set::External, frontend.key(), Value::Chain(masquerade));
        if !port.external_policy_local || !port.has_endpoints {
            continue;
        }
        if port.local_endpoints.is_empty() {
            put(Set::LocalServices, frontend.key(), Value::Drop);
            continue;
        }
        if let Some(chain) = sticky::chain(port, true) {
            put(Set::LocalServices, frontend.key(), Value::Chain(chain));
            continue;
        }
        let pick = Chain::pick(protocol, port.local_endpoints.len(), port.affinity.is_some(), true);
        put(Set::LocalServices, frontend.key(), Value::Chain(pick));
        add_indexed(frontend, &port.local_endpoints, |key, value| put(Set::LocalEndpoints(protocol), key, value));
    }
}

fn add_indexed(frontend: &Frontend, endpoints: &[SocketAddr], mut put: impl FnMut(Key, Value)) {
    for (index, endpoint) in (0..).zip(endpoints) {
        put(Key::Index(frontend.address, frontend.port, index), Value::Endpoint(*endpoint));
    }
}
