//! The Node object, its Lease, and the facts about the machine that they report.

pub mod address;
mod conditions;
mod lease;
pub mod machine;
mod memory;
mod pod_cidr;
pub mod preflight;
pub mod resolver;
mod runtime_state;
mod status;
mod sync;
mod user_namespace;

use api_types::core::ObjectReference;

pub use lease::renew_lease;
pub use memory::regular_memory;
pub use runtime_state::{RuntimeState, monitor_runtime};
pub use status::{StatusSources, VERSION, allocatable, default_labels};
pub use sync::sync_status;

/// The optional features that this kubelet implements, sorted. The scheduler keeps away pods that need others.
pub const DECLARED_FEATURES: &[&str] = &[
    "InPlacePodLevelResourcesVerticalScaling",
    "InPlacePodVerticalScalingInitContainers",
    "RestartAllContainersOnContainerExits",
];

/// The object that events about the node refer to. As upstream, it has the node's name as its uid.
pub fn reference(name: &str) -> ObjectReference {
    ObjectReference {
        kind: "Node".into(),
        api_version: "v1".into(),
        name: name.into(),
        uid: name.into(),
        ..ObjectReference::default()
    }
}
