//! `--feature-gates`, which all parts get.

use schema::gates;

use super::arguments::{self, BadSetting};
use crate::{mistakes::Mistakes, yaml};

const KEY: &str = "feature-gates";

fn known_names() -> impl Iterator<Item = &'static str> {
    gates::all().map(|gate| gate.name)
}

/// The warning for a gate that [`read`] returned, if it turns on a feature that is not implemented. Earlier releases
/// accepted such gates, so refusing them would keep an upgraded machine from starting.
pub fn warning(gate: &str) -> Option<String> {
    let name = gates::gate(gate.strip_suffix("=true")?).filter(|gate| gate.is_missing())?.name;
    Some(format!("--{KEY}: {name} is not implemented; the scheduler, the controllers and the kubelet ignore it"))
}

/// For the gates in a part's own flags.
pub fn check_names<'a>(names: impl Iterator<Item = &'a str>) -> anyhow::Result<()> {
    let unknown = names.filter(|name| gates::gate(name).is_none());
    Mistakes::check(unknown.map(|name| anyhow::anyhow!(yaml::unknown("feature gate", name, known_names()))))
}

/// Fails with the errors of all gates, where [`read`] stops at the first.
pub fn check(given: &[String]) -> anyhow::Result<()> {
    Mistakes::check(given.chunks(1).filter_map(|gate| read(gate).err()).map(anyhow::Error::from))
}

/// Returns the gates as `Name=true` or `Name=false`. A gate that the kubelet or the controllers refuse is an error.
pub fn read(given: &[String]) -> Result<Vec<String>, BadSetting> {
    let read = |item: &String| {
        let bad = |reason: &dyn std::fmt::Display| BadSetting::new(KEY, item, reason);
        let Some(known) = gates::all().find(|gate| gate.name == arguments::name(item)) else {
            return Err(BadSetting::unknown(KEY, item, "feature gate", known_names()));
        };
        let name = known.name;
        let value = item.split_once('=').map(|(_, value)| value.trim().to_ascii_lowercase()).unwrap_or_default();
        if value != "true" && value != "false" {
            return Err(bad(&format!("expected {name}=true or {name}=false")));
        }
        let is_on = value == "true";
        if known.is_locked && is_on != known.is_on_by_default {
            return Err(bad(&format!("the gate is locked to {}", known.is_on_by_default)));
        }
        if let Some(reason) = known.refusal().filter(|_| is_on) {
            return Err(bad(&reason));
        }
        let gate = format!("{name}={value}");
        let parse = |declarations: &[_]| flags::Flags::parse(declarations, [format!("--{KEY}={gate}")]);
        let of_kubelet = parse(&kubelet::FLAG_DECLARATIONS).map_err(|error| bad(&error))?;
        kubelet::Options::from_flags(&of_kubelet).map_err(|error| bad(&error))?;
        let of_manager = parse(&standalone::controller_manager::declarations()).map_err(|error| bad(&error))?;
        super::quietly(|| standalone::controller_manager::reject(&of_manager)).map_err(|error| bad(&error))?;
        Ok(gate)
    };
    given.iter().filter(|item| !item.is_empty()).map(read).collect()
}

/// Whether `--feature-gates` turns on gang scheduling's API.
pub fn has_pod_groups(given: &[String]) -> bool {
    read(given).unwrap_or_default().contains(&format!("{}=true", standalone::controller_manager::WORKLOAD_GATE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_gate_of_a_missing_feature_can_only_be_off() {
        let error = read(&["EmptyDirVolumeMode=true".to_owned()]).unwrap_err().to_string();
        assert!(error.contains("Rudder does not implement EmptyDirVolumeMode"), "{error}");
        assert_eq!(read(&["EmptyDirVolumeMode=false".to_owned()]).unwrap(), ["EmptyDirVolumeMode=false"]);
    }

    #[test]
    fn a_missing_feature_that_a_release_accepted_gets_a_warning() {
        let gates = read(&["WorkloadAwarePreemption=true".to_owned()]).unwrap();
        assert!(warning(&gates[0]).is_some_and(|warning| warning.contains("is not implemented")));
        assert_eq!(warning("WorkloadAwarePreemption=false"), None);
        assert_eq!(warning("GenericWorkload=true"), None);
    }
}
