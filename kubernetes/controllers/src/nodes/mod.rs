//! Nodes: whether they are alive, what follows for their pods if not, and what each needs written about it.

mod health;
mod options;
mod pod_cidrs;
mod pod_cleanup;
mod taint_eviction;
mod taints;
mod ttl;
mod zones;

use schema::{Object, ObjectExt};

pub use health::NodeHealth;
pub use options::NodeOptions;
pub use pod_cidrs::{CidrError, PodCidrs};
pub use pod_cleanup::PodCleanup;
pub use taint_eviction::TaintEviction;
pub use ttl::SecretTtl;

/// An index: pods by their node.
fn by_node(pod: &Object) -> Vec<String> {
    vec![pod.text("/spec/nodeName").to_owned()]
}
