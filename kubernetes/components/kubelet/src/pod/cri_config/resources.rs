//! The cgroup settings and the OOM score that the runtime applies to containers.

#![allow(clippy::disallowed_methods, reason = "procfs, sysfs and cgroupfs do not hang")]

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
};

use api_types::{
    ApiObject, ResourceList,
    core::{Container, Pod, PodQOSClass},
    rules::PodResourcesOptions,
};

use crate::{
    hardware::huge_pages,
    host::Host,
    node::machine,
    options::Options,
    runtime::cri,
    spec::{
        self, Role,
        memory_qos::MemoryBounds,
        resources::{PERIOD, amount, container_limit, quota, shares},
    },
};

/// A container's resources, with this node's settings and kernel features.
pub fn on_node(host: &Host, pod: &Pod, container: &Container) -> cri::LinuxContainerResources {
    let mut resources = of_container(pod, container, host.machine.memory);
    if !host.cgroups.has_memory_controller() {
        // runc fails on a limit that it cannot set.
        resources.memory_limit_in_bytes = 0;
    }
    let allocatable = host.machine.memory - host.options.reserved.memory;
    let bounds = host.cgroups.memory_qos().of_container(pod, container, allocatable);
    resources.unified = memory_controls(&pod_cgroup(host, pod), bounds);
    let swap = || swap_share(pod, container, host.machine.memory, machine::swap_capacity());
    apply_options(&mut resources, &host.options, swap);
    resources.hugepage_limits = huge_page_limits(pod, container, &huge_pages::limited_sizes());
    let pinning = host.devices.pinning(pod.uid(), &container.name);
    (resources.cpuset_cpus, resources.cpuset_mems) = (pinning.cpus, pinning.memory_nodes);
    if pinning.exclusive {
        (resources.cpu_quota, resources.cpu_period) = (0, 0);
    }
    resources
}

/// Like [`on_node`], for a container that runs. It also clears the bounds of memory QoS that no longer apply.
pub fn for_update(host: &Host, pod: &Pod, container: &Container) -> cri::LinuxContainerResources {
    let mut resources = on_node(host, pod, container);
    let pod_cgroup = pod_cgroup(host, pod);
    for (file, default) in [("memory.min", "0"), ("memory.low", "0"), ("memory.high", "max")] {
        if pod_cgroup.join(file).exists() {
            resources.unified.entry(file.into()).or_insert_with(|| default.into());
        }
    }
    resources
}

fn pod_cgroup(host: &Host, pod: &Pod) -> PathBuf {
    Path::new("/sys/fs/cgroup").join(host.cgroups.pod_path(pod))
}

fn huge_page_limits(pod: &Pod, container: &Container, sizes: &[i64]) -> Vec<cri::HugepageLimit> {
    let limit = |size: &i64| {
        let bytes = container_limit(pod, container, &huge_pages::resource_name(*size));
        cri::HugepageLimit { page_size: huge_pages::cgroup_name(*size), limit: bytes.unsigned_abs() }
    };
    sizes.iter().map(limit).collect()
}

pub fn of_container(pod: &Pod, container: &Container, machine_memory: i64) -> cri::LinuxContainerResources {
    let limit = |resource| container_limit(pod, container, resource);
    let request = amount(&container.resources.requests, "cpu").unwrap_or_else(|| limit("cpu"));
    cri::LinuxContainerResources {
        oom_score_adj: oom_score_adjust(pod, container, machine_memory),
        ..linux_resources(request, limit("cpu"), limit("memory"))
    }
}

/// The pod's resources and its overhead, from which runtimes such as Kata size a virtual machine.
pub fn of_sandbox(pod: &Pod) -> (cri::LinuxContainerResources, cri::LinuxContainerResources) {
    let get = |list: &ResourceList, resource| amount(list, resource).unwrap_or(0);
    let options = PodResourcesOptions { exclude_overhead: true, ..PodResourcesOptions::default() };
    let requests = pod.requests(&options);
    let limits = pod.limits(&options);
    let overhead = match (get(&pod.spec.overhead, "cpu"), get(&pod.spec.overhead, "memory")) {
        (0, 0) => cri::LinuxContainerResources::default(),
        (cpu, memory) => linux_resources(cpu, cpu, memory),
    };
    (linux_resources(get(&requests, "cpu"), get(&limits, "cpu"), get(&limits, "memory")), overhead)
}

fn linux_resources(cpu_request: i64, cpu_limit: i64, memory_limit: i64) -> cri::LinuxContainerResources {
    cri::LinuxContainerResources {
        cpu_shares: shares(cpu_request),
        cpu_quota: quota(cpu_limit),
        cpu_period: PERIOD,
        memory_limit_in_bytes: memory_limit,
        ..Default::default()
    }
}

/// Settings of cgroup v2 for a container: an OOM kill ends all of its processes, it does not swap, and it has these
/// `bounds`. runc fails on a setting that the kernel lacks, so only those that exist in `pod_cgroup` are returned.
fn memory_controls(pod_cgroup: &Path, bounds: MemoryBounds) -> HashMap<String, String> {
    let bounds = [("memory.min", bounds.min), ("memory.low", bounds.low), ("memory.high", bounds.high)];
    let bounds = bounds.into_iter().filter(|(_, bytes)| *bytes != 0);
    let controls = [("memory.oom.group", 1), ("memory.swap.max", 0)].into_iter().chain(bounds);
    let known = controls.filter(|(file, _)| pod_cgroup.join(file).exists());
    known.map(|(file, value)| (file.to_owned(), value.to_string())).collect()
}

/// Applies `cpuCFSQuota`, `singleProcessOOMKill` and `memorySwap`.
fn apply_options(limits: &mut cri::LinuxContainerResources, options: &Options, swap_share: impl FnOnce() -> i64) {
    if !options.cpu_quota {
        (limits.cpu_quota, limits.cpu_period) = (0, 0);
    }
    if options.single_process_oom_kill {
        limits.unified.remove("memory.oom.group");
    }
    if let Some(swap) = limits.unified.get_mut("memory.swap.max").filter(|_| options.limited_swap) {
        *swap = swap_share().to_string();
    }
}

/// With `LimitedSwap`, a burstable container gets the same part of the swap space as it requests of the memory.
fn swap_share(pod: &Pod, container: &Container, machine_memory: i64, machine_swap: i64) -> i64 {
    let request = memory_request(container);
    if pod.qos_class() != PodQOSClass::Burstable
        || spec::is_critical(pod)
        || amount(&container.resources.limits, "memory") == Some(request)
    {
        return 0;
    }
    let share = i128::from(request.min(machine_memory)) * i128::from(machine_swap) / i128::from(machine_memory.max(1));
    i64::try_from(share).unwrap_or(0)
}

fn memory_request(container: &Container) -> i64 {
    amount(&container.resources.requests, "memory").unwrap_or(0)
}

/// Each container's equal part of the pod-level memory request that no container requests.
fn unclaimed_memory_share(pod: &Pod) -> i64 {
    let Some(request) = pod.spec.resources.as_ref().and_then(|own| amount(&own.requests, "memory")) else { return 0 };
    let options = PodResourcesOptions { exclude_overhead: true, skip_pod_level_resources: true, ..Default::default() };
    let claimed = amount(&pod.requests(&options), "memory").unwrap_or(0);
    let containers = i64::try_from(pod.spec.containers.len() + pod.spec.init_containers.len()).unwrap_or(1);
    (request - claimed).max(0) / containers.max(1)
}

/// Upstream's `GetContainerOOMScoreAdjust`. The kernel kills the process with the highest score first.
fn oom_score_adjust(pod: &Pod, container: &Container, machine_memory: i64) -> i64 {
    const GUARANTEED: i64 = -997;
    const BEST_EFFORT: i64 = 1000;
    match pod.qos_class() {
        _ if pod.spec.priority_class_name == "system-node-critical" => GUARANTEED,
        PodQOSClass::Guaranteed => GUARANTEED,
        PodQOSClass::BestEffort => BEST_EFFORT,
        _ => {
            let mut request = memory_request(container);
            if spec::role(pod, &container.name) == Some(Role::Sidecar) {
                // A sidecar must not be killed before all of the containers that it serves.
                request = request.max(pod.spec.containers.iter().map(memory_request).min().unwrap_or(0));
            }
            let request = request.saturating_add(unclaimed_memory_share(pod));
            let score = 1000 - request.saturating_mul(1000) / machine_memory.max(1);
            score.clamp(1000 + GUARANTEED, BEST_EFFORT - 1)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    use crate::spec::fixture;

    fn pod(resources: Value) -> Pod {
        fixture(json!({"spec": {"containers": [{"name": "a", "resources": resources}]}}))
    }

    #[test]
    fn the_qos_class_determines_shares_quota_and_oom_score() {
        let both = json!({"cpu": "500m", "memory": "1Gi"});
        let guaranteed = pod(json!({"limits": both.clone(), "requests": both.clone()}));
        let burstable = pod(json!({"requests": both}));
        let best_effort = pod(json!({}));
        let settings = |pod: &Pod| of_container(pod, &pod.spec.containers[0], 4 << 30);
        assert_eq!(guaranteed.qos_class(), PodQOSClass::Guaranteed);
        let resources = settings(&guaranteed);
        assert_eq!((resources.cpu_shares, resources.cpu_quota), (512, 50_000));
        assert_eq!((resources.memory_limit_in_bytes, resources.oom_score_adj), (1 << 30, -997));
        assert_eq!(burstable.qos_class(), PodQOSClass::Burstable);
        assert_eq!((settings(&burstable).oom_score_adj, settings(&burstable).cpu_quota), (750, 0));
        assert_eq!(best_effort.qos_class(), PodQOSClass::BestEffort);
        assert_eq!((settings(&best_effort).oom_score_adj, settings(&best_effort).cpu_shares), (1000, 2));
    }

    #[test]
    fn containers_share_the_rest_of_a_pod_level_request_for_their_oom_score() {
        let containers = json!([{"name": "a", "resources": {"requests": {"memory": "1Gi"}}}, {"name": "b"}]);
        let pod: Pod =
            fixture(json!({"spec": {"containers": containers, "resources": {"requests": {"memory": "3Gi"}}}}));
        let scores: Vec<_> = pod.spec.containers.iter().map(|one| oom_score_adjust(&pod, one, 4 << 30)).collect();
        assert_eq!(scores, [500, 750]);
    }

    #[test]
    fn memory_controls_are_those_that_the_kernel_has() {
        let cgroup = tempfile::tempdir().unwrap();
        let bounds = MemoryBounds { min: 0, low: 5, high: 7 };
        assert!(memory_controls(cgroup.path(), bounds).is_empty());
        std::fs::write(cgroup.path().join("memory.oom.group"), "0").unwrap();
        assert_eq!(memory_controls(cgroup.path(), bounds), HashMap::from([("memory.oom.group".into(), "1".into())]));
        std::fs::write(cgroup.path().join("memory.swap.max"), "max").unwrap();
        assert_eq!(memory_controls(cgroup.path(), bounds)["memory.swap.max"], "0");
        let files = ["memory.min", "memory.low", "memory.high"];
        files.iter().for_each(|file| std::fs::write(cgroup.path().join(file), "").unwrap());
        let controls = memory_controls(cgroup.path(), bounds);
        assert_eq!(files.map(|file| controls.get(file).map(String::as_str)), [None, Some("5"), Some("7")]);
    }

    #[test]
    fn the_nodes_settings_change_limits() {
        let applied = |options: &Options| {
            let unified =
                HashMap::from([("memory.oom.group".into(), "1".into()), ("memory.swap.max".into(), "0".into())]);
            let mut limits = cri::LinuxContainerResources { cpu_quota: 5000, unified, ..Default::default() };
            apply_options(&mut limits, options, || 7);
            (
                limits.cpu_quota,
                limits.unified.contains_key("memory.oom.group"),
                limits.unified["memory.swap.max"].clone(),
            )
        };
        assert_eq!(applied(&Options::default()), (5000, true, "0".into()));
        let other =
            Options { cpu_quota: false, single_process_oom_kill: true, limited_swap: true, ..Options::default() };
        assert_eq!(applied(&other), (0, false, "7".into()));

        let share = |class: &str, limit: &str| {
            let container = json!({"resources": {"requests": {"memory": "1Gi"}, "limits": {"memory": limit}}});
            swap_share(&fixture(json!({"status": {"qosClass": class}})), &fixture(container), 4 << 30, 2 << 30)
        };
        assert_eq!([share("Burstable", "2Gi"), share("Burstable", "1Gi"), share("Guaranteed", "2Gi")], [1 << 29, 0, 0]);
    }
}
