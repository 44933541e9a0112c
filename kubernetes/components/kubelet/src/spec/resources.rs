//! Requests and limits as integers, and their conversion to cgroup settings (`pkg/kubelet/cm/helpers_linux.go`).

use api_types::{
    ResourceList,
    core::{Container, Pod, PodQOSClass},
    rules::PodResourcesOptions,
};
use schema::Quantity;

const MIN_SHARES: i64 = 2;
const MAX_SHARES: i64 = 262_144;
/// The CFS period in microseconds.
pub const PERIOD: i64 = 100_000;
const MIN_QUOTA: i64 = 1000;

/// CPU in millicores, memory and ephemeral storage in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amounts {
    pub cpu: i64,
    pub memory: i64,
    pub storage: i64,
}

impl Amounts {
    pub fn get(&self, resource: &str) -> Option<i64> {
        match resource {
            "cpu" => Some(self.cpu),
            "memory" => Some(self.memory),
            "ephemeral-storage" => Some(self.storage),
            _ => None,
        }
    }
}

/// The settings of a cgroup. A quota or memory limit of zero means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub shares: Option<i64>,
    /// Microseconds per [`PERIOD`].
    pub quota: Option<i64>,
    pub memory: Option<i64>,
    pub processes: Option<i64>,
    /// The fields of [`super::memory_qos::MemoryBounds`], for cgroup v2.
    pub memory_min: Option<i64>,
    pub memory_low: Option<i64>,
    pub memory_high: Option<i64>,
}

impl Limits {
    /// The narrowest limits that allow both.
    pub(crate) fn widest(&self, other: &Self) -> Self {
        let limit = |one: Option<i64>, other: Option<i64>| match (one, other) {
            (Some(one), Some(other)) if one != 0 && other != 0 => Some(one.max(other)),
            (one, other) => one.or(other).map(|_| 0),
        };
        Self {
            shares: self.shares.max(other.shares),
            quota: limit(self.quota, other.quota),
            memory: limit(self.memory, other.memory),
            processes: None,
            memory_min: self.memory_min.max(other.memory_min),
            memory_low: self.memory_low.max(other.memory_low),
            memory_high: limit(self.memory_high, other.memory_high),
        }
    }
}

/// CPU is counted in millicores, and all other resources in whole units.
pub fn value(resource: &str, quantity: &Quantity) -> i64 {
    if resource == "cpu" { quantity.milli_value() } else { quantity.value() }
}

/// The [`value`] of a quantity's text.
pub fn parse(resource: &str, text: &str) -> Option<i64> {
    Some(value(resource, &text.parse().ok()?))
}

/// The [`value`] of a resource in a list.
pub fn amount(list: &ResourceList, resource: &str) -> Option<i64> {
    list.get(resource).map(|quantity| value(resource, quantity))
}

/// The pod's total request, with its overhead.
pub fn pod_request(pod: &Pod, resource: &str) -> i64 {
    amount(&pod.requests(&PodResourcesOptions::default()), resource).unwrap_or(0)
}

/// The pod's total limit, with its overhead. Containers without a limit add nothing.
pub fn pod_limit(pod: &Pod, resource: &str) -> i64 {
    amount(&pod.limits(&PodResourcesOptions::default()), resource).unwrap_or(0)
}

/// The limit in `spec.resources`.
pub fn pod_level_limit(pod: &Pod, resource: &str) -> Option<i64> {
    amount(&pod.spec.resources.as_ref()?.limits, resource)
}

/// A limit that the container lacks defaults to the pod-level limit. Zero means unlimited.
pub fn container_limit(pod: &Pod, container: &Container, resource: &str) -> i64 {
    let own = amount(&container.resources.limits, resource).filter(|limit| *limit != 0);
    own.or_else(|| pod_level_limit(pod, resource)).unwrap_or(0)
}

/// The limit of the pod's cgroup. It is zero (unlimited) unless the pod or each of its containers has a limit.
pub fn enforced_limit(pod: &Pod, resource: &str) -> i64 {
    let is_set = |limit: Option<i64>| limit.is_some_and(|limit| limit > 0);
    let mut containers = pod.spec.containers.iter().chain(&pod.spec.init_containers);
    let limited = is_set(pod_level_limit(pod, resource))
        || containers.all(|container| is_set(amount(&container.resources.limits, resource)));
    if limited { pod_limit(pod, resource) } else { 0 }
}

/// Upstream's `ResourceConfigForPod`.
pub fn cgroup_limits(pod: &Pod) -> Limits {
    if pod.qos_class() == PodQOSClass::BestEffort {
        return Limits { shares: Some(MIN_SHARES), ..Limits::default() };
    }
    Limits {
        shares: Some(shares(pod_request(pod, "cpu"))),
        quota: Some(quota(enforced_limit(pod, "cpu"))),
        memory: Some(enforced_limit(pod, "memory")),
        ..Limits::default()
    }
}

/// Upstream's `MilliCPUToShares`.
pub fn shares(milli_cpu: i64) -> i64 {
    (milli_cpu.saturating_mul(1024) / 1000).clamp(MIN_SHARES, MAX_SHARES)
}

/// Upstream's `MilliCPUToQuota`. Zero means unlimited.
pub fn quota(milli_cpu: i64) -> i64 {
    if milli_cpu == 0 { 0 } else { (milli_cpu.saturating_mul(PERIOD) / 1000).max(MIN_QUOTA) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_widest_limit_is_the_larger_one_or_unlimited() {
        let limits = |memory| Limits { memory: Some(memory), ..Limits::default() };
        assert_eq!(limits(5).widest(&limits(7)).memory, Some(7));
        assert_eq!(limits(0).widest(&limits(7)).memory, Some(0));
    }
}
