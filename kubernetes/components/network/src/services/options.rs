//! The service proxy's settings.

use std::{net::SocketAddr, time::Duration};

use api_client::metrics::Pages;
use ipnet::IpNet;
use tokio::sync::watch;

use super::Conntrack;
use crate::reachability::Machines;

#[derive(Clone, Debug)]
pub struct Options {
    /// The node's name.
    pub node: String,
    /// The cluster's pod CIDRs.
    pub pod_ranges: Vec<IpNet>,
    /// The cluster's Service CIDRs.
    pub service_ranges: Vec<IpNet>,
    pub node_ports: NodePorts,
    /// Whether all traffic to cluster IPs is masqueraded.
    pub masquerade_all: bool,
    /// The minimum time between two syncs: kube-proxy's `minSyncPeriod`.
    pub pause: Duration,
    /// The address that serves `/healthz` and `/livez`.
    pub healthz: Option<SocketAddr>,
    /// The address that serves `/metrics`.
    pub metrics: Option<SocketAddr>,
    /// Gets the same metrics as the page `kube-proxy`.
    pub metrics_pages: Pages,
    /// Whether it is an error if `healthz` or `metrics` cannot be bound.
    pub must_listen: bool,
    pub conntrack: Conntrack,
    /// Whether the proxy only applies `conntrack` and then returns.
    pub init_only: bool,
    /// The OOM score adjustment, which applies to the whole process.
    pub oom_score_adj: Option<i64>,
    /// Whether the rules of a kube-proxy that ran here before are removed.
    pub replaces_kube_proxy: bool,
    /// Whether Rudder's own load balancer serves the Services that name no class. Their source ranges then hold at
    /// their node ports and `externalIPs` too.
    pub has_balancer: watch::Receiver<bool>,
    /// Whether `externalIPs` are kept from the nodes' own ports. The shared informers must then watch all Nodes.
    pub reserves_ports: bool,
    /// The machines whose endpoints get traffic only if a Service has no others.
    pub avoided: watch::Receiver<Machines>,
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
            metrics_pages: Pages::default(),
            must_listen: false,
            conntrack: Conntrack::default(),
            init_only: false,
            oom_score_adj: None,
            replaces_kube_proxy: false,
            has_balancer: watch::channel(false).1,
            reserves_ports: false,
            avoided: watch::channel(Machines::new()).1,
        }
    }
}

/// The addresses on which node ports are served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodePorts {
    /// The InternalIPs in the Node's status.
    Primary,
    /// All addresses of the node's interfaces that are in these ranges.
    Within(Vec<IpNet>),
}
