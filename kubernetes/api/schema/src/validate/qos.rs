//! The QoS class of a JSON pod.

use serde_json::Value;

use crate::pod_resources::{JsonPod, compute_qos_class};

/// Computes the class from the pod's spec: `Guaranteed`, `Burstable` or `BestEffort`.
pub fn of_pod(pod: &Value) -> &'static str {
    compute_qos_class(&JsonPod::new(pod)).as_str()
}
