//! The node controllers.
//!
//! | controller | where |
//! |---|---|
//! | node-lifecycle | `lifecycle.rs`, with `heartbeats.rs`, `taints.rs`, `zones.rs` and `silence.rs` |
//! | taint-eviction | `taint_eviction.rs`, with `replaceable.rs` |
//! | node-ipam | `ipam.rs` |
//! | pod-garbage-collector | `pod_gc.rs` |
//! | ttl | `ttl.rs` |

mod heartbeats;
mod ipam;
mod lifecycle;
mod options;
mod pod_gc;
mod replaceable;
mod silence;
mod taint_eviction;
mod taints;
mod ttl;
mod zones;

use api_client::Patch;
use api_types::{
    BuiltIn, Json,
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
pub use silence::report as report_silent_machines;
pub use taint_eviction::TaintEviction;
pub use ttl::NodeTtl;

const LEASE_NAMESPACE: &str = "kube-node-lease";

/// Whether the servers agree that the node's machine is off or cut off.
fn is_lost(node: &Node) -> bool {
    node.status.conditions.is_true(silence::MACHINE_LOST)
}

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

/// The patch conflicts if the kubelet has reported since `object` was cached.
fn patch_conditions<K: BuiltIn>(object: &K, conditions: &dyn Json) -> Write {
    let patch = Patch::Strategic(json!({"status": {"conditions": conditions.to_json()}}));
    Write::patch_status(object, patch.with_resource_version(object.resource_version()))
}

/// Merges the fields that are set in `changes` into the pod's status.
pub fn patch_pod_status(pod: &Pod, changes: &PodStatus) -> Write {
    Write::patch_status(pod, Patch::Strategic(json!({"status": changes.to_json()})))
}
