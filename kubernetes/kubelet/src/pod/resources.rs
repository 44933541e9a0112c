//! What containers ask for and may use, as the kernel counts it.

use std::{collections::HashMap, path::Path};

use schema::{Object, ObjectExt, Quantity};

use super::spec;
use crate::{Options, cgroup::Limits, runtime::cri};

const MIN_SHARES: i64 = 2;
const MAX_SHARES: i64 = 262_144;
/// Microseconds.
pub const PERIOD: i64 = 100_000;
const MIN_QUOTA: i64 = 1000;

/// Thousandths of a CPU, and bytes.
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

/// CPU in thousandths, all else in whole units.
pub fn parse(resource: &str, text: &str) -> Option<i64> {
    let quantity: Quantity = text.parse().ok()?;
    Some(if resource == "cpu" { quantity.milli_value() } else { quantity.value() })
}

/// Of a container's `requests` or `limits`, or a pod's.
pub fn amount(owner: &Object, list: &str, resource: &str) -> Option<i64> {
    match &owner["resources"][list][resource] {
        Object::String(text) => parse(resource, text),
        Object::Number(number) => parse(resource, &number.to_string()),
        _ => None,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Qos {
    Guaranteed,
    Burstable,
    BestEffort,
}

impl Qos {
    pub fn name(self) -> &'static str {
        match self {
            Self::Guaranteed => "Guaranteed",
            Self::Burstable => "Burstable",
            Self::BestEffort => "BestEffort",
        }
    }

    /// The API server has decided it when the pod was made.
    pub fn of(pod: &Object) -> Self {
        match pod.text("/status/qosClass") {
            "Guaranteed" => return Self::Guaranteed,
            "Burstable" => return Self::Burstable,
            "BestEffort" => return Self::BestEffort,
            _ => {}
        }
        let containers = pod.items("/spec/containers").iter().chain(pod.items("/spec/initContainers"));
        let owners: Vec<&Object> =
            if pod.pointer("/spec/resources").is_some() { vec![&pod["spec"]] } else { containers.collect() };
        let amounts = owners.iter().flat_map(|owner| {
            ["cpu", "memory"].map(|resource| {
                let of = |list| amount(owner, list, resource).filter(|amount| *amount > 0);
                (of("requests"), of("limits"))
            })
        });
        let amounts: Vec<_> = amounts.collect();
        if amounts.iter().all(|(request, limit)| request.is_none() && limit.is_none()) {
            Self::BestEffort
        } else if amounts.iter().all(|(request, limit)| limit.is_some() && request.or(*limit) == *limit) {
            Self::Guaranteed
        } else {
            Self::Burstable
        }
    }
}

/// All in all: what runs at the same time, or the largest moment of the start. The pod's own word counts more.
pub fn total(pod: &Object, list: &str, resource: &str) -> i64 {
    let overhead = pod["spec"]["overhead"][resource].as_str().and_then(|text| parse(resource, text)).unwrap_or(0);
    if let Some(own) = amount(&pod["spec"], list, resource) {
        return own + overhead;
    }
    let of = |container: &Object| amount(container, list, resource).unwrap_or(0);
    let regular: i64 = pod.items("/spec/containers").iter().map(of).sum();
    let (mut sidecars, mut largest) = (0, 0);
    for container in pod.items("/spec/initContainers") {
        let with = sidecars + of(container);
        largest = largest.max(with);
        if spec::init_role(container) == spec::Role::Sidecar {
            sidecars = with;
        }
    }
    largest.max(regular + sidecars) + overhead
}

/// Of all containers of a pod together. There is a limit only if each of them has one, or the pod itself.
pub fn of_pod(pod: &Object) -> Limits {
    if Qos::of(pod) == Qos::BestEffort {
        return Limits { shares: Some(MIN_SHARES), ..Limits::default() };
    }
    let containers = pod.items("/spec/containers").iter().chain(pod.items("/spec/initContainers"));
    let limit = |resource| {
        let set = |owner: &Object| amount(owner, "limits", resource).is_some_and(|limit| limit > 0);
        let all = set(&pod["spec"]) || containers.clone().all(set);
        if all { total(pod, "limits", resource) } else { 0 }
    };
    Limits {
        shares: Some(shares(total(pod, "requests", "cpu"))),
        quota: Some(quota(limit("cpu"))),
        memory: Some(limit("memory")),
        processes: None,
    }
}

pub fn shares(milli_cpu: i64) -> i64 {
    (milli_cpu.saturating_mul(1024) / 1000).clamp(MIN_SHARES, MAX_SHARES)
}

/// Zero: no limit.
pub fn quota(milli_cpu: i64) -> i64 {
    if milli_cpu == 0 { 0 } else { (milli_cpu.saturating_mul(PERIOD) / 1000).max(MIN_QUOTA) }
}

/// What the runtime sets for one container.
pub fn of_container(pod: &Object, container: &Object, machine_memory: i64) -> cri::LinuxContainerResources {
    let limit = |resource| {
        let own = amount(container, "limits", resource).filter(|limit| *limit != 0);
        own.or_else(|| amount(&pod["spec"], "limits", resource)).unwrap_or(0)
    };
    let request = amount(container, "requests", "cpu").unwrap_or_else(|| limit("cpu"));
    cri::LinuxContainerResources {
        cpu_shares: shares(request),
        cpu_quota: quota(limit("cpu")),
        cpu_period: PERIOD,
        memory_limit_in_bytes: limit("memory"),
        oom_score_adj: oom_score(pod, container, machine_memory),
        ..Default::default()
    }
}

/// The pod's resources and its overhead, from which runtimes such as Kata size a virtual machine.
pub fn of_sandbox(pod: &Object) -> (cri::LinuxContainerResources, cri::LinuxContainerResources) {
    let of = |request, limit, memory| cri::LinuxContainerResources {
        cpu_shares: shares(request),
        cpu_quota: quota(limit),
        cpu_period: PERIOD,
        memory_limit_in_bytes: memory,
        ..Default::default()
    };
    let overhead = |resource| pod["spec"]["overhead"][resource].as_str().and_then(|text| parse(resource, text));
    let own = |list, resource| total(pod, list, resource) - overhead(resource).unwrap_or(0);
    let (cpu, memory) = (overhead("cpu").unwrap_or(0), overhead("memory").unwrap_or(0));
    let overhead = if cpu == 0 && memory == 0 { cri::LinuxContainerResources::default() } else { of(cpu, cpu, memory) };
    (of(own("requests", "cpu"), own("limits", "cpu"), own("limits", "memory")), overhead)
}

/// Settings of cgroup v2 for a container: an OOM kill ends all of its processes, and it does not swap. runc fails on a
/// setting that the kernel lacks, so only those that exist in `pod_cgroup` are returned.
pub fn memory_controls(pod_cgroup: &Path) -> HashMap<String, String> {
    let controls = [("memory.oom.group", "1"), ("memory.swap.max", "0")];
    let known = controls.into_iter().filter(|(file, _)| pod_cgroup.join(file).exists());
    known.map(|(file, value)| (file.to_owned(), value.to_owned())).collect()
}

/// Applies `cpuCFSQuota`, `singleProcessOOMKill` and `memorySwap`.
pub fn apply_options(limits: &mut cri::LinuxContainerResources, options: &Options, swap_share: impl FnOnce() -> i64) {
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
pub fn swap_share(pod: &Object, container: &Object, machine_memory: i64, machine_swap: i64) -> i64 {
    let request = amount(container, "requests", "memory").unwrap_or(0);
    if Qos::of(pod) != Qos::Burstable
        || spec::is_critical(pod)
        || amount(container, "limits", "memory") == Some(request)
    {
        return 0;
    }
    let share = i128::from(request.min(machine_memory)) * i128::from(machine_swap) / i128::from(machine_memory.max(1));
    i64::try_from(share).unwrap_or(0)
}

/// Who dies first when memory is short.
fn oom_score(pod: &Object, container: &Object, machine_memory: i64) -> i64 {
    const GUARANTEED: i64 = -997;
    const BEST_EFFORT: i64 = 1000;
    let critical = pod.text("/spec/priorityClassName") == "system-node-critical";
    match Qos::of(pod) {
        _ if critical => GUARANTEED,
        Qos::Guaranteed => GUARANTEED,
        Qos::BestEffort => BEST_EFFORT,
        Qos::Burstable => {
            let request = |container: &Object| amount(container, "requests", "memory").unwrap_or(0);
            let score = |request: i64| 1000 - request.saturating_mul(1000) / machine_memory.max(1);
            let mut own = score(request(container));
            if pod.items("/spec/initContainers").iter().any(|init| init == container)
                && spec::init_role(container) == spec::Role::Sidecar
            {
                // A sidecar does not go before those it serves.
                let least = pod.items("/spec/containers").iter().map(request).min().unwrap_or(0);
                own = own.min(score(least));
            }
            own.clamp(1000 + GUARANTEED, BEST_EFFORT - 1)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(resources: Value) -> Object {
        json!({"spec": {"containers": [{"name": "a", "resources": resources}]}})
    }

    #[test]
    fn classes_and_kernel_values() {
        let both = json!({"cpu": "500m", "memory": "1Gi"});
        let guaranteed = pod(json!({"limits": both.clone(), "requests": both.clone()}));
        let burstable = pod(json!({"requests": both}));
        let best_effort = pod(json!({}));
        let made = |pod: &Object| of_container(pod, &pod["spec"]["containers"][0], 4 << 30);
        assert_eq!(Qos::of(&guaranteed), Qos::Guaranteed);
        let resources = made(&guaranteed);
        assert_eq!((resources.cpu_shares, resources.cpu_quota), (512, 50_000));
        assert_eq!((resources.memory_limit_in_bytes, resources.oom_score_adj), (1 << 30, -997));
        assert_eq!(Qos::of(&burstable), Qos::Burstable);
        assert_eq!((made(&burstable).oom_score_adj, made(&burstable).cpu_quota), (750, 0));
        assert_eq!(Qos::of(&best_effort), Qos::BestEffort);
        assert_eq!((made(&best_effort).oom_score_adj, made(&best_effort).cpu_shares), (1000, 2));
    }

    #[test]
    fn memory_controls_are_those_that_the_kernel_has() {
        let cgroup = tempfile::tempdir().unwrap();
        assert!(memory_controls(cgroup.path()).is_empty());
        std::fs::write(cgroup.path().join("memory.oom.group"), "0").unwrap();
        assert_eq!(memory_controls(cgroup.path()), HashMap::from([("memory.oom.group".into(), "1".into())]));
        std::fs::write(cgroup.path().join("memory.swap.max"), "max").unwrap();
        assert_eq!(memory_controls(cgroup.path())["memory.swap.max"], "0");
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
            swap_share(&json!({"status": {"qosClass": class}}), &container, 4 << 30, 2 << 30)
        };
        assert_eq!([share("Burstable", "2Gi"), share("Burstable", "1Gi"), share("Guaranteed", "2Gi")], [1 << 29, 0, 0]);
    }
}
