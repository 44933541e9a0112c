//! The servers that requests are sent to.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Backend {
    pub endpoints: Vec<SocketAddr>,
    /// In place of `endpoints`: a name outside the cluster, or an address, with its port. It comes from a tenant, so
    /// [`Reach`] limits it.
    pub external: Option<(String, u16)>,
    /// Whether the endpoints speak HTTP/2.
    pub is_http2: bool,
    pub tls: Option<BackendTls>,
    /// Whether a client address keeps its endpoint.
    pub has_affinity: bool,
}

/// Where an external name may lead. Without any entry, that is the public addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Reach {
    /// The private networks that an administrator allows.
    pub allowed: Vec<IpNet>,
    /// The nodes' addresses, which count as private.
    pub nodes: BTreeSet<IpAddr>,
    /// The ranges of pods and Services, which nothing allows: the node's connections pass NetworkPolicies.
    pub cluster: Vec<IpNet>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackendTls {
    pub server_name: Option<String>,
    pub trust: Trust,
    /// The certificate must have one of these DNS names or URIs. Without any, it must have `server_name`.
    pub names: Vec<String>,
    /// A key of [`super::Config::certificates`].
    pub client_certificate: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Trust {
    /// The machine's CA certificates.
    #[default]
    System,
    /// A key of [`super::Config::authorities`]. If it is missing or unreadable, no server is trusted.
    Authority(String),
    /// The certificate is not checked, which is ingress-nginx's default.
    Unverified,
}
