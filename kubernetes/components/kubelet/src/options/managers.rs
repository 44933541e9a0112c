//! The settings of the CPU, memory and topology managers.

use std::{collections::BTreeMap, time::Duration};

use schema::{Object, ObjectExt};

use super::BadOption;
use crate::{
    hardware::{CpuSet, huge_pages, parse_list},
    spec::resources,
};

/// The managers look at every subset of the NUMA nodes.
pub const MAX_NUMA_NODES: usize = 16;
const DEFAULT_MAX_NUMA_NODES: usize = 8;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ManagerOptions {
    /// Set with the policy `static`.
    pub cpu: Option<CpuOptions>,
    /// Set with the policy `Static`.
    pub reserved_memory: Option<ReservedMemory>,
    pub topology: TopologyOptions,
}

/// Bytes by NUMA node and resource name.
pub type ReservedMemory = BTreeMap<(u32, String), i64>;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct CpuOptions {
    /// Empty if only a number of CPUs is reserved.
    pub reserved: CpuSet,
    pub reconcile_period: Duration,
    pub full_cores_only: bool,
    pub strict_reservation: bool,
    pub distribute_across_numa: bool,
    pub align_by_cache: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct TopologyOptions {
    pub policy: TopologyPolicy,
    /// Whether all containers of a pod get the same NUMA nodes.
    pub pod_scope: bool,
    pub prefer_closest: bool,
    pub max_nodes: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum TopologyPolicy {
    #[default]
    None,
    BestEffort,
    Restricted,
    SingleNumaNode,
}

impl ManagerOptions {
    /// `document` is a `KubeletConfiguration` with its defaults.
    pub fn of(document: &Object) -> Result<Self, BadOption> {
        let cpu = cpu(document)?;
        let reserved_memory = reserved_memory(&document["reservedMemory"])?;
        let is_static = choice(document, "cpuManagerPolicy", &[("none", false), ("static", true)])?;
        if !is_static && policy_options(document, "cpuManagerPolicyOptions").next().is_some() {
            return Err(BadOption::Value("cpuManagerPolicyOptions need cpuManagerPolicy: static".into()));
        }
        let static_memory = choice(document, "memoryManagerPolicy", &[("None", false), ("Static", true)])?;
        Ok(Self {
            cpu: is_static.then_some(cpu),
            reserved_memory: static_memory.then_some(reserved_memory),
            topology: topology(document)?,
        })
    }
}

/// The first of `known` is the default. A program that builds its own `Options` may leave the field out.
fn choice<T: Copy>(document: &Object, field: &str, known: &[(&str, T)]) -> Result<T, BadOption> {
    let text = document[field].as_str().filter(|text| !text.is_empty()).unwrap_or(known[0].0);
    known.iter().find(|(name, _)| *name == text).map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
        BadOption::Value(format!("{field} is {text:?}, not one of {names:?}"))
    })
}

fn policy_options<'a>(document: &'a Object, field: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let entries = document[field].as_object().into_iter().flatten();
    entries.map(|(name, value)| (name.as_str(), value.as_str().unwrap_or_default()))
}

fn switch(field: &str, name: &str, value: &str) -> Result<bool, BadOption> {
    go_strconv::parse_bool(value)
        .ok_or_else(|| BadOption::Value(format!("{field}: {name} is {value:?}, not true or false")))
}

fn cpu(document: &Object) -> Result<CpuOptions, BadOption> {
    const FIELD: &str = "cpuManagerPolicyOptions";
    let period = flags::duration(document.text("/cpuManagerReconcilePeriod")).unwrap_or_default();
    let mut options = CpuOptions {
        reserved: parse_list(document.text("/reservedSystemCPUs")).unwrap_or_default(),
        reconcile_period: period.max(Duration::from_secs(1)),
        ..CpuOptions::default()
    };
    for (name, value) in policy_options(document, FIELD) {
        let option = match name {
            "full-pcpus-only" => &mut options.full_cores_only,
            "strict-cpu-reservation" => &mut options.strict_reservation,
            "distribute-cpus-across-numa" => &mut options.distribute_across_numa,
            "prefer-align-cpus-by-uncorecache" => &mut options.align_by_cache,
            _ => return Err(BadOption::Unsupported(vec![format!("{name} in {FIELD}")])),
        };
        *option = switch(FIELD, name, value)?;
    }
    if options.align_by_cache && options.distribute_across_numa {
        let names = "prefer-align-cpus-by-uncorecache and distribute-cpus-across-numa";
        return Err(BadOption::Value(format!("{FIELD}: {names} exclude each other")));
    }
    Ok(options)
}

fn topology(document: &Object) -> Result<TopologyOptions, BadOption> {
    const FIELD: &str = "topologyManagerPolicyOptions";
    let policies = [
        ("none", TopologyPolicy::None),
        ("best-effort", TopologyPolicy::BestEffort),
        ("restricted", TopologyPolicy::Restricted),
        ("single-numa-node", TopologyPolicy::SingleNumaNode),
    ];
    let mut options = TopologyOptions {
        policy: choice(document, "topologyManagerPolicy", &policies)?,
        pod_scope: choice(document, "topologyManagerScope", &[("container", false), ("pod", true)])?,
        prefer_closest: false,
        max_nodes: DEFAULT_MAX_NUMA_NODES,
    };
    for (name, value) in policy_options(document, FIELD) {
        match name {
            "prefer-closest-numa-nodes" => options.prefer_closest = switch(FIELD, name, value)?,
            "max-allowable-numa-nodes" => {
                let count =
                    value.parse().ok().filter(|count| (DEFAULT_MAX_NUMA_NODES..=MAX_NUMA_NODES).contains(count));
                let range = format!("{DEFAULT_MAX_NUMA_NODES} to {MAX_NUMA_NODES}");
                options.max_nodes =
                    count.ok_or_else(|| BadOption::Value(format!("{FIELD}: {name} is {value:?}, not {range}")))?;
            }
            _ => return Err(BadOption::Unsupported(vec![format!("{name} in {FIELD}")])),
        }
    }
    Ok(options)
}

/// The field is a list of `{numaNode, limits}`, and the flag is text such as `0:memory=1Gi,hugepages-2Mi=4Mi;1:…`.
fn reserved_memory(setting: &Object) -> Result<ReservedMemory, BadOption> {
    let bad = |why: String| BadOption::Value(format!("reservedMemory (--reserved-memory): {why}"));
    let mut reserved = ReservedMemory::new();
    let mut add = |node: &str, resource: &str, amount: &str| {
        let node = node.trim().parse().map_err(|_| bad(format!("{node:?} is no NUMA node")))?;
        if resource != "memory" && huge_pages::page_size(resource).is_none() {
            return Err(bad(format!("{resource:?} is neither memory nor huge pages")));
        }
        let bytes = resources::parse(resource, amount).filter(|bytes| (1..1 << 56).contains(bytes));
        match reserved.insert((node, resource.to_owned()), bytes.ok_or_else(|| bad(format!("{resource}={amount}")))?) {
            Some(_) => Err(bad(format!("NUMA node {node} has {resource} twice"))),
            None => Ok(()),
        }
    };
    match setting {
        Object::Null => {}
        Object::String(text) => {
            for entry in text.split(';').filter(|entry| !entry.trim().is_empty()) {
                let malformed = || bad(format!("{entry:?} is not like 0:memory=1Gi"));
                let (node, limits) = entry.split_once(':').ok_or_else(malformed)?;
                for limit in limits.split(',') {
                    let (resource, amount) = limit.split_once('=').ok_or_else(malformed)?;
                    add(node, resource.trim(), amount.trim())?;
                }
            }
        }
        Object::Array(entries) => {
            for entry in entries {
                let node = entry.get("numaNode").map_or("0".into(), Object::to_string);
                let limits = entry["limits"].as_object().ok_or_else(|| bad("an entry has no limits".into()))?;
                for (resource, amount) in limits {
                    add(&node, resource, &amount.as_str().map_or_else(|| amount.to_string(), str::to_owned))?;
                }
            }
        }
        _ => return Err(bad("it must be a list".into())),
    }
    Ok(reserved)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Options;

    fn read(config: Object, flags: &str) -> Result<ManagerOptions, String> {
        let flags = flags::Flags::read(&crate::FLAGS, flags.split_whitespace().map(str::to_owned)).unwrap();
        let options = Options::from_config(&config, &flags).map_err(|error| error.to_string())?;
        Ok(ManagerOptions::of(&options.document).unwrap())
    }

    #[test]
    fn flags_and_fields_mean_the_same() {
        let fields = json!({
            "cpuManagerPolicy": "static", "cpuManagerPolicyOptions": {"full-pcpus-only": "true"},
            "cpuManagerReconcilePeriod": "3s", "reservedSystemCPUs": "0,4", "memoryManagerPolicy": "Static",
            "reservedMemory": [
                {"numaNode": 0, "limits": {"memory": "1Gi", "hugepages-2Mi": "4Mi"}},
                {"numaNode": 1, "limits": {"memory": 5}},
            ],
            "topologyManagerPolicy": "restricted", "topologyManagerScope": "pod",
            "topologyManagerPolicyOptions": {"prefer-closest-numa-nodes": "true", "max-allowable-numa-nodes": "9"},
        });
        let flags = "--cpu-manager-policy=static --cpu-manager-policy-options=full-pcpus-only=true \
            --cpu-manager-reconcile-period=3s --reserved-cpus=0,4 --memory-manager-policy=Static \
            --reserved-memory=0:memory=1Gi,hugepages-2Mi=4Mi;1:memory=5 --topology-manager-policy=restricted \
            --topology-manager-scope=pod \
            --topology-manager-policy-options=prefer-closest-numa-nodes=true,max-allowable-numa-nodes=9";
        let cpu = CpuOptions {
            reserved: [0, 4].into(),
            reconcile_period: Duration::from_secs(3),
            full_cores_only: true,
            ..CpuOptions::default()
        };
        let memory = [((0, "memory"), 1 << 30), ((0, "hugepages-2Mi"), 4 << 20), ((1, "memory"), 5)];
        let policy = TopologyPolicy::Restricted;
        let expected = Ok(ManagerOptions {
            cpu: Some(cpu),
            reserved_memory: Some(memory.map(|((node, name), bytes)| ((node, name.to_owned()), bytes)).into()),
            topology: TopologyOptions { policy, pod_scope: true, prefer_closest: true, max_nodes: 9 },
        });
        assert_eq!(read(fields, ""), expected);
        assert_eq!(read(Object::Null, flags), expected);
    }

    #[test]
    fn an_empty_document_turns_no_manager_on() {
        let options = ManagerOptions::of(&Object::Null).unwrap();
        assert!(options.cpu.is_none() && options.reserved_memory.is_none());
        assert_eq!(options.topology.policy, TopologyPolicy::None);
    }

    #[test]
    fn bad_settings_are_named() {
        for (flags, cause) in [
            ("--cpu-manager-policy=Static", "cpuManagerPolicy is \"Static\""),
            ("--cpu-manager-policy-options=full-pcpus-only=true", "need cpuManagerPolicy: static"),
            ("--cpu-manager-policy=static --cpu-manager-policy-options=align-by-socket=true", "align-by-socket"),
            ("--cpu-manager-policy=static --cpu-manager-policy-options=full-pcpus-only=yes", "not true or false"),
            ("--topology-manager-scope=node", "topologyManagerScope"),
            ("--topology-manager-policy-options=max-allowable-numa-nodes=64", "not 8 to 16"),
            ("--reserved-memory=memory=1Gi", "is not like 0:memory=1Gi"),
            ("--reserved-memory=0:cpu=1", "neither memory nor huge pages"),
            ("--reserved-memory=0:memory=1;0:memory=2", "twice"),
        ] {
            let error = read(Object::Null, flags).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
