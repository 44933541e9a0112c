//! Which containers get CPUs, memory or devices of their own.

use api_types::core::{Container, Pod, PodQOSClass};

use super::resources::amount;

/// Whether the static CPU and memory managers handle the pod. They leave out pods with pod-level resources.
pub fn is_eligible(pod: &Pod) -> bool {
    let has_pod_level =
        pod.spec.resources.as_ref().is_some_and(|own| !own.requests.is_empty() || !own.limits.is_empty());
    !has_pod_level && pod.qos_class() == PodQOSClass::Guaranteed
}

/// The number of CPUs that the static CPU manager gives to the container.
pub fn cpus(pod: &Pod, container: &Container) -> i64 {
    let millis = amount(&container.resources.requests, "cpu").unwrap_or(0);
    if millis % 1000 == 0 && is_eligible(pod) { millis / 1000 } else { 0 }
}

/// The extended resources that the scheduler has satisfied with a ResourceClaim instead of a device plugin.
pub fn claimed_resources(pod: &Pod) -> impl Iterator<Item = &str> {
    let mappings = pod.status.extended_resource_claim_status.iter().flat_map(|status| &status.request_mappings);
    mappings.map(|mapping| mapping.resource_name.as_str())
}
