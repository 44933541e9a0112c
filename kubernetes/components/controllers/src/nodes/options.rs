//! Settings of the node controllers.

use std::time::Duration;

/// The defaults are those of kube-controller-manager.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The prefix length of a node's pod CIDR.
    pub cidr_mask_size_ipv4: u8,
    pub cidr_mask_size_ipv6: u8,
    /// No node's pod CIDR overlaps these.
    pub service_cidrs: Vec<String>,
    /// How long a node may send no heartbeat before its conditions become `Unknown`.
    pub monitor_grace_period: Duration,
    /// The same for a node that has never reported a status.
    pub startup_grace_period: Duration,
    /// How many terminated pods are kept. `None` keeps all.
    pub terminated_pod_threshold: Option<usize>,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self {
            cidr_mask_size_ipv4: 24,
            cidr_mask_size_ipv6: 64,
            service_cidrs: Vec::new(),
            monitor_grace_period: Duration::from_secs(50),
            startup_grace_period: Duration::from_secs(60),
            terminated_pod_threshold: Some(12_500),
        }
    }
}
