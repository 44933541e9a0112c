//! Memory QoS: what cgroup v2 protects from reclaim, and the usage above which it throttles.

use api_types::core::{Container, Pod, PodQOSClass};

use super::resources::{amount, enforced_limit, pod_level_limit, pod_request};

/// The node's settings. The default neither protects nor throttles.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct MemoryQos {
    /// Where throttling begins between the request (0) and the limit (1).
    pub throttling_factor: Option<f64>,
    /// Whether requests are protected from reclaim.
    pub reserves_requests: bool,
}

/// `memory.min`, `memory.low` and `memory.high` in bytes. Zero is the kernel's default: no protection, no throttling.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryBounds {
    pub min: i64,
    pub low: i64,
    pub high: i64,
}

impl MemoryQos {
    /// `allocatable` stands in for a missing limit.
    pub fn of_container(self, pod: &Pod, container: &Container, allocatable: i64) -> MemoryBounds {
        let request = amount(&container.resources.requests, "memory").unwrap_or(0);
        let high = match amount(&container.resources.limits, "memory").unwrap_or(0) {
            // The pod's cgroup throttles this container.
            0 if pod_level_limit(pod, "memory").is_some_and(|limit| limit > 0) => 0,
            0 => self.high(request, allocatable),
            limit => self.high(request, limit),
        };
        MemoryBounds { high, ..self.protection(pod, request) }
    }

    /// Only a pod with pod-level resources is throttled as a whole.
    pub fn of_pod(self, pod: &Pod) -> MemoryBounds {
        let request = pod_request(pod, "memory");
        let has_own = pod.spec.resources.as_ref().is_some_and(|own| !own.requests.is_empty() || !own.limits.is_empty());
        let high = if has_own { self.high(request, enforced_limit(pod, "memory")) } else { 0 };
        MemoryBounds { high, ..self.protection(pod, request) }
    }

    fn protection(self, pod: &Pod, request: i64) -> MemoryBounds {
        let none = MemoryBounds::default();
        if !self.reserves_requests {
            return none;
        }
        match pod.qos_class() {
            PodQOSClass::Guaranteed => MemoryBounds { min: request, ..none },
            PodQOSClass::Burstable => MemoryBounds { low: request, ..none },
            _ => none,
        }
    }

    /// Zero unless a page boundary above the request results.
    fn high(self, request: i64, limit: i64) -> i64 {
        let Some(factor) = self.throttling_factor else { return 0 };
        let page = procfs::page_size() as i64;
        let room = limit.saturating_sub(request) as f64 * factor;
        let high = request.saturating_add(room as i64) / page * page;
        if high > request { high } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::spec::fixture;

    const MIB: i64 = 1 << 20;
    const BOTH: MemoryQos = MemoryQos { throttling_factor: Some(0.5), reserves_requests: true };

    fn pod(of_pod: Value, of_container: Value) -> Pod {
        fixture(json!({"spec": {"resources": of_pod, "containers": [{"resources": of_container}]}}))
    }

    fn memory(request: &str, limit: &str) -> Value {
        json!({"requests": {"cpu": "1", "memory": request}, "limits": {"cpu": "1", "memory": limit}})
    }

    fn mebibytes(bounds: MemoryBounds) -> [i64; 3] {
        [bounds.min, bounds.low, bounds.high].map(|bytes| bytes / MIB)
    }

    #[test]
    fn each_qos_class_has_its_bounds() {
        for (pod, of_pod, of_container) in [
            (pod(Value::Null, memory("256Mi", "256Mi")), [256, 0, 0], [256, 0, 0]),
            (pod(Value::Null, memory("128Mi", "256Mi")), [0, 128, 0], [0, 128, 192]),
            (pod(Value::Null, json!({"requests": {"memory": "128Mi"}})), [0, 128, 0], [0, 128, 576]),
            (pod(Value::Null, json!({"requests": {"memory": "2Gi"}})), [0, 2048, 0], [0, 2048, 0]),
            (pod(Value::Null, json!({})), [0, 0, 0], [0, 0, 512]),
            (pod(memory("128Mi", "256Mi"), json!({})), [0, 128, 192], [0, 0, 0]),
            (pod(json!({"requests": {"memory": "128Mi"}}), json!({})), [0, 128, 0], [0, 0, 512]),
        ] {
            let container = &pod.spec.containers[0];
            assert_eq!(mebibytes(BOTH.of_pod(&pod)), of_pod, "{pod:?}");
            assert_eq!(mebibytes(BOTH.of_container(&pod, container, 1024 * MIB)), of_container, "{pod:?}");
            assert_eq!(MemoryQos::default().of_pod(&pod), MemoryBounds::default());
            assert_eq!(MemoryQos::default().of_container(&pod, container, 1024 * MIB), MemoryBounds::default());
        }
    }

    #[test]
    fn throttling_begins_at_a_page_between_request_and_limit() {
        let amounts = [0, 1, 4095, MIB, MIB + 1, 1000 * MIB + 7, i64::MAX];
        for factor in [1e-9, 0.5, 0.9, 1.0] {
            let settings = MemoryQos { throttling_factor: Some(factor), ..BOTH };
            for (request, limit) in amounts.into_iter().flat_map(|request| amounts.map(|limit| (request, limit))) {
                let high = settings.high(request, limit);
                assert_eq!(high % procfs::page_size() as i64, 0);
                assert!(high == 0 || high > request, "{factor} {request} {limit}");
                assert!(high <= limit, "{factor} {request} {limit}");
            }
        }
    }
}
