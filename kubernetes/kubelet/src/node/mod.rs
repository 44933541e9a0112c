//! The Node object, and the lease that says the node lives.

pub mod address;
mod lease;
pub mod machine;
pub mod preflight;
pub mod resolver;
mod runtime;
mod status;

pub use lease::keep as keep_lease;
pub use runtime::{Health, follow as follow_runtime};
pub use status::{Node, allocatable, keep as keep_status, own_labels};

use schema::Object;
use serde_json::json;

/// The optional features that this kubelet implements, sorted. The scheduler keeps pods that need others away.
pub const DECLARED_FEATURES: &[&str] =
    &["InPlacePodVerticalScalingInitContainers", "RestartAllContainersOnContainerExits"];

/// What events about the node name. Its uid is its name, as in the stock kubelet.
pub fn reference(name: &str) -> Object {
    json!({"kind": "Node", "apiVersion": "v1", "metadata": {"name": name, "uid": name}})
}
