//! `--feature-gates`, which all parts get.

use super::arguments::{self, BadSetting};
use crate::{mistakes::Mistakes, yaml};

const KEY: &str = "feature-gates";
/// The gates of Kubernetes 1.36, from its `versioned_feature_list.yaml`. A locked one is followed by its only value.
const GATES: &str = include_str!("feature_gates.txt");

/// Gates of the scheduler's features that are not implemented. Earlier releases accepted them, so refusing them would keep
/// an upgraded machine from starting.
const UNIMPLEMENTED: [&str; 7] = [
    "DRADeviceTaintRules",
    "DRAListTypeAttributes",
    "DRANodeAllocatableResources",
    "DRAResourcePoolStatus",
    "DRAWorkloadResourceClaims",
    "TopologyAwareWorkloadScheduling",
    "WorkloadAwarePreemption",
];

fn gates() -> impl Iterator<Item = (&'static str, &'static str)> {
    GATES.lines().map(|line| line.split_once('=').unwrap_or((line, "")))
}

/// The warning for a gate that [`read`] returned, if it turns on a feature that is not implemented.
pub fn warning(gate: &str) -> Option<String> {
    let name = gate.strip_suffix("=true").filter(|name| UNIMPLEMENTED.contains(name))?;
    Some(format!("--{KEY}: {name} is not implemented; the scheduler, the controllers and the kubelet ignore it"))
}

/// For the gates in a part's own flags.
pub fn check_names<'a>(names: impl Iterator<Item = &'a str>) -> anyhow::Result<()> {
    let known = || gates().map(|(name, _)| name);
    let unknown = names.filter(|name| known().all(|known| known != *name));
    Mistakes::check(unknown.map(|name| anyhow::anyhow!(yaml::unknown("feature gate", name, known()))))
}

/// Fails with the errors of all gates, where [`read`] stops at the first.
pub fn check(given: &[String]) -> anyhow::Result<()> {
    Mistakes::check(given.chunks(1).filter_map(|gate| read(gate).err()).map(anyhow::Error::from))
}

/// Returns the gates as `Name=true` or `Name=false`. A gate that the kubelet or the controllers refuse is an error.
pub fn read(given: &[String]) -> Result<Vec<String>, BadSetting> {
    let read = |item: &String| {
        let bad = |reason: &dyn std::fmt::Display| BadSetting::new(KEY, item, reason);
        let Some((name, locked)) = gates().find(|(name, _)| *name == arguments::name(item)) else {
            return Err(BadSetting::unknown(KEY, item, "feature gate", gates().map(|(name, _)| name)));
        };
        let value = item.split_once('=').map(|(_, value)| value.trim().to_ascii_lowercase()).unwrap_or_default();
        if value != "true" && value != "false" {
            return Err(bad(&format!("expected {name}=true or {name}=false")));
        }
        if !locked.is_empty() && locked != value {
            return Err(bad(&format!("the gate is locked to {locked}")));
        }
        let gate = format!("{name}={value}");
        let parse = |declarations: &[_]| flags::Flags::parse(declarations, [format!("--{KEY}={gate}")]);
        let of_kubelet = parse(&kubelet::FLAG_DECLARATIONS).map_err(|error| bad(&error))?;
        kubelet::Options::from_flags(&of_kubelet).map_err(|error| bad(&error))?;
        let of_manager = parse(&components::controller_manager::declarations()).map_err(|error| bad(&error))?;
        super::quietly(|| components::controller_manager::reject(&of_manager)).map_err(|error| bad(&error))?;
        Ok(gate)
    };
    given.iter().filter(|item| !item.is_empty()).map(read).collect()
}

/// Whether `--feature-gates` turns on gang scheduling's API.
pub fn has_pod_groups(given: &[String]) -> bool {
    read(given).unwrap_or_default().contains(&format!("{}=true", components::controller_manager::WORKLOAD_GATE))
}
