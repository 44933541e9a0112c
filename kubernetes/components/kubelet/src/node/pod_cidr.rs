//! Tells the runtime the node's pod ranges. containerd puts them into its CNI configuration template, if it has one.

use api_types::core::Node;
use tracing::warn;

use crate::runtime::Runtime;

/// The ranges that the runtime has accepted, and the last error that was logged.
#[derive(Default)]
pub struct PodCidr {
    accepted: String,
    logged: String,
}

impl PodCidr {
    /// A failed request is repeated by the next call.
    pub async fn update(&mut self, runtime: &Runtime, node: &Node) {
        let ranges = node.spec.pod_cidrs.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        if ranges.is_empty() || ranges == self.accepted {
            return;
        }
        match runtime.update_pod_cidr(&ranges).await {
            Ok(()) => self.accepted = ranges,
            Err(status) if status.message() == self.logged => {}
            Err(status) => {
                warn!(error = status.message(), ranges, "cannot give the runtime the pod ranges");
                self.logged = status.message().to_owned();
            }
        }
    }
}
