//! The route table, into which Ingresses and Gateway routes are both compiled. A node sends it to its proxy. Both ends
//! are the same program, so the format may change freely.

mod backend;
mod filter;
mod route;
mod script;
mod update;

use std::{collections::BTreeMap, net::IpAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

pub use self::{backend::*, filter::*, route::*, script::*, update::*};

#[derive(Clone, Default, PartialEq)]
pub struct Config {
    pub settings: Settings,
    /// By the port on which the proxy listens: 80, 443, or a node port of a Gateway's Service.
    pub frontends: BTreeMap<u16, Frontend>,
    pub sites: BTreeMap<SiteKey, Site>,
    /// Chains with their keys, by the name that sites and backends use.
    pub certificates: BTreeMap<String, Pem>,
    /// CA certificates in PEM, by the name that sites and backends use.
    pub authorities: BTreeMap<String, String>,
    /// By the name that routes use. Requests for one that is missing get 503.
    pub backends: BTreeMap<String, Backend>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// The networks whose forwarding headers are believed, and say who the client is.
    pub trusted_proxies: Vec<IpNet>,
    /// The networks whose connections begin with a header of the PROXY protocol.
    pub proxy_protocol: Vec<IpNet>,
    pub has_access_log: bool,
    pub compresses: bool,
    /// In bytes. Without it, the proxy derives a limit from its cgroup's or the machine's memory.
    pub memory_limit: Option<u64>,
    pub reach: Reach,
    /// Whether the setting `isolate-namespaces` is off.
    pub shares_hosts: bool,
    /// The node's InternalIPs. Like other node ports, those of Gateways are served only there.
    pub node_port_addresses: Vec<IpAddr>,
    /// If present, only these networks, the nodes and the pods may connect to ports 80 and 443.
    pub source_ranges: Option<Vec<IpNet>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Frontend {
    pub transport: Transport,
    /// The port that clients connect to, for redirects and forwarding headers.
    pub public_port: u16,
    /// A hash of the UID of the Gateway that has the port, or 0 on the shared ports.
    pub gateway: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Transport {
    Http,
    /// The server name selects a site, whose [`Site::tls`] and [`Site::stream`] say what follows.
    Tls,
    /// Every connection goes to the [`Site::stream`] of [`ANY_HOST`].
    Tcp,
}

/// A request goes to the site with its exact host, else the longest wildcard that covers it, else [`ANY_HOST`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SiteKey {
    pub port: u16,
    /// In lower case: a name, a wildcard such as `*.example.com`, or [`ANY_HOST`].
    pub host: String,
}

pub const ANY_HOST: &str = "";

/// Returns the wildcard that stands for a host's first label.
pub fn wildcard_of(host: &str) -> Option<String> {
    let (label, domain) = host.split_once('.')?;
    (!label.is_empty() && label != "*").then(|| format!("*.{domain}"))
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Site {
    /// The first route that matches is taken.
    pub routes: Vec<Route>,
    /// Its [`Filter::Script`] runs before a route is selected. Its other filters apply only if that script answers.
    pub script: Option<Box<Route>>,
    /// The host of the site, on the same port, whose routes are tried if none of these matches. It is less specific.
    pub fallback: Option<String>,
    /// Whether a wildcard stands for any number of labels, as in a Gateway, or for one, as in an Ingress.
    pub is_deep_wildcard: bool,
    /// How TLS is terminated. Without it, a TLS connection is passed to `stream` unread, or else closed.
    pub tls: Option<Tls>,
    /// If present, connections are not read as HTTP, but copied to one of these.
    pub stream: Option<Stream>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Tls {
    /// The first that suits the client is presented, else the first. Without any, a self-signed one is.
    pub certificates: Vec<String>,
    pub client_auth: Option<ClientAuth>,
    /// The Gateway's listener. A request gets 421 if its host and the connection's server name select sites with
    /// different listeners or `client_auth`, or, with HTTP/2 and isolated namespaces, different `certificates`.
    pub listener: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClientAuth {
    /// A key of [`Config::authorities`]. If it is missing or unreadable, no client is valid.
    pub authority: String,
    /// Whether the handshake fails without a valid certificate. Otherwise [`Filter::ClientCertificate`] may decide.
    pub is_required: bool,
    /// Revocation lists in PEM.
    pub revoked: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stream {
    pub source: Source,
    /// Only [`Filter::Addresses`] applies.
    pub filters: Vec<Filter>,
    pub targets: Vec<Target>,
}

#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Pem {
    pub chain: String,
    pub key: String,
}
