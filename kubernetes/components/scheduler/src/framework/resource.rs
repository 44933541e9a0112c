//! Resource lists as integers, for arithmetic on every node.

use std::sync::LazyLock;

use api_types::{ResourceList, Str, core::Pod, rules::PodResourcesOptions};
use schema::{Quantity, pod_resources::is_supported_pod_level_resource};

/// What a container without requests counts as when nodes are scored (upstream's `DefaultMilliCPURequest` and
/// `DefaultMemoryRequest`).
static DEFAULT_REQUESTS: LazyLock<[(&str, Quantity); 2]> = LazyLock::new(|| {
    [("cpu", "100m"), ("memory", "200Mi")].map(|(name, amount)| (name, amount.parse().expect("a valid quantity")))
});

/// What a node can allocate, or what pods request. CPU is in millicores, memory and storage are in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Resource {
    pub cpu: i64,
    pub memory: i64,
    pub ephemeral_storage: i64,
    /// Like `cpu`, with a default for containers that request none. Only scoring uses it.
    pub non_zero_cpu: i64,
    pub non_zero_memory: i64,
    /// Huge pages and extended resources, sorted by name.
    pub scalars: Vec<(Str, i64)>,
}

impl Resource {
    pub fn new(list: &ResourceList) -> Self {
        let cpu = list.amount("cpu").milli_value();
        let memory = list.amount("memory").value();
        let scalars = list.iter().filter(|(name, quantity)| is_scalar(name) && !quantity.is_zero());
        Self {
            cpu,
            memory,
            ephemeral_storage: list.amount("ephemeral-storage").value(),
            non_zero_cpu: cpu,
            non_zero_memory: memory,
            scalars: scalars.map(|(name, quantity)| (name.clone(), quantity.value())).collect(),
        }
    }

    /// A pod's requests. During an in-place resize, the larger of the old and the new requests count.
    pub(crate) fn requested_by(pod: &Pod) -> Self {
        let options = PodResourcesOptions {
            use_status_resources: true,
            use_pod_level_status_resources: true,
            ..PodResourcesOptions::default()
        };
        let requests = pod.requests(&options);
        // With pod-level requests, a default applies only to a resource that nothing in the pod requests.
        let mut pod_level = pod.spec.resources.iter().flat_map(|resources| resources.requests.keys());
        let has_pod_level = pod_level.any(|name| is_supported_pod_level_resource(name));
        let defaults = DEFAULT_REQUESTS.iter().filter(|(name, _)| !has_pod_level || !requests.contains_key(name));
        let defaults: Vec<_> = defaults.copied().collect();
        let non_zero = pod.requests(&PodResourcesOptions { non_missing_container_requests: &defaults, ..options });
        Self {
            non_zero_cpu: non_zero.amount("cpu").milli_value(),
            non_zero_memory: non_zero.amount("memory").value(),
            ..Self::new(&requests)
        }
    }

    /// The requests with which upstream's NodeResourcesFit scores a pending pod: it leaves out the pod-level ones.
    pub(crate) fn requested_by_containers(pod: &Pod) -> Self {
        Self::new(&pod.requests(&PodResourcesOptions {
            skip_pod_level_resources: true,
            non_missing_container_requests: &*DEFAULT_REQUESTS,
            ..PodResourcesOptions::default()
        }))
    }

    pub fn get(&self, name: &str) -> i64 {
        match name {
            "cpu" => self.cpu,
            "memory" => self.memory,
            "ephemeral-storage" => self.ephemeral_storage,
            name => self.scalar(name),
        }
    }

    pub(crate) fn get_non_zero(&self, name: &str) -> i64 {
        match name {
            "cpu" => self.non_zero_cpu,
            "memory" => self.non_zero_memory,
            name => self.get(name),
        }
    }

    pub(crate) fn scalar(&self, name: &str) -> i64 {
        self.scalars.binary_search_by(|(own, _)| own.as_str().cmp(name)).map_or(0, |at| self.scalars[at].1)
    }

    /// Whether a sum has reached the limit of its type, so that it may be less than the true sum.
    pub(crate) fn is_saturated(&self) -> bool {
        [self.cpu, self.memory, self.ephemeral_storage, self.non_zero_cpu, self.non_zero_memory].contains(&i64::MAX)
            || self.scalars.iter().any(|(_, amount)| *amount == i64::MAX)
    }

    pub fn add(&mut self, other: &Self) {
        self.add_signed(other, 1);
    }

    pub(crate) fn subtract(&mut self, other: &Self) {
        self.add_signed(other, -1);
    }

    fn add_signed(&mut self, other: &Self, sign: i64) {
        let add = |sum: &mut i64, amount: i64| *sum = sum.saturating_add(sign * amount);
        add(&mut self.cpu, other.cpu);
        add(&mut self.memory, other.memory);
        add(&mut self.ephemeral_storage, other.ephemeral_storage);
        add(&mut self.non_zero_cpu, other.non_zero_cpu);
        add(&mut self.non_zero_memory, other.non_zero_memory);
        for (name, amount) in &other.scalars {
            match self.scalars.binary_search_by(|(own, _)| own.cmp(name)) {
                Ok(at) => add(&mut self.scalars[at].1, *amount),
                Err(at) => self.scalars.insert(at, (name.clone(), sign * amount)),
            }
        }
    }
}

/// Upstream's `IsScalarResourceName`.
fn is_scalar(name: &str) -> bool {
    name.starts_with("hugepages-")
        || name.starts_with("attachable-volumes-")
        || (name.contains('/') && !name.starts_with("requests."))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::framework::fixtures::decode;

    #[test]
    fn a_pod_requests_the_most_that_its_containers_need_at_once() {
        let cpu = |cpu: &str| json!({"requests": {"cpu": cpu}});
        let pod = json!({"spec": {
            "initContainers": [
                {"name": "a", "resources": cpu("700m")},
                {"name": "b", "resources": cpu("100m"), "restartPolicy": "Always"},
                {"name": "c", "resources": cpu("650m")},
            ],
            "containers": [{"name": "d", "resources": cpu("200m")}, {"name": "e"}],
            "overhead": {"cpu": "10m", "memory": "1Mi"},
        }});
        let requests = Resource::requested_by(&decode(&pod));
        assert_eq!((requests.cpu, requests.memory), (760, 1 << 20));
        // The peak is c with sidecar b, at 750. Then d, b and the default for e need only 400.
        assert_eq!(requests.non_zero_cpu, 760);
        assert_eq!(requests.non_zero_memory, (3 * 200 + 1) << 20);
    }

    #[test]
    fn pod_level_requests_replace_those_of_the_containers() {
        let pod = json!({"spec": {
            "resources": {"requests": {"cpu": "1"}},
            "containers": [{"name": "a", "resources": {"requests": {"cpu": "100m", "example.com/gpu": "2"}}}],
        }});
        let requests = Resource::requested_by(&decode(&pod));
        assert_eq!((requests.cpu, requests.scalar("example.com/gpu")), (1000, 2));
    }

    #[test]
    fn a_shrinking_container_counts_until_it_has_shrunk() {
        let pod = json!({
            "spec": {"containers": [{"name": "a", "resources": {"requests": {"cpu": "1"}}}]},
            "status": {"containerStatuses": [{
                "name": "a",
                "resources": {"requests": {"cpu": "3"}},
                "allocatedResources": {"cpu": "2"},
            }]},
        });
        assert_eq!(Resource::requested_by(&decode(&pod)).cpu, 3000);
    }
}
