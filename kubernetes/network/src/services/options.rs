//! What the proxy is told at its start.

use std::{net::SocketAddr, time::Duration};

use ipnet::IpNet;

use super::Conntrack;

#[derive(Clone, Debug)]
pub struct Options {
    /// The node's name.
    pub node: String,
    /// All pods' addresses.
    pub pod_ranges: Vec<IpNet>,
    /// All services' addresses.
    pub service_ranges: Vec<IpNet>,
    pub node_ports: NodePorts,
    /// Whether clients of cluster addresses are always seen as this node.
    pub masquerade_all: bool,
    /// The least time between two changes of the table.
    pub pause: Duration,
    /// Where `/healthz` and `/livez` answer.
    pub healthz: Option<SocketAddr>,
    /// Where `/metrics` answers.
    pub metrics: Option<SocketAddr>,
    /// Whether it is an error if `healthz` or `metrics` cannot be bound.
    pub must_listen: bool,
    pub conntrack: Conntrack,
    /// Apply `conntrack`, and end.
    pub init_only: bool,
    /// For the whole process.
    pub oom_score_adj: Option<i64>,
    /// Whether the rules of a kube-proxy that ran here before are removed.
    pub replaces_kube_proxy: bool,
}

impl Options {
    pub fn new(node: impl Into<String>) -> Self {
        Self {
            node: node.into(),
            pod_ranges: Vec::new(),
            service_ranges: Vec::new(),
            node_ports: NodePorts::Primary,
            masquerade_all: false,
            pause: Duration::ZERO,
            healthz: Some(([0, 0, 0, 0], 10256).into()),
            metrics: Some(([127, 0, 0, 1], 10249).into()),
            must_listen: false,
            conntrack: Conntrack::default(),
            init_only: false,
            oom_score_adj: None,
            replaces_kube_proxy: false,
        }
    }
}

/// The node's addresses that node ports answer on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodePorts {
    /// Those in the Node's status.
    Primary,
    /// All of its interfaces' in these ranges.
    Within(Vec<IpNet>),
}
