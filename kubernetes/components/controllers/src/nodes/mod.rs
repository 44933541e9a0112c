//! The node controllers.
//!
//! | controller | where |
//! |---|---|
//! | node-lifecycle | `lifecycle.rs`, with `taints.rs` and `zones.rs` |
//! | taint-eviction | `taint_eviction.rs` |
//! | node-ipam | `ipam.rs` |
//! | pod-garbage-collector | `pod_gc.rs` |
//! | ttl | `ttl.rs` |

mod ipam;
mod lifecycle;
mod options;
mod pod_gc;
mod taint_eviction;
mod taints;
mod ttl;
mod zones;

use api_client::Patch;
use api_types::{
    Json,
    core::{Node, NodeConditionType, Pod, PodCondition, PodConditionType, PodStatus},
    meta::ConditionStatus,
};
use serde_json::json;
use time::OffsetDateTime;

use crate::runner::Write;
pub use ipam::{CidrError, NodeIpam};
pub use lifecycle::NodeLifecycle;
pub use options::NodeOptions;
pub use pod_gc::PodGc;
pub use taint_eviction::TaintEviction;
pub use ttl::NodeTtl;

/// Whether an administrator has declared that the node is shut down.
pub fn is_out_of_service(node: &Node) -> bool {
    node.spec.taints.iter().any(|taint| taint.key == taints::OUT_OF_SERVICE)
}

pub fn is_ready(node: &Node) -> bool {
    node.status.conditions.is_true(NodeConditionType::Ready)
}

pub fn disruption_target(reason: &str, message: &str, now: OffsetDateTime) -> PodCondition {
    PodCondition {
        type_: PodConditionType::DisruptionTarget,
        status: ConditionStatus::True,
        reason: reason.into(),
        message: message.into(),
        last_transition_time: Some(now.into()),
        ..PodCondition::default()
    }
}

/// Merges the fields that are set in `changes` into the pod's status.
pub fn patch_pod_status(pod: &Pod, changes: &PodStatus) -> Write {
    Write::patch_status(pod, Patch::Strategic(json!({"status": changes.to_json()})))
}
