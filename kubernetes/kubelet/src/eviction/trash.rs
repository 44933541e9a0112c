//! The trash of local-path volumes. The controllers empty it when the node reports disk pressure, and evictions wait.

use std::time::Duration;

use api_types::{ApiObject, core::Node};

use crate::host::Host;

/// The longest that evictions wait. The controllers may be down, or a removal may hang.
pub const WAIT_MAX: Duration = Duration::from_secs(300);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// The node annotation that the controllers keep while the node has volumes in the trash or being removed.
const HAS_TRASH: &str = "rudder.io/has-trash";

pub async fn has_volumes(host: &Host) -> bool {
    let nodes = host.client.api::<Node>();
    // The cached node may not show yet that a claim was deleted, or that the trash is empty.
    match tokio::time::timeout(READ_TIMEOUT, nodes.get("", &host.options.node_name)).await {
        Ok(Ok(node)) => node.annotation(HAS_TRASH).is_some(),
        _ => host.cached_node().annotation(HAS_TRASH).is_some(),
    }
}
